//! One connection. A single task serves it, and passes no request to another task.
//!
//! Each wake-up dispatches every complete frame in the receive buffer, appends inline, and sends
//! all ready replies with one vectored write. Replies keep the order of the requests. Requests that
//! have to wait are parked in that order. Behind a parked produce only further produces are
//! dispatched, so that a later fetch sees what was written. Behind any other parked request nothing
//! is, as in Kafka.
//!
//! Before the task sleeps, it registers with everything that can wake it: the socket, the first
//! parked request, the byte budget, the timer, and the read from disk that the next reply needs.
//!
//! [`crate::dispatch`] decodes and handles requests.

pub(crate) mod close_cause;
mod pipeline;
mod timeouts;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::budget::{AwaitedFromPeer, ResponseAccount};
use broker::limits::{FREE_OUTPUT_BYTES, OUTPUT_BYTES_MAX};
use broker::link::NodeEpoch;
use env::clock::{Deadline, Timer};
use env::net::Stream;
use wire::ApiKey;

use self::close_cause::CloseCause;
use self::pipeline::Pipeline;
use self::timeouts::{ConnectionStatus, TimeoutMonitor, WaitingFor};
use crate::dispatch::dispatch;
use crate::follower_stream;
use crate::input::{BadLength, ReceiveBuffer};
use crate::output::SendQueue;
use crate::reply::{CloseAfter, EncodedResponse, NodeProtocol, Reply, Upgrade};
use crate::server_state::ServerState;
use crate::session::Session;

/// An open connection.
pub(crate) struct Connection {
    server: Arc<ServerState>,
    session: Session,
    stream: Stream,
    receive_buffer: ReceiveBuffer,
    pipeline: Pipeline,
    send_queue: SendQueue,
    /// Counts the memory of this connection's replies.
    response_memory: ResponseAccount,
    timeouts: TimeoutMonitor,
    /// Fires when the next check of `timeouts` is due. `None` until the first check.
    timer: Option<Timer>,
    close_cause: Option<CloseCause>,
    /// The requests are those of another node, and take memory from the budget for nodes.
    is_from_node: bool,
    /// The node's epoch when a request began to hold up those behind it. They have arrived in that
    /// epoch, so they must not run in a later one.
    blocked_in_epoch: Option<NodeEpoch>,
}

/// Whether a connection that goes to sleep still reads from its socket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Reading,
    Paused,
}

impl Connection {
    /// Sets up an authenticated connection. The memory of its requests and responses is charged to
    /// its user's part of the broker's memory budget.
    pub(crate) fn new(server: Arc<ServerState>, stream: Stream, session: Session) -> Connection {
        let budget = server.broker.budget();
        let quota_owner = session
            .caller()
            .map(|caller| budget.quota_owner(&caller, "kafka"))
            .unwrap_or_default();

        Connection {
            receive_buffer: ReceiveBuffer::new(
                budget.request_reservation_for(quota_owner.clone()),
                server.broker.config().socket_request_max_bytes,
            ),
            pipeline: Pipeline::default(),
            send_queue: SendQueue::default(),
            response_memory: budget.response_account_for(quota_owner),
            timeouts: TimeoutMonitor::new(server.broker.env().clock.monotonic()),
            timer: None,
            session,
            close_cause: None,
            is_from_node: false,
            blocked_in_epoch: None,
            server,
            stream,
        }
    }

    /// Serves Kafka requests until the connection closes, and returns why it did. If another node
    /// upgrades the connection, it goes on with the inter-node protocol.
    pub(crate) async fn serve(mut self) -> CloseCause {
        let protocol = match std::future::poll_fn(|context| self.poll(context)).await {
            CloseCause::Upgraded(protocol) => protocol,
            cause => return cause,
        };

        self.receive_buffer.shrink();
        // Boxed, so that other connections do not pay for its size.
        let result = Box::pin(self.serve_upgraded(&protocol)).await;
        result.map_or_else(CloseCause::Io, |()| CloseCause::LoggedOut)
    }

    /// Serves a connection that another node has switched from Kafka's protocol to one of Walser's
    /// internal ones: a replication stream, or a link, which carries RPCs between nodes. `Ok` means
    /// that the peer's authentication has ended.
    async fn serve_upgraded(&mut self, protocol: &NodeProtocol) -> std::io::Result<()> {
        let Connection {
            server,
            session,
            stream,
            ..
        } = self;
        let hello = match protocol {
            NodeProtocol::Link(hello) => hello,
            NodeProtocol::Replication(follower) => {
                return follower_stream::serve(&server.broker, follower, stream, session).await;
            }
        };

        let mut serving = std::pin::pin!(server.broker.local_node().link().accept(stream, hello));
        std::future::poll_fn(|context| {
            if session.is_logged_out(context) {
                Poll::Ready(Ok(()))
            } else {
                serving.as_mut().poll(context)
            }
        })
        .await
    }

