//! Shows how far a backup or a restore is, and what it waits for: as a bar on a terminal, and as
//! lines in the log of a nightly job.

use std::time::Duration;

use backup::Progress;
use broker::bucket::Bucket;
use env::clock::{Deadline, sleep};

use crate::output::{self, format_size};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_LINE_INTERVAL: Duration = Duration::from_secs(30);

/// Awaits `work`, and shows its `progress` meanwhile: as a bar on a terminal, and otherwise as a
/// periodic line, for the log of a scheduled job. `total` is the expected number of bytes, if that
/// is known.
pub(super) async fn with_progress<T>(
    progress: &Progress,
    total: Option<u64>,
    work: impl Future<Output = T>,
) -> T {
    let bar = output::byte_progress_bar(total);
    let show_progress = async {
        let mut next_line_due = Deadline::after(LOG_LINE_INTERVAL);
        loop {
            bar.set_position(progress.bytes());
            if bar.is_hidden() && next_line_due.has_passed() {
                let total_suffix = total
                    .map(|total| format!(" of {}", format_size(total)))
                    .unwrap_or_default();
                eprintln!("progress: {}{total_suffix}", format_size(progress.bytes()));
                next_line_due = Deadline::after(LOG_LINE_INTERVAL);
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    let result = tokio::select! {
        result = work => result,
        never = show_progress => never,
    };
    bar.finish_and_clear();
    result
}

/// Prints a warning with the cause while requests to the bucket or the cluster are being retried,
/// at most once in [`LOG_LINE_INTERVAL`]. Never returns.
pub(crate) async fn warn_of_retries<T>(bucket: &Bucket, progress: &Progress) -> T {
    let mut next_warning_due = Deadline::after(Duration::ZERO);
    loop {
        sleep(POLL_INTERVAL).await;
        let bucket_error = bucket
            .traffic()
            .slow_request_cause
            .lock()
            .take()
            .map(|error| format!("the bucket fails: {error}"));
        if let Some(cause) = bucket_error.or(progress.take_wait_reason())
            && next_warning_due.has_passed()
        {
            eprintln!(
                "warning: {}; trying again",
                output::escape_control_chars(cause.trim_end_matches('.'))
            );
            next_warning_due = Deadline::after(LOG_LINE_INTERVAL);
        }
    }
}
