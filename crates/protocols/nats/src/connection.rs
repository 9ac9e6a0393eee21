//! A connection after authentication: reads within the memory budget, sends its messages, pings it,
//! and disconnects it if it is too slow.

pub(crate) mod handshake;
mod info;
mod send_queue;
mod session;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use broker::security::LogoutWatcher;
use env::clock::{Deadline, Timer};
use env::net::Stream;
use listeners::{
    DecodedMemory, InputBuffer, OutputBuffer, ReadState, SlowConsumerMonitor, UnsentBytes,
    has_lasted, linger,
};

use self::info::{Admission, ListenerInfo};
use self::send_queue::put_error;
use self::session::{CloseReason, ReadStep, Session};
use crate::limits::{
    CROWDED_PENDING_BYTES_MAX, MESSAGE_TIME, PINGS_MAX, READS_MAX, STALL_TIME, UNCOUNTED_BYTES,
};
use crate::metrics::{DELIVERED, SLOW_CONSUMERS};

/// Operations are carried out straight from the input buffer, so they need no further memory.
const NO_DECODED_MEMORY: DecodedMemory = DecodedMemory {
    requests: 0,
    partial: 0,
};

/// The state of one connection's task.
pub(crate) struct ClientConnection {
    stream: Stream,
    input: InputBuffer,
    session: Session,
    listener_info: Arc<ListenerInfo>,
    /// The bytes that the task has taken from the send queue and not sent yet.
    write_buffer: OutputBuffer,
    /// How many bytes the task has ever taken from the send queue.
    total_dequeued_bytes: u64,
    slow_consumer_monitor: SlowConsumerMonitor,
    revocation: LogoutWatcher,
    ping_timer: Timer,
    /// The pings since the client last sent something.
    unanswered_pings: u8,
    /// Runs while a large message is incomplete.
    message_timer: Option<Timer>,
    /// Runs while the socket takes nothing.
    stall_timer: Option<Timer>,
    /// Runs while the client is above its quota.
    throttle: Option<broker::security::ClientThrottle>,
}

/// The state of the send queue after the task has polled it.
struct SendQueueStatus {
    /// The messages that it has just taken for sending.
    dequeued_messages: u64,
    /// The bytes that it has just taken for sending.
    dequeued_bytes: usize,
    /// The bytes that stay in the send queue.
    queued_bytes: usize,
    /// The part of `queued_bytes` that the memory budget does not count.
    uncounted_queued_bytes: usize,
    has_overflowed: bool,
    must_close: bool,
}

/// Whether the task takes the bytes of its send queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueAccess {
    Dequeue,
    Peek,
}

impl ClientConnection {
    /// Sets up an authenticated NATS connection. From now on, its input buffer counts against its
    /// user's memory quota.
    pub(crate) fn new(
        stream: Stream,
        mut input: InputBuffer,
        session: Session,
        listener_info: Arc<ListenerInfo>,
    ) -> ClientConnection {
        let gateway = &listener_info.gateway;
        let agent = session.client.agent();
        let ping_timer = Timer::at(Deadline::after(gateway.config().nats.ping_interval));
        input.charge_to(gateway.budget().quota_owner(agent.caller(), "nats"));
        let revocation = agent.watch_logout();

        ClientConnection {
            stream,
            input,
            session,
            listener_info,
            write_buffer: OutputBuffer::default(),
            total_dequeued_bytes: 0,
            slow_consumer_monitor: SlowConsumerMonitor::default(),
            revocation,
            ping_timer,
            unanswered_pings: 0,
            message_timer: None,
            stall_timer: None,
            throttle: None,
        }
    }

    /// Serves the connection until it ends.
    pub(crate) async fn run(mut self) {
        let reason = poll_fn(|context| match self.poll(context) {
            Ok(()) => Poll::Pending,
            Err(reason) => Poll::Ready(reason),
        })
        .await;
        Box::pin(self.close(reason)).await;
    }

    /// Ends the connection's subscriptions, and sends its remaining bytes and any final `-ERR`. A
    /// slow consumer gets neither.
    async fn close(self, reason: CloseReason) {
        let ClientConnection {
            mut stream,
            session: Session {
                client, send_queue, ..
            },
            mut write_buffer,
            ..
        } = self;
        let user = client.agent().caller().clone();
        drop(client);

        let mut queued_output = std::mem::take(&mut send_queue.state.lock().output);
        match reason {
            CloseReason::Closed => {}
            CloseReason::Error(text) => put_error(&mut queued_output, text),
            CloseReason::SlowConsumer => {
                SLOW_CONSUMERS.fetch_add(1, Relaxed);
                tracing::info!(user = user.name(), address = %user.address(), "a slow NATS subscriber was cut off");
                return;
            }
        }

        // A connection that is closing gets only a part of the usual time for a stalled socket.
        // No NATS frame waits for a session to be saved, so the number of the last save is 0.
        let sent = env::clock::timeout(
            STALL_TIME / 5,
            poll_fn(|context| write_buffer.poll_send(context, &mut stream, 0)),
        );
        // Sends the rest, and closes the socket gently, so that the client can still read it.
        if let Some(Ok(())) = sent.await {
            linger(stream, queued_output).await;
        }
    }