    /// Dispatches requests, sends replies and reads from the socket, until the connection has to
    /// wait or ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<CloseCause> {
        while self
            .timer
            .as_mut()
            .is_none_or(|timer| timer.poll(context).is_ready())
        {
            match self.check_timeouts() {
                Ok(next_check) => self.set_timer(Deadline::after(next_check)),
                Err(cause) => return Poll::Ready(cause),
            }
        }

        loop {
            self.queue_ready_responses(context);
            let is_throttled = self.dispatch_frames(context);

            let mut bytes_sent = 0;
            let cold_reads = self.server.broker.cold_reads();
            let flushed =
                self.send_queue
                    .poll_flush(context, &mut self.stream, cold_reads, &mut bytes_sent);
            self.timeouts.record_sent(bytes_sent);
            self.response_memory.set_bytes(self.unsent_response_bytes());

            match flushed {
                Poll::Ready(Err(error)) => return Poll::Ready(CloseCause::Io(error)),
                Poll::Ready(Ok(())) if self.pipeline.is_empty() => {
                    if let Some(cause) = self.close_cause.take() {
                        return Poll::Ready(cause);
                    }
                }
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }

            if is_throttled && bytes_sent > 0 && self.unsent_response_bytes() == 0 {
                // All replies of this connection are sent, so the limit on the memory of replies no
                // longer stops it.
                continue;
            }

            if is_throttled || !self.can_dispatch() {
                // Woken when other replies free memory, when a parked request is answered, or when
                // the peer reads.
                self.receive_buffer.shrink();
                return self.prepare_to_sleep(context, ReadState::Paused);
            }

            if self.receive_buffer.has_frame() {
                continue;
            }

            self.switch_to_node_budget();
            match self.receive_buffer.poll_receive(context, &mut self.stream) {
                // The peer sends no more. It may still read its replies.
                Poll::Ready(Ok(0)) => self.close_cause = Some(CloseCause::ByPeer),
                Poll::Ready(Ok(received)) => self.timeouts.record_received(received),
                Poll::Ready(Err(error)) => return Poll::Ready(CloseCause::Io(error)),
                Poll::Pending => {
                    // No request is held up any more, so the next one may run in any node epoch.
                    if self.pipeline.is_empty() && !self.receive_buffer.waits_for_budget() {
                        self.blocked_in_epoch = None;
                    }
                    let read_state = if self.receive_buffer.waits_for_budget() {
                        ReadState::Paused
                    } else {
                        ReadState::Reading
                    };
                    return self.prepare_to_sleep(context, read_state);
                }
            }
        }
    }

    /// Charges this connection's requests to the memory that is reserved for other nodes, so that
    /// clients cannot starve them. See [`broker::budget::Budget::inter_broker`].
    ///
    /// Only nodes send Envelope requests on the inter-node listener. So it switches at the first of
    /// those, if the principal has ClusterAction.
    fn switch_to_node_budget(&mut self) {
        let is_envelope = self.receive_buffer.next_api_key() == Some(ApiKey::Envelope.number());
        // The buffer's memory reservation can only be replaced while it is empty, which it is for a
        // small buffer.
        if self.is_from_node || !is_envelope || !self.receive_buffer.is_within_free_allowance() {
            return;
        }

        let broker = &self.server.broker;
        let is_permitted = match self.session.caller() {
            Some(caller) => {
                broker
                    .guard()
                    .permits(&caller, Action::ClusterAction, Resource::CLUSTER)
            }
            None => broker.guard().is_auth_disabled(),
        };
        if is_permitted && *self.server.listener_name == *broker.config().node_listener {
            self.is_from_node = true;
            self.receive_buffer
                .replace_grant(broker.budget().inter_broker().request_reservation());
        }
    }

    /// Dispatches the buffered requests, as far as the order of responses allows. Returns whether
    /// it stopped for a quota, or because responses of other connections take too much memory.
    fn dispatch_frames(&mut self, context: &mut Context<'_>) -> bool {
        while self.can_dispatch() && self.receive_buffer.has_frame() {
            if self.session.poll_throttle(context).is_pending()
                || self
                    .response_memory
                    .poll_start_request(context, self.unsent_response_bytes())
                    .is_pending()
            {
                return true;
            }

            let link = self.server.broker.local_node().link();
            // The node was fenced while this request waited behind a parked one, so the client may
            // have moved on.
            if self
                .blocked_in_epoch
                .is_some_and(|epoch| epoch != link.epoch())
            {
                self.close_cause = Some(CloseCause::Fenced);
                break;
            }

            // Produce and Fetch need no check of the node epoch: leader epochs and sequence numbers
            // order records.
            let api_key = self.receive_buffer.next_api_key();
            let is_produce_or_fetch = [ApiKey::Produce, ApiKey::Fetch]
                .map(|key| Some(key.number()))
                .contains(&api_key);
            let frame = match self.receive_buffer.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(BadLength(len)) => {
                    self.close_cause = Some(CloseCause::BadLength(len));
                    break;
                }
            };

            self.timeouts.record_activity();
            self.timeouts.record_frame_end();
            match dispatch(&self.server, &mut self.session, frame) {
                Ok(Reply::Now(response)) if self.pipeline.is_empty() => {
                    self.queue_response(response);
                }
                Ok(Reply::Now(response)) => self.pipeline.push_ready(response),
                Ok(Reply::Nothing) => {}
                Ok(Reply::Upgrade(upgrade)) => {
                    let Upgrade { response, protocol } = *upgrade;
                    self.queue_response(response);
                    self.close_cause = Some(CloseCause::Upgraded(Box::new(protocol)));
                }
                Ok(Reply::Later(parked)) => {
                    if !is_produce_or_fetch {
                        self.blocked_in_epoch.get_or_insert_with(|| link.epoch());
                    }
                    let is_first = self.pipeline.is_empty();
                    self.pipeline.park(parked);
                    // Behind another parked request it is polled once that one is answered.
                    if is_first {
                        self.queue_ready_responses(context);
                    }
                }
                Err(cause) => self.close_cause = Some(cause),
            }
        }
        false
    }

    /// Moves ready replies to the send queue, in order.
    fn queue_ready_responses(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(response)) = self.pipeline.poll_next(context) {
            self.timeouts.record_activity();
            self.queue_response(response);
        }
    }

    /// Puts a response into the send queue, and records if the connection has to close after it.
    fn queue_response(&mut self, response: EncodedResponse) {
        if let Some(close_after) = response.close_after {
            self.close_cause = Some(match close_after {
                CloseAfter::EncodingFailed => {
                    CloseCause::Malformed("the answer could not be encoded".into())
                }
                CloseAfter::PermissionRevoked => CloseCause::LoggedOut,
                CloseAfter::Isolated => CloseCause::Isolated,
            });
        }
        for chunk in response.chunks {
            self.send_queue.push(chunk);
        }
    }

    fn can_dispatch(&self) -> bool {
        self.close_cause.is_none()
            && self.unsent_response_bytes() < OUTPUT_BYTES_MAX
            && self
                .pipeline
                .can_dispatch(self.receive_buffer.next_api_key())
    }

    /// The memory of all unsent replies, in bytes.
    fn unsent_response_bytes(&self) -> usize {
        self.pipeline.memory_bytes() + self.send_queue.memory_bytes()
    }

    /// Prepares the connection's task to sleep, and returns `Pending`. The caller has already
    /// registered with the socket and all else that can wake the task.
    ///
    /// Returns a close cause instead if the authentication has ended, or if the peer stalls in the
    /// middle of a request.
    fn prepare_to_sleep(
        &mut self,
        context: &mut Context<'_>,
        read_state: ReadState,
    ) -> Poll<CloseCause> {
        // A client that changes its own credentials still gets the reply.
        let awaits_credential_change = self.session.is_changing_users && !self.pipeline.is_empty();
        if !awaits_credential_change && self.session.is_logged_out(context) {
            return Poll::Ready(CloseCause::LoggedOut);
        }

        let clock = &self.server.broker.env().clock;
        let waiting_for = WaitingFor {
            rest_of_request: read_state == ReadState::Reading
                && self.receive_buffer.has_partial_frame(),
            peer_to_read: !self.send_queue.is_empty() && !self.send_queue.waits_for_disk(),
            holds_memory: self.unsent_response_bytes() > FREE_OUTPUT_BYTES,
        };

        let awaited = if waiting_for.rest_of_request {
            AwaitedFromPeer::Input
        } else {
            AwaitedFromPeer::Nothing
        };
        if self
            .receive_buffer
            .poll_peer(context, &self.stream, awaited)
            .is_err()
        {
            return Poll::Ready(CloseCause::Stalled);
        }

        // A partial request or an unread response needs an earlier timeout check than an idle
        // connection.
        if let Some(next_check) = self
            .timeouts
            .on_sleep(|| clock.monotonic(), waiting_for)
            .map(Deadline::after)
            && let Some(timer) = &mut self.timer
            && timer.deadline() > next_check
        {
            timer.set(next_check);
            if timer.poll(context).is_ready() {
                // Already due, so the timer does not wake the task.
                context.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }

    fn set_timer(&mut self, deadline: Deadline) {
        match &mut self.timer {
            Some(timer) => timer.set(deadline),
            None => self.timer = Some(Timer::at(deadline)),
        }
    }

    /// Checks whether the connection is idle or stalled. Returns the time until the next check, or
    /// why the connection ends.
    fn check_timeouts(&mut self) -> Result<Duration, CloseCause> {
        let budget = self.server.broker.budget();
        let config = self.server.broker.config();
        self.timeouts.check(&ConnectionStatus {
            now: self.server.broker.env().clock.monotonic(),
            idle_max: config
                .connections_max_idle_ms
                .map_or(Duration::MAX, Duration::from_millis),
            has_parked_request: !self.pipeline.is_empty(),
            unsent_bytes: self.unsent_response_bytes(),
            is_memory_tight: budget.has_response_pressure(),
        })
    }
}

#[cfg(test)]
mod tests;
