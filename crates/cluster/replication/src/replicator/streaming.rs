//! The follower's end of a stream. It appends what arrives, also during a sync, and reports what has become durable.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::time::Duration;

use env::clock::{Deadline, Timer, sleep, timeout};
use env::net::Stream;
use link::FrameReader;
use tokio::io::AsyncWriteExt;

use super::copies::{FollowedPartitions, RETRY_AFTER};
use super::fetcher::{Fetcher, Route};
use super::frames::{HEARTBEAT, Hello, Position, Report, decode_answer};

/// A leader has failed if no answer is complete for so many heartbeats.
const SILENT_BEATS_MAX: u32 = 12;

impl Fetcher {
    /// Copies over one stream until it breaks, or until there is nothing to copy.
    pub(super) async fn stream(
        &mut self,
        route: &Route,
        copies: &mut FollowedPartitions,
    ) -> io::Result<()> {
        let hello = Hello { node: self.context.node.0, node_epoch: route.node_epoch };
        let mut socket = self.network.open_stream(route.address.clone(), hello.encode()?).await?;
        let mut frames = FrameReader::up_to(usize::MAX);
        let mut beat = Timer::at(Deadline::after(HEARTBEAT));
        let mut silent_beats = 0;
        let mut is_woken = true;
        copies.report_all();

        while silent_beats < SILENT_BEATS_MAX {
            copies.release_postponed();
            let throttled_for = copies.release_throttled();
            if std::mem::take(&mut is_woken) || copies.has_unreported() {
                copies.notice(self.inbox.take());
                if copies.is_empty() || !self.is_current(route) {
                    return Ok(());
                }
                report(&mut socket, copies).await?;
            }

            let retry_after = copies.has_postponed().then_some(RETRY_AFTER);
            let pause = throttled_for.into_iter().chain(retry_after).min();
            tokio::select! {
                () = self.inbox.woken() => is_woken = true,
                frame = poll_fn(|context| frames.poll_next(context, &mut socket)) => {
                    // Answers that have arrived together share a commit.
                    let mut parts = decode_answer(&frame?)?;
                    while let Some(frame) = frames.take()? {
                        parts.extend(decode_answer(&frame)?);
                    }
                    copies.apply_parts(parts).await;
                    self.backoff = Duration::ZERO;
                    silent_beats = 0;
                }
                () = poll_fn(|context| beat.poll(context)) => {
                    beat.set(Deadline::after(HEARTBEAT));
                    copies.flush_unacknowledged();
                    silent_beats += 1;
                    is_woken = true;
                }
                () = async { sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

/// Sends the acknowledgements and positions that are due.
async fn report(socket: &mut Stream, copies: &mut FollowedPartitions) -> io::Result<()> {
    let acks = copies.take_acks();
    let (positions, forgotten) = copies.take_positions().await;
    if acks.is_empty() && positions.is_empty() && forgotten.is_empty() {
        return Ok(());
    }

    let positions = positions.iter().map(Position::of).collect();
    let frame = Report { acks, forgotten, positions }.encode()?;
    let sending = async {
        socket.write_all(&frame).await?;
        socket.flush().await
    };
    timeout(HEARTBEAT * SILENT_BEATS_MAX, sending).await.ok_or(ErrorKind::TimedOut)?
}