    /// Reads operations, runs the timers and writes messages, as far as that is possible now. An
    /// error is the reason to close the connection.
    fn poll(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        if self.revocation.poll(context).is_ready() {
            // A client whose credentials were revoked must not get the messages that are still
            // queued.
            self.session
                .send_queue
                .write(|output| *output = OutputBuffer::default());
            return Err(CloseReason::Error("User Authentication Expired"));
        }
        self.read_operations(context)?;

        let reading = match self.session.pause {
            Some(_) => ReadState::PausedByNode,
            None => ReadState::Active,
        };
        // Returns unneeded input memory, and fails if the client stalls while it holds some.
        if self
            .input
            .release_and_check_stall(context, "nats", &self.stream, NO_DECODED_MEMORY, reading)
            .is_err()
        {
            return Err(CloseReason::Error("Stale Connection"));
        }

        self.poll_timers(context)?;
        self.write_messages(context)
    }

    /// Reads and executes the client's NATS operations, until the socket is empty or an operation
    /// has to finish before the next may begin (a pause).
    ///
    /// After `READS_MAX` reads it wakes itself and returns, so that other tasks get to run.
    fn read_operations(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        for _ in 0..READS_MAX {
            if self.session.poll_paused(context) {
                // The broker is not reading, so the client's silence must not count against it.
                self.reset_timeouts();
                return Ok(());
            }

            let (used_bytes, next) = self.session.execute_operations(self.input.bytes());
            if used_bytes > 0 {
                self.input.take(used_bytes);
                self.reset_timeouts();
            }
            self.session.end_batch();

            // The other step is `Yield`: the client has published so much that its subscribers
            // should run first.
            let ReadStep::Operation { len_max } = next? else {
                break;
            };
            // The next iteration polls the new pause.
            if self.session.pause.is_some() {
                continue;
            }

            let budget = self.listener_info.gateway.budget();
            if self
                .input
                .poll_reserve_memory(context, budget, NO_DECODED_MEMORY, len_max)
                .is_pending()
            {
                return Ok(());
            }
            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(CloseReason::Closed),
                Poll::Pending => return Ok(()),
            }
        }

