//! The leader's end of a stream. The caller owns the socket and sends the answers, because it can send from files.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{self, Poll, ready};

use env::clock::{Deadline, Timer};
use env::net::Stream;
use metadata::{NodeId, TopicId};
use tokio::sync::Notify;

use super::Replicator;
use super::frames::{HEARTBEAT, Hello, Position, Report};
use crate::partition::context::Context;
use crate::partition::session::{AnswerPart, Find, Session};
use link::FrameReader;

/// Soft limit for an answer. New records wait behind one that a follower needs to catch up.
const ANSWER_BYTES_MAX: usize = 2 << 20;
/// Enough for the positions of a million partitions.
const REPORT_BYTES_MAX: usize = 64 << 20;

/// The stream to one follower.
#[derive(Debug)]
pub struct FollowerStream {
    context: Arc<Context>,
    session: Arc<Session>,
    heartbeat: Notify,
}

/// Reads what the follower of a stream sends.
pub struct Reports<'a> {
    stream: &'a FollowerStream,
    frames: FrameReader,
    beat: Timer,
}

impl Replicator {
    /// Takes the bytes after [`OPEN_STREAM`](super::OPEN_STREAM). Returns `None` unless they name a current process of the cluster.
    #[must_use]
    pub fn accept_stream(&self, hello: &[u8]) -> Option<FollowerStream> {
        let Hello { node, node_epoch } = postcard::from_bytes(hello).ok()?;
        if self.context.epoch_of(NodeId(node))? > node_epoch {
            return None;
        }

        let session = self.sessions.begin(Session::new(NodeId(node), node_epoch))?;
        Some(FollowerStream { context: self.context.clone(), session, heartbeat: Notify::new() })
    }
}

impl FollowerStream {
    /// The reader of the follower's reports. The caller has to poll it, also while it waits for an answer or sends one.
    #[must_use]
    pub fn reports(&self) -> Reports<'_> {
        Reports {
            stream: self,
            frames: FrameReader::up_to(REPORT_BYTES_MAX),
            beat: Timer::at(Deadline::after(HEARTBEAT)),
        }
    }

    /// Waits for the next answer. The caller sends its [`answer_head`](super::answer_head), and then the batches of all parts.
    pub async fn next_answer(&self, find: Find<'_>) -> io::Result<Vec<AnswerPart>> {
        let end = self.heartbeat.notified();
        let parts = self.session.answer(&self.context, ANSWER_BYTES_MAX, end, find).await;
        Ok(parts.ok_or(ErrorKind::ConnectionAborted)?)
    }
}

impl Drop for FollowerStream {
    fn drop(&mut self) {
        self.session.end();
    }
}

impl Reports<'_> {
    /// Applies all reports that have arrived. It is ready only when the stream has ended.
    pub fn poll(
        &mut self,
        context: &mut task::Context<'_>,
        socket: &mut Stream,
        find: Find<'_>,
    ) -> Poll<io::Result<Infallible>> {
        let session = &self.stream.session;
        while self.beat.poll(context).is_ready() {
            if session.is_over() {
                return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
            }
            self.beat.set(Deadline::after(HEARTBEAT));
            self.stream.heartbeat.notify_one();
        }

        loop {
            let report = Report::decode(&ready!(self.frames.poll_next(context, socket))?)?;
            for acknowledged in &report.acks {
                if let Some(partition) = find(TopicId(acknowledged.topic), acknowledged.partition) {
                    partition.count_ack(session, acknowledged.ack());
                }
            }

            let positions = report.positions.iter().map(Position::to_replica_position).collect();
            session.update(&report.forgotten, positions, find);
        }
    }
}
