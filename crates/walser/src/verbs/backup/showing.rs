//! Shows how far a backup or a restore is, and what it waits for: as a bar on a terminal, and as lines in the log of a nightly job.

use std::time::Duration;

use backup::Progress;
use broker::bucket::Bucket;
use env::clock::{Deadline, sleep};

use crate::output::{self, size};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LINE_EVERY: Duration = Duration::from_secs(30);

/// Awaits `work`, and shows `progress` meanwhile. `total` is the number of bytes that it will reach, if that is known.
pub(super) async fn with_progress<T>(
    progress: &Progress,
    total: Option<u64>,
    work: impl Future<Output = T>,
) -> T {
    let bar = output::progress_in_bytes(total);
    let showing = async {
        let mut next_line = Deadline::after(LINE_EVERY);
        loop {
            bar.set_position(progress.bytes());
            if bar.is_hidden() && next_line.has_passed() {
                let of = total.map(|it| format!(" of {}", size(it))).unwrap_or_default();
                eprintln!("progress: {}{of}", size(progress.bytes()));
                next_line = Deadline::after(LINE_EVERY);
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    let outcome = tokio::select! {
        outcome = work => outcome,
        never = showing => never,
    };
    bar.finish_and_clear();
    outcome
}

/// Prints a warning with the cause while requests are being retried, at most once in [`LINE_EVERY`]. Never returns.
pub(crate) async fn warn_of_waits<T>(bucket: &Bucket, progress: &Progress) -> T {
    let mut next_line = Deadline::after(Duration::ZERO);
    loop {
        sleep(POLL_INTERVAL).await;
        let of_bucket =
            bucket.traffic().waiting_for.lock().take().map(|it| format!("the bucket fails: {it}"));
        if let Some(cause) = of_bucket.or(progress.take_wait())
            && next_line.has_passed()
        {
            eprintln!("warning: {}; trying again", output::harmless(cause.trim_end_matches('.')));
            next_line = Deadline::after(LINE_EVERY);
        }
    }
}