        context.waker().wake_by_ref();
        Ok(())
    }

    /// Forgets the unanswered pings, and how long the current message has taken to arrive.
    fn reset_timeouts(&mut self) {
        self.unanswered_pings = 0;
        self.message_timer = None;
    }

    /// Pings the client. Fails if the client leaves too many pings unanswered, or sends a large
    /// message too slowly.
    fn poll_timers(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        let is_reading_paused = self.session.pause.is_some() || self.input.waits_for_memory();
        while self.ping_timer.poll(context).is_ready() {
            self.ping_timer.set(Deadline::after(
                self.listener_info.gateway.config().nats.ping_interval,
            ));

            // The client cannot be blamed while the broker does not read or write.
            if is_reading_paused || self.throttle.is_some() {
                self.unanswered_pings = 0;
            } else {
                self.unanswered_pings += 1;
            }
            if self.unanswered_pings > PINGS_MAX {
                return Err(CloseReason::Error("Stale Connection"));
            }
            self.session.write_line(b"PING\r\n");
        }

        // Only a large incomplete message takes memory from the node's budget, so only that has a
        // time limit.
        let is_arriving =
            !is_reading_paused && self.input.bytes().len() > listeners::UNCOUNTED_INPUT_BYTES;
        if has_lasted(&mut self.message_timer, is_arriving, MESSAGE_TIME, context) {
            return Err(CloseReason::Error("Stale Connection"));
        }
        Ok(())
    }

    /// Writes the connection's queued messages to the socket, within the client's quota. Fails if
    /// the client is a slow consumer, or the node has told the connection to close.
    fn write_messages(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        self.send_info_if_changed();

        // The write buffer goes first. Only when it is all sent can more be dequeued.
        let unsent_before = self.write_buffer.len();
        let mut is_sent =
            (unsent_before == 0 && self.stall_timer.is_none()) || self.flush_write_buffer(context);
        self.poll_throttle(context);
        let may_dequeue = is_sent && self.throttle.is_none();
        let access = if may_dequeue {
            QueueAccess::Dequeue
        } else {
            QueueAccess::Peek
        };
        let queue_status = self.poll_send_queue(context, access);

        if queue_status.dequeued_messages > 0 {
            DELIVERED.fetch_add(queue_status.dequeued_messages, Relaxed);
            self.throttle = self.session.client.charge_sent(queue_status.dequeued_bytes);
            self.poll_throttle(context);
        }

        if queue_status.dequeued_bytes > 0 {
            self.total_dequeued_bytes += queue_status.dequeued_bytes as u64;
            is_sent = self.flush_write_buffer(context);
            self.session.send_queue.state.lock().dequeued_bytes = self.write_buffer.len();
        }

        let has_progressed =
            queue_status.dequeued_bytes > 0 || self.write_buffer.len() < unsent_before;
        if has_progressed {
            self.stall_timer = None;
        }
        let is_stalled = has_lasted(&mut self.stall_timer, !is_sent, STALL_TIME, context);
        if queue_status.has_overflowed
            || is_stalled
            || self.holds_too_much_memory(context, &queue_status)
        {
            return Err(CloseReason::SlowConsumer);
        }
        if queue_status.must_close {
            Err(CloseReason::Closed)
        } else {
            Ok(())
        }
    }

    /// Ends the pause for the quota once its time is over.
    fn poll_throttle(&mut self, context: &mut Context<'_>) {
        self.throttle
            .take_if(|throttle| throttle.poll(context).is_ready());
    }

    /// Registers the task to be woken by the send queue, which publishers fill. With `Dequeue`, it
    /// also moves the queue's bytes to the write buffer.
    fn poll_send_queue(&mut self, context: &Context<'_>, access: QueueAccess) -> SendQueueStatus {
        let mut queued = self.session.send_queue.state.lock();
        let mut dequeued_messages = 0;
        let mut dequeued_bytes = 0;
        if access == QueueAccess::Dequeue && queued.output.len() > 0 {
            std::mem::swap(&mut self.write_buffer, &mut queued.output);
            dequeued_messages = std::mem::take(&mut queued.messages);
            dequeued_bytes = self.write_buffer.len();
        }

        queued.dequeued_bytes = self.write_buffer.len();
        queued.task.get_or_insert_with(|| context.waker().clone());
        SendQueueStatus {
            dequeued_messages,
            dequeued_bytes,
            queued_bytes: queued.output.len(),
            uncounted_queued_bytes: queued.output.unshared_len(),
            has_overflowed: queued.has_overflowed,
            must_close: queued.must_close,
        }
    }

    /// Flushes the write buffer to the socket. Returns whether all of it is sent, or discarded
    /// after an error.
    fn flush_write_buffer(&mut self, context: &mut Context<'_>) -> bool {
        // No NATS frame waits for a session to be saved, so the number of the last save is 0.
        let sent = self.write_buffer.poll_send(context, &mut self.stream, 0);
        // The connection stays open, because what the peer has sent before may still be readable.
        // The read reports the end.
        if let Poll::Ready(Err(_)) = sent {
            self.write_buffer = OutputBuffer::default();
        }
        sent.is_ready()
    }

    /// Whether the connection has to be closed as a slow consumer, because its unsent bytes hold
    /// memory that the node needs for others.
    ///
    /// That is so if the monitor for slow consumers says so, if the client is far behind while the
    /// memory for deliveries is full, or if its socket stalls while that memory is over its limit.
    fn holds_too_much_memory(
        &mut self,
        context: &mut Context<'_>,
        queue_status: &SendQueueStatus,
    ) -> bool {
        let budget = self.listener_info.gateway.budget();
        let unsent_bytes = queue_status.queued_bytes + self.write_buffer.len();
        let sent = self.total_dequeued_bytes - self.write_buffer.len() as u64;
        let unsent = (unsent_bytes > UNCOUNTED_BYTES).then(|| UnsentBytes {
            unreserved: queue_status.uncounted_queued_bytes + self.write_buffer.unshared_len(),
            sent_total: sent,
        });
        // At least two messages of the largest size may wait.
        let queued_max = CROWDED_PENDING_BYTES_MAX.max(self.session.options.payload_max * 2);
        let is_far_behind = queue_status.queued_bytes > queued_max;

        self.slow_consumer_monitor.should_disconnect(context, (budget, "nats"), unsent)
            || (is_far_behind && budget.deliveries().is_full())
            // Publishers on other nodes are not slowed down by this node's budget, so they can
            // overrun it.
            || (unsent.is_some() && self.stall_timer.is_some() && budget.deliveries().is_overrun())
    }

    /// Queues a new `INFO` if the cluster's addresses have changed. The client must support that,
    /// and must have got its first `PONG`.
    fn send_info_if_changed(&self) {
        let Session {
            client,
            send_queue,
            options,
            has_ponged,
            ..
        } = &self.session;
        if !*has_ponged || !options.supports_async_info {
            return;
        }

        let has_changed = std::mem::take(&mut send_queue.state.lock().needs_info);
        if has_changed {
            let address = client.agent().caller().address();
            let info =
                self.listener_info
                    .info_line(address, options.payload_max, Admission::Admitted);
            self.session.write_line(&info);
        }
    }
}
