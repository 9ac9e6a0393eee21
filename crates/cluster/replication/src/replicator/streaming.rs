//! The follower's end of a stream. It appends what arrives, also during a sync, and reports what
//! has become durable. If a sync is late, it reports what it has written, so that the others can
//! commit without that sync.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::time::Duration;

use env::clock::{Deadline, Timer, sleep, timeout};
use env::net::Stream;
use link::FrameReader;
use tokio::io::AsyncWriteExt;

use super::fetcher::{ConnectionParams, Fetcher};
use super::followed::{FollowedPartitions, RETRY_AFTER};
use super::frames::{FollowerReport, HEARTBEAT_INTERVAL, Hello, WirePosition, decode_response};

/// A leader has failed if no byte arrives for so many heartbeats. A whole response may take longer,
/// or a follower behind a slow link would never catch up.
const MISSED_HEARTBEATS_MAX: u32 = 12;

/// How long written batches wait for their sync before the leader hears of them without it. On a
/// quick disk, a batch thus needs one report and not two. This is the resolution of the timers.
const WRITE_REPORT_DELAY: Duration = Duration::from_millis(1);

impl Fetcher {
    /// Connects to the leader, reports the fetch positions, and applies the responses that the
    /// leader streams back. Returns when no partition is left or `params` are out of date, and
    /// fails when the connection breaks or stays silent.
    pub(super) async fn run_stream(
        &mut self,
        params: &ConnectionParams,
        partitions: &mut FollowedPartitions,
    ) -> io::Result<()> {
        let hello = Hello {
            node: self.context.node.0,
            broker_epoch: params.local_broker_epoch,
        };
        let mut socket = self
            .network
            .open_stream(params.address.clone(), hello.encode()?)
            .await?;
        let mut frames = FrameReader::with_limit(usize::MAX);
        let mut heartbeat_timer = Timer::at(Deadline::after(HEARTBEAT_INTERVAL));
        let mut write_report_timer = Timer::at(Deadline::after(WRITE_REPORT_DELAY));
        let mut missed_heartbeats = 0;
        let mut buffered_at_heartbeat = 0;
        let mut is_woken = true;
        partitions.reset_for_new_session();

        while missed_heartbeats < MISSED_HEARTBEATS_MAX {
            partitions.release_retries();
            let throttle_delay = partitions.release_throttled();
            let needs_report = is_woken
                || partitions.has_unreported()
                || (partitions.has_unreported_writes() && partitions.is_sync_late());
            is_woken = false;
            if needs_report {
                partitions.apply_tasks(self.work_queue.take_all());
                if partitions.is_empty() || !self.is_current(params) {
                    return Ok(());
                }
                send_report(&mut socket, partitions).await?;
            }

            let retry_after = partitions.has_retries().then_some(RETRY_AFTER);
            let pause = throttle_delay.into_iter().chain(retry_after).min();
            tokio::select! {
                () = self.work_queue.wait_for_wakeup() => is_woken = true,
                frame = poll_fn(|context| frames.poll_next(context, &mut socket)) => {
                    // Responses that have arrived together share a sync.
                    let mut responses = decode_response(&frame?)?;
                    while let Some(frame) = frames.take_frame()? {
                        responses.extend(decode_response(&frame)?);
                    }
                    let is_timer_running = partitions.has_unreported_writes();
                    partitions.apply_responses(responses).await;
                    if partitions.has_unreported_writes() && !is_timer_running {
                        write_report_timer.set(Deadline::after(WRITE_REPORT_DELAY));
                    }
                    self.backoff = Duration::ZERO;
                    missed_heartbeats = 0;
                }
                () = poll_fn(|context| write_report_timer.poll(context)),
                    if partitions.has_unreported_writes() => is_woken = true,
                () = poll_fn(|context| heartbeat_timer.poll(context)) => {
                    heartbeat_timer.set(Deadline::after(HEARTBEAT_INTERVAL));
                    partitions.flush_unacknowledged();
                    let is_receiving = frames.buffered_len() > buffered_at_heartbeat;
                    buffered_at_heartbeat = frames.buffered_len();
                    missed_heartbeats = if is_receiving { 0 } else { missed_heartbeats + 1 };
                    is_woken = true;
                }
                () = async { sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

/// Sends the leader the pending acknowledgements, the new fetch positions, and the partitions that
/// are no longer fetched, if there are any.
async fn send_report(socket: &mut Stream, partitions: &mut FollowedPartitions) -> io::Result<()> {
    let acks = partitions.take_acks();
    let (positions, forgotten) = partitions.take_positions().await;
    if acks.is_empty() && positions.is_empty() && forgotten.is_empty() {
        return Ok(());
    }

    let positions = positions
        .iter()
        .map(WirePosition::from_replica_position)
        .collect();
    let frame = FollowerReport {
        acks,
        forgotten,
        positions,
    }
    .encode()?;
    let sending = async {
        socket.write_all(&frame).await?;
        socket.flush().await
    };
    timeout(HEARTBEAT_INTERVAL * MISSED_HEARTBEATS_MAX, sending)
        .await
        .ok_or(ErrorKind::TimedOut)?
}
