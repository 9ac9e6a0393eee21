//! One connection. A single task serves it, and passes no request to another task.
//!
//! Each wake-up dispatches every complete frame in the receive buffer, appends inline, and sends all
//! ready replies with one vectored write. Replies keep the order of the requests. Requests that have to
//! wait are parked in that order. Behind a parked produce only further produces are dispatched, so that
//! a later fetch sees what was written. Behind any other parked request nothing is, as in Kafka.
//!
//! Before the task sleeps, it registers with everything that can wake it: the socket, the first parked
//! request, the byte budget, the timer, and the read from disk that the next reply needs.
//!
//! [`crate::dispatch`] decodes and handles requests.

pub(crate) mod ended;
mod pipeline;
mod watch;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::budget::{Awaited, Tally};
use broker::limits::{FREE_OUTPUT_BYTES, OUTPUT_BYTES_MAX};
use broker::link::NodeEpoch;
use env::clock::{Deadline, Timer};
use env::net::Stream;
use wire::ApiKey;

use self::ended::CloseCause;
use self::pipeline::Pipeline;
use self::watch::{CheckInput, WaitsFor, Watch};
use crate::answer::{Answer, Closing, NodeProtocol, Reply, Upgrade};
use crate::dispatch::dispatch;
use crate::follower_stream;
use crate::input::{BadLength, Input};
use crate::output::Output;
use crate::session::Session;
use crate::shared::Shared;

/// An open connection.
pub(crate) struct Connection {
    shared: Arc<Shared>,
    session: Session,
    stream: Stream,
    input: Input,
    pipeline: Pipeline,
    output: Output,
    /// Counts the memory of this connection's replies.
    tally: Tally,
    watch: Watch,
    /// Fires when the next check of `watch` is due. `None` until the first check.
    timer: Option<Timer>,
    closing: Option<CloseCause>,
    /// The requests are those of another node, and take memory from the budget for nodes.
    is_from_node: bool,
    /// The node's epoch when a request began to hold up those behind it. They have arrived in that
    /// epoch, so they must not run in a later one.
    blocked_in: Option<NodeEpoch>,
}

impl Connection {
    pub(crate) fn new(shared: Arc<Shared>, stream: Stream, session: Session) -> Connection {
        let budget = shared.broker.budget();
        let payer = session.caller().map(|it| budget.payer(&it, "kafka")).unwrap_or_default();

        Connection {
            input: Input::new(
                budget.grant_for(payer.clone()),
                shared.broker.config().socket_request_max_bytes,
            ),
            pipeline: Pipeline::default(),
            output: Output::default(),
            tally: budget.tally_for(payer),
            watch: Watch::new(shared.broker.env().clock.monotonic()),
            timer: None,
            session,
            closing: None,
            is_from_node: false,
            blocked_in: None,
            shared,
            stream,
        }
    }

    /// Serves the connection until it ends.
    pub(crate) async fn serve(mut self) -> CloseCause {
        let protocol = match std::future::poll_fn(|context| self.poll(context)).await {
            CloseCause::Upgraded(protocol) => protocol,
            ended => return ended,
        };

        self.input.shrink();
        // Boxed, so that other connections do not pay for its size.
        let served = Box::pin(self.serve_node(&protocol)).await;
        served.map_or_else(CloseCause::Io, |()| CloseCause::LoggedOut)
    }

    /// Serves a connection that another node has upgraded, until it fails or that node's login ends.
    async fn serve_node(&mut self, protocol: &NodeProtocol) -> std::io::Result<()> {
        let Connection { shared, session, stream, .. } = self;
        let hello = match protocol {
            NodeProtocol::Link(hello) => hello,
            NodeProtocol::Replication(follower) => {
                return follower_stream::serve(&shared.broker, follower, stream, session).await;
            }
        };

        let mut serving = std::pin::pin!(shared.broker.member().link().accept(stream, hello));
        std::future::poll_fn(|context| {
            if session.is_logged_out(context) {
                Poll::Ready(Ok(()))
            } else {
                serving.as_mut().poll(context)
            }
        })
        .await
    }

