//! The leader's end of a stream. The caller owns the socket and sends the responses, because it can
//! send from files.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{self, Poll, ready};

use env::clock::{Deadline, Timer};
use env::net::Stream;
use metadata::{NodeId, TopicId};
use tokio::sync::Notify;

use super::Replicator;
use super::frames::{FollowerReport, HEARTBEAT_INTERVAL, Hello, WirePosition};
use crate::partition::context::ReplicationContext;
use crate::partition::response::FollowerResponse;
use crate::partition::session::{FetchSession, PartitionLookup};
use link::FrameReader;

/// Soft limit for a response. New records wait behind one that a follower needs to catch up.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Enough for the positions of a million partitions.
const REPORT_BYTES_MAX: usize = 64 << 20;

/// The stream to one follower.
#[derive(Debug)]
pub struct FollowerStream {
    context: Arc<ReplicationContext>,
    session: Arc<FetchSession>,
    heartbeat: Notify,
}

/// Reads what the follower of a stream sends.
pub struct ReportReader<'a> {
    stream: &'a FollowerStream,
    frames: FrameReader,
    heartbeat_timer: Timer,
}

impl Replicator {
    /// Opens a fetch session for the follower that sent `hello`, the bytes after
    /// [`OPEN_STREAM`](super::OPEN_STREAM). Returns `None` if they are malformed, name an unknown
    /// node, or have a stale broker epoch.
    #[must_use]
    pub fn accept_stream(&self, hello: &[u8]) -> Option<FollowerStream> {
        let Hello { node, broker_epoch } = postcard::from_bytes(hello).ok()?;
        if self.context.broker_epoch_of(NodeId(node))? > broker_epoch {
            return None;
        }

        let session = self
            .sessions
            .register(FetchSession::new(NodeId(node), broker_epoch))?;
        Some(FollowerStream {
            context: self.context.clone(),
            session,
            heartbeat: Notify::new(),
        })
    }
}

impl FollowerStream {
    /// The reader of the follower's fetch positions and acknowledgements. The caller has to poll
    /// it, also while it waits for a response or sends one.
    #[must_use]
    pub fn report_reader(&self) -> ReportReader<'_> {
        ReportReader {
            stream: self,
            frames: FrameReader::with_limit(REPORT_BYTES_MAX),
            heartbeat_timer: Timer::at(Deadline::after(HEARTBEAT_INTERVAL)),
        }
    }

    /// Waits for the next response to the follower. The caller sends its
    /// [header](super::encode_response_header), and then the batches of all partitions.
    pub async fn next_response(
        &self,
        find_partition: PartitionLookup<'_>,
    ) -> io::Result<Vec<FollowerResponse>> {
        let deadline = self.heartbeat.notified();
        let responses = self
            .session
            .next_response(&self.context, RESPONSE_BYTES_MAX, deadline, find_partition)
            .await;
        Ok(responses.ok_or(ErrorKind::ConnectionAborted)?)
    }
}

impl Drop for FollowerStream {
    fn drop(&mut self) {
        self.session.close();
    }
}

impl ReportReader<'_> {
    /// Applies all acknowledgements and fetch positions that have arrived from the follower, and
    /// drives the heartbeat, which makes the leader respond even without new records. It is ready
    /// only when the stream has ended.
    pub fn poll(
        &mut self,
        context: &mut task::Context<'_>,
        socket: &mut Stream,
        find_partition: PartitionLookup<'_>,
    ) -> Poll<io::Result<Infallible>> {
        let session = &self.stream.session;
        while self.heartbeat_timer.poll(context).is_ready() {
            if session.is_closed() {
                return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
            }
            self.heartbeat_timer
                .set(Deadline::after(HEARTBEAT_INTERVAL));
            self.stream.heartbeat.notify_one();
        }

        loop {
            let report = FollowerReport::decode(&ready!(self.frames.poll_next(context, socket))?)?;
            for ack in &report.acks {
                if let Some(partition) = find_partition(TopicId(ack.topic), ack.partition) {
                    partition.handle_follower_ack(session, ack.to_follower_ack());
                }
            }

            let positions = report
                .positions
                .iter()
                .map(WirePosition::to_replica_position)
                .collect();
            session.apply_report(&report.forgotten, positions, find_partition);
        }
    }
}