    /// Dispatches requests, sends replies and reads from the socket, until the connection has to wait or ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<CloseCause> {
        while self.timer.as_mut().is_none_or(|timer| timer.poll(context).is_ready()) {
            match self.check_timeouts() {
                Ok(next) => self.set_timer(Deadline::after(next)),
                Err(ended) => return Poll::Ready(ended),
            }
        }

        loop {
            self.collect_answers(context);
            let is_throttled = self.dispatch_frames(context);

            let mut sent = 0;
            let cold_reads = self.shared.broker.cold_reads();
            let flushed = self.output.poll_flush(context, &mut self.stream, cold_reads, &mut sent);
            self.watch.sent(sent);
            self.tally.count(self.answers_cost());

            match flushed {
                Poll::Ready(Err(error)) => return Poll::Ready(CloseCause::Io(error)),
                Poll::Ready(Ok(())) if self.pipeline.is_empty() => {
                    if let Some(ended) = self.closing.take() {
                        return Poll::Ready(ended);
                    }
                }
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }

            if is_throttled && sent > 0 && self.answers_cost() == 0 {
                // All replies of this connection are sent, so the limit on the memory of replies no longer stops it.
                continue;
            }

            if is_throttled || !self.may_dispatch() {
                // Woken when other replies free memory, when a parked request is answered, or when the
                // peer reads.
                self.input.shrink();
                let is_reading = false;
                return self.sleep(context, is_reading);
            }

            if self.input.has_frame() {
                continue;
            }

            self.recognize_node();
            match self.input.poll_receive(context, &mut self.stream) {
                // The peer sends no more. It may still read its replies.
                Poll::Ready(Ok(0)) => self.closing = Some(CloseCause::ByPeer),
                Poll::Ready(Ok(received)) => self.watch.received(received),
                Poll::Ready(Err(error)) => return Poll::Ready(CloseCause::Io(error)),
                Poll::Pending => {
                    if self.pipeline.is_empty() && !self.input.waits_for_budget() {
                        self.blocked_in = None;
                    }
                    return self.sleep(context, !self.input.waits_for_budget());
                }
            }
        }
    }

    /// Changes to the budget for nodes once another node begins a request. See
    /// [`broker::budget::Budget::for_nodes`].
    fn recognize_node(&mut self) {
        let is_envelope = self.input.next_api_key() == Some(ApiKey::Envelope.number());
        if self.is_from_node || !is_envelope || !self.input.is_uncounted() {
            return;
        }

        let broker = &self.shared.broker;
        let is_permitted = match self.session.caller() {
            Some(caller) => {
                broker.guard().permits(&caller, Action::ClusterAction, Resource::CLUSTER)
            }
            None => broker.guard().is_open(),
        };
        if is_permitted && *self.shared.listener == *broker.config().node_listener {
            self.is_from_node = true;
            self.input.replace_grant(broker.budget().for_nodes().grant());
        }
    }

    /// Dispatches the frames in the buffer, as far as the order of replies allows. Returns whether it
    /// stopped for a quota, or because replies of other connections take too much memory.
    fn dispatch_frames(&mut self, context: &mut Context<'_>) -> bool {
        while self.may_dispatch() && self.input.has_frame() {
            if self.session.poll_turn(context).is_pending()
                || self.tally.poll_pass(context, self.answers_cost()).is_pending()
            {
                return true;
            }

            let link = self.shared.broker.member().link();
            if self.blocked_in.is_some_and(|epoch| epoch != link.epoch()) {
                self.closing = Some(CloseCause::Fenced);
                break;
            }

            // Leader epochs and sequence numbers order records.
            let api = self.input.next_api_key();
            let is_of_records =
                [ApiKey::Produce, ApiKey::Fetch].map(|key| Some(key.number())).contains(&api);
            let frame = match self.input.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(BadLength(len)) => {
                    self.closing = Some(CloseCause::BadLength(len));
                    break;
                }
            };

            self.watch.handled_request();
            self.watch.frame_ended();
            match dispatch(&self.shared, &mut self.session, frame) {
                Ok(Reply::Now(answer)) if self.pipeline.is_empty() => self.queue(answer),
                Ok(Reply::Now(answer)) => self.pipeline.push(answer),
                Ok(Reply::Nothing) => {}
                Ok(Reply::Upgrade(upgrade)) => {
                    let Upgrade { answer, protocol } = *upgrade;
                    self.queue(answer);
                    self.closing = Some(CloseCause::Upgraded(Box::new(protocol)));
                }
                Ok(Reply::Later(parked)) => {
                    if !is_of_records {
                        self.blocked_in.get_or_insert_with(|| link.epoch());
                    }
                    let is_first = self.pipeline.is_empty();
                    self.pipeline.park(parked);
                    // Behind another parked request it is polled once that one is answered.
                    if is_first {
                        self.collect_answers(context);
                    }
                }
                Err(ended) => self.closing = Some(ended),
            }
        }
        false
    }

    /// Moves ready replies to the send queue, in order.
    fn collect_answers(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(answer)) = self.pipeline.poll_next(context) {
            self.watch.handled_request();
            self.queue(answer);
        }
    }

    /// Puts a reply into the send queue, and notes if the connection has to end after it.
    fn queue(&mut self, answer: Answer) {
        if let Some(closing) = answer.closing {
            self.closing = Some(match closing {
                Closing::Broken => CloseCause::Malformed("the answer could not be encoded".into()),
                Closing::Denied => CloseCause::LoggedOut,
                Closing::Isolated => CloseCause::Isolated,
            });
        }
        for piece in answer.pieces {
            self.output.push(piece);
        }
    }

    fn may_dispatch(&self) -> bool {
        self.closing.is_none()
            && self.answers_cost() < OUTPUT_BYTES_MAX
            && self.pipeline.admits(self.input.next_api_key())
    }

    /// The memory of all unsent replies, in bytes.
    fn answers_cost(&self) -> usize {
        self.pipeline.cost() + self.output.cost()
    }

    /// Prepares the task to sleep: ends the connection if its login has ended, and brings the timer forward if needed.
    /// The caller has registered with everything else that can wake the task.
    fn sleep(&mut self, context: &mut Context<'_>, is_reading: bool) -> Poll<CloseCause> {
        // A client that changes its own credentials still gets the reply.
        let awaits_own_change = self.session.is_changing_users && !self.pipeline.is_empty();
        if !awaits_own_change && self.session.is_logged_out(context) {
            return Poll::Ready(CloseCause::LoggedOut);
        }

        let clock = &self.shared.broker.env().clock;
        let waits = WaitsFor {
            frame: is_reading && self.input.is_partial(),
            reader: !self.output.is_empty() && !self.output.waits_for_disk(),
            holds_memory: self.answers_cost() > FREE_OUTPUT_BYTES,
        };

        let awaited = if waits.frame { Awaited::Input } else { Awaited::Nothing };
        if self.input.poll_peer(context, &self.stream, awaited).is_err() {
            return Poll::Ready(CloseCause::Stalled);
        }

        if let Some(soon) = self.watch.sleep(|| clock.monotonic(), waits).map(Deadline::after)
            && let Some(timer) = &mut self.timer
            && timer.deadline() > soon
        {
            timer.set(soon);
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

    /// Checks whether the connection is idle or stalled. Returns the time until the next check, or why the connection ends.
    fn check_timeouts(&mut self) -> Result<Duration, CloseCause> {
        let budget = self.shared.broker.budget();
        let config = self.shared.broker.config();
        self.watch.check(&CheckInput {
            now: self.shared.broker.env().clock.monotonic(),
            idle_max: config.connections_max_idle_ms.map_or(Duration::MAX, Duration::from_millis),
            has_parked: !self.pipeline.is_empty(),
            reply_bytes: self.answers_cost(),
            crowded: budget.is_crowded(),
        })
    }
}

#[cfg(test)]
mod tests;
