//! Drives the socket of a protocol whose frames go both ways at any time: reads within the budget, writes, and keeps heartbeats.
//!
//! Invariant: all users of an [`Outlet`] or a [`Mailbox`] are polled by the task of its [`Duplex`], before that writes.
//!
//! A *mark* is the position in the stream at which a message ends. Either the socket gets all bytes before a mark, or the
//! connection is *cut*: the socket gets nothing more, and the client cannot read that message.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use broker::budget::{Budget, UNCOUNTED_BYTES};
use env::clock::{Deadline, Timer, timeout};
use env::net::Stream;
use parking_lot::Mutex;

use crate::backlog::{Backlog, UnsentBytes};
use crate::input::{Decoded, Input, Reading};
use crate::output::{LINGER_TIME, Output, linger, until_peer_closes};

/// A connection reads no further while its requests take this much memory.
const QUEUED_BYTES_MAX: usize = 2 << 20;
/// A connection reads no further while this many bytes of answers are unsent.
const ANSWER_BYTES_MAX: usize = 512 << 10;
/// A connection takes no further delivery while this many bytes are unsent.
const DELIVERY_BYTES_MAX: usize = 128 << 10;
/// The most reads in a row, after which the task yields to other connections.
const READS_MAX: usize = 8;
/// A message that holds memory of the budget has to arrive within this time.
const MESSAGE_TIME: Duration = Duration::from_secs(120);
/// A connection that has not been read for so long counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);

/// A client that was cut, or whose messages count as delivered, has this long to read what its socket has.
const READING_TIME: Duration = Duration::from_secs(120);

/// What a [`Duplex`] needs of a protocol.
pub trait Protocol: Send {
    /// Why the protocol ends a connection.
    type End;

    /// Its name in the log and in metrics.
    const NAME: &'static str;

    /// A client that reads nothing for so long is gone.
    const UNREAD_TIME_MAX: Duration = Duration::MAX;

    /// Whether its clients stop reading while they work on a message.
    const HAS_BUSY_CLIENTS: bool = true;

    /// Fails once the client's login has ended. Called before any frame is taken.
    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), Self::End>;

    /// Takes one frame out of the input. Returns false if there is no whole one.
    fn take(&mut self, input: &mut Input) -> Result<bool, Self::End>;

    /// Returns the bytes that the protocol holds of incomplete messages, and at most how many more those and the next frame need.
    fn incomplete(&self, input: &Input) -> (usize, usize);

    /// Makes all progress that is possible without waiting.
    fn work(&mut self, context: &mut Context<'_>) -> Result<(), Self::End>;

    /// Tells the protocol that the connection has not been read for a while, or that it is read again.
    fn set_blocked(&mut self, _is_blocked: bool) {}
}

/// Where the parts of a connection write. Clones share it.
#[derive(Clone, Default)]
pub struct Outlet(Arc<Sink>);

#[derive(Default)]
struct Sink {
    state: Mutex<SendState>,
    queued: AtomicUsize,
    /// The memory that only further input can free, beside [`Protocol::incomplete`].
    partial: AtomicUsize,
    withheld: Arc<()>,
}

#[derive(Default)]
struct SendState {
    output: Output,
    waiting: Vec<Waker>,
    /// The tasks that wait until the socket has accepted more bytes.
    watching: Vec<Waker>,
    /// The last mark, and the token that came with the first mark.
    marked: Option<(u64, Arc<()>)>,
    is_closed: bool,
    /// Unsent frames were dropped, so nothing more may follow.
    is_cut: bool,
}

impl SendState {
    fn cut(&mut self) {
        self.output.clear();
        self.is_closed = true;
        self.is_cut = true;
        self.watching.drain(..).chain(self.waiting.drain(..)).for_each(Waker::wake);
    }
}

/// How much of a connection's output the socket has accepted.
#[derive(Clone, Copy, Debug)]
pub struct SendProgress {
    /// The socket has all bytes before this position.
    pub end: u64,
    /// Whether the connection is cut, so that the socket gets no more bytes.
    pub is_cut: bool,
}

/// Counts the memory of unfinished requests until it is dropped. The connection reads no further while there is too much.
pub struct Load(Outlet, usize);

/// Counts memory that only further input can free, until it is dropped: the frames of a message whose
/// size is unknown, or an open transaction. The connection reads on once the budget covers it.
pub struct PartialLoad(Outlet, usize);

impl Outlet {
    /// Runs `write` on the connection's output buffer, under its lock.
    pub fn write<T>(&self, write: impl FnOnce(&mut Output) -> T) -> T {
        write(&mut self.0.state.lock().output)
    }

    /// Whether a delivery should be written now. Otherwise the task is woken when it should.
    pub fn has_room(&self, context: &Context<'_>) -> bool {
        let mut state = self.0.state.lock();
        let has_room = !state.is_closed && state.output.len() < DELIVERY_BYTES_MAX;
        if !has_room && !state.waiting.iter().any(|it| it.will_wake(context.waker())) {
            state.waiting.push(context.waker().clone());
        }
        has_room
    }

    /// Waits until a delivery should be written. Returns false if the connection ends instead.
    pub async fn room(&self) -> bool {
        poll_fn(|context| match self.has_room(context) {
            false if !self.0.state.lock().is_closed => Poll::Pending,
            has_room => Poll::Ready(has_room),
        })
        .await
    }

    /// Sets a mark at the end of what is written, and returns its position. The connection keeps a clone of the first `token` until its
    /// socket is closed.
    #[must_use]
    pub fn mark(&self, token: &Arc<()>) -> u64 {
        let SendState { output, marked, .. } = &mut *self.0.state.lock();
        let end = output.sent + output.len() as u64;
        marked.get_or_insert_with(|| (end, token.clone())).0 = end;
        output.is_exact = true;
        end
    }

    /// How much of the output the socket has accepted.
    #[must_use]
    pub fn handed(&self) -> SendProgress {
        let state = self.0.state.lock();
        SendProgress { end: state.output.handed, is_cut: state.is_cut }
    }

    /// Wakes the task once the result of [`Outlet::handed`] changes.
    pub fn watch(&self, context: &Context<'_>) {
        let watching = &mut self.0.state.lock().watching;
        if !watching.iter().any(|it| it.will_wake(context.waker())) {
            watching.push(context.waker().clone());
        }
    }

    /// Begins to close the connection, which takes no further delivery. It is cut if the socket stalls before the last mark.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.waiting.drain(..).for_each(Waker::wake);
    }

    /// Drops all that the socket does not have, and all that is written later.
    pub fn cut(&self) {
        self.0.state.lock().cut();
    }

    /// Returns a guard to hold while a message waits for the protocol's flow control. That counts like a full socket.
    #[must_use]
    pub fn withhold(&self) -> Arc<()> {
        self.0.withheld.clone()
    }

    /// Counts `bytes` as memory of unfinished requests, until the result is dropped.
    #[must_use]
    pub fn load(&self, bytes: usize) -> Load {
        self.0.queued.fetch_add(bytes, Relaxed);
        Load(self.clone(), bytes)
    }

    /// Returns an empty count of memory that only further input can free.
    #[must_use]
    pub fn partial_load(&self) -> PartialLoad {
        PartialLoad(self.clone(), 0)
    }

    /// The sum of the connection's [`PartialLoad`]s.
    #[must_use]
    pub fn partial_bytes(&self) -> usize {
        self.0.partial.load(Relaxed)
    }
}

impl PartialLoad {
    /// Changes the number of bytes that are counted.
    pub fn set(&mut self, bytes: usize) {
        let PartialLoad(outlet, counted) = self;
        outlet.0.partial.fetch_add(bytes.wrapping_sub(*counted), Relaxed);
        *counted = bytes;
    }
}

impl Drop for PartialLoad {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Load {
    /// Changes the number of bytes that are counted.
    pub fn set(&mut self, bytes: usize) {
        self.0
            .0
            .queued
            .fetch_add(bytes.wrapping_sub(std::mem::replace(&mut self.1, bytes)), Relaxed);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Carries requests to a part of a connection, in order. Clones share it.
pub struct Mailbox<T>(Arc<Mutex<MailboxState<T>>>);

struct MailboxState<T> {
    requests: VecDeque<(T, Load)>,
    reader: Option<Waker>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Mailbox(Arc::new(Mutex::new(MailboxState { requests: VecDeque::new(), reader: None })))
    }
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Mailbox(self.0.clone())
    }
}

impl<T> Mailbox<T> {
    /// Adds a request that holds so many bytes.
    pub fn push(&self, request: T, outlet: &Outlet, bytes: usize) {
        let mut waiting = self.0.lock();
        waiting.requests.push_back((request, outlet.load(bytes + size_of::<(T, Load)>())));
        if let Some(reader) = waiting.reader.take() {
            reader.wake();
        }
    }

    /// The next request.
    pub fn poll(&self, context: &Context<'_>) -> Poll<T> {
        let mut waiting = self.0.lock();
        let Some((request, _)) = waiting.requests.pop_front() else {
            waiting.requests.shrink_to(4);
            waiting.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(request)
    }
}

/// A socket with its buffers.
pub struct Duplex {
    stream: Stream,
    /// What has arrived.
    pub input: Input,
    outlet: Outlet,
    beats: Option<Heartbeats>,
    backlog: Backlog,
    /// Runs while a large message is incomplete.
    arrival: Option<Timer>,
    /// Runs while the connection is not read.
    pause: Option<Timer>,
    /// Runs while the connection ends, and the socket takes nothing of a marked message.
    stall: Option<Timer>,
    is_blocked: bool,
}

struct Heartbeats {
    timer: Timer,
    period: Duration,
    frame: &'static [u8],
    /// For how long this side has sent nothing.
    sent: Silence,
    /// For how long the peer has sent nothing.
    heard: Silence,
}

/// The silence in one direction of a connection.
struct Silence {
    /// Zero means no limit.
    max: Duration,
    elapsed: Duration,
}

impl Duplex {
    /// Wraps a stream. `input` holds the bytes that were already read from it.
    #[must_use]
    pub fn new(stream: Stream, input: Input) -> Duplex {
        Duplex {
            stream,
            input,
            outlet: Outlet::default(),
            beats: None,
            backlog: Backlog::default(),
            arrival: None,
            pause: None,
            stall: None,
            is_blocked: false,
        }
    }

    /// Where to write.
    #[must_use]
    pub fn outlet(&self) -> &Outlet {
        &self.outlet
    }

    /// For a handshake: sends all that is written, and reads once.
    pub async fn fill(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            std::task::ready!(self.outlet.0.state.lock().output.poll_send(
                context,
                &mut self.stream,
                0
            ))?;
            self.input.poll_fill(context, &mut self.stream)
        })
        .await
    }

    /// Turns heartbeats on. Sends `frame` so that this side is never silent for longer than `sent`, and treats a peer that is silent for
    /// longer than `heard` as gone. Zero switches either off.
    pub fn beat(&mut self, frame: &'static [u8], sent: Duration, heard: Duration) {
        let period = [sent / 2, heard / 4].into_iter().filter(|it| !it.is_zero()).min();
        self.beats = period.map(|it| it.max(Duration::from_millis(50))).map(|period| Heartbeats {
            timer: Timer::at(Deadline::after(period)),
            period,
            frame,
            sent: Silence { max: sent, elapsed: Duration::ZERO },
            heard: Silence { max: heard, elapsed: Duration::ZERO },
        });
    }

    /// Serves the connection until the protocol ends it. `None` if the peer is gone.
    pub async fn run<P: Protocol>(&mut self, budget: &Budget, protocol: &mut P) -> Option<P::End> {
        let end = poll_fn(|context| {
            self.poll(context, budget, protocol).map_or_else(Poll::Ready, |()| Poll::Pending)
        })
        .await;
        self.outlet.close();
        self.backlog = Backlog::default();
        self.input.abandon(self.outlet.0.queued.load(Relaxed));
        end
    }

    /// Runs the last work of a connection, and sends what that writes.
    pub async fn finish<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let done = work.as_mut().poll(context);
            self.send(context);
            done
        })
        .await
    }

    /// Sends the last frames, and gives the peer some time to close the socket first. Some clients take an earlier end for a failure.
    pub async fn wait_for_peer(&mut self) {
        let closed = poll_fn(|context| {
            self.send(context);
            while std::task::ready!(Input::default().poll_fill(context, &mut self.stream)).is_ok() {
            }
            Poll::Ready(())
        });
        timeout(LINGER_TIME, closed).await;
    }

    /// Sends the last frames, and closes the socket.
    pub async fn close(self) {
        let Duplex { mut stream, input, outlet, .. } = self;
        drop(input);
        let (mut output, is_cut, is_marked) = {
            let state = &mut *outlet.0.state.lock();
            (std::mem::take(&mut state.output), state.is_cut, state.marked.is_some())
        };
        if !is_cut && !is_marked {
            return linger(stream, output).await;
        }
        if !is_cut {
            timeout(LINGER_TIME, poll_fn(|context| output.poll_send(context, &mut stream, 0)))
                .await;
        }

        // A clean shutdown of TLS or WebSocket would flush messages that have gone back to their queue.
        let stream = if is_marked && output.handed < output.sent {
            stream.into_socket()
        } else {
            Some(stream)
        };
        drop(output);

        // A closed socket would answer the client's next frame with a reset, which destroys the messages that it has not read.
        if let Some(mut stream) = stream {
            timeout(READING_TIME, until_peer_closes(&mut stream)).await;
        }
    }

    /// Whether the unfinished requests and the unsent answers are both below their limits.
    fn may_read(&self) -> bool {
        self.outlet.0.queued.load(Relaxed) < QUEUED_BYTES_MAX
            && self.outlet.write(|it| it.own_len()) < ANSWER_BYTES_MAX
    }

    /// The memory of all frames that were taken. `incomplete` is from [`Protocol::incomplete`].
    fn decoded(&self, incomplete: usize) -> Decoded {
        let requests = self.outlet.0.queued.load(Relaxed);
        Decoded { requests, partial: incomplete + self.outlet.partial_bytes() }
    }

    /// Makes one pass over the connection: reads frames, lets the protocol work, checks the timeouts, and sends the output.
    ///
    /// An error ends the connection. It holds the protocol's reason, or `None` if the peer is gone or too slow.
    fn poll<P: Protocol>(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &mut P,
    ) -> Result<(), Option<P::End>> {
        protocol.check_login(context)?;
        self.read(context, budget, protocol)?;
        let was_paused = !self.may_read();
        protocol.work(context)?;

        let may_read = self.outlet.0.queued.load(Relaxed) < QUEUED_BYTES_MAX;
        let (incomplete, _) = protocol.incomplete(&self.input);
        let is_paused = was_paused && !may_read || self.input.waits_for_memory();
        let is_blocked = is_due(&mut self.pause, is_paused, BLOCKED_AFTER, context);
        if std::mem::replace(&mut self.is_blocked, is_blocked) != is_blocked {
            protocol.set_blocked(is_blocked);
        }

        let is_arriving = !is_paused && incomplete + self.input.bytes().len() > UNCOUNTED_BYTES;
        if is_due(&mut self.arrival, is_arriving, MESSAGE_TIME, context)
            || self.is_silent(context, is_paused)
        {
            return Err(None);
        }

        let unsent = self.send(context);
        if self.backlog.must_close(context, budget, P::NAME, unsent, P::HAS_BUSY_CLIENTS)
            || self.backlog.silence() >= P::UNREAD_TIME_MAX
        {
            self.outlet.cut();
            return Err(None);
        }

        let reading = if self.may_read() {
            Reading::Active
        } else if self.outlet.write(|output| output.len()) > 0 {
            Reading::PausedByPeer
        } else {
            Reading::PausedByNode
        };
        let decoded = self.decoded(incomplete);
        if self.input.settle(context, P::NAME, &self.stream, decoded, reading).is_err() {
            return Err(None);
        }

        if was_paused && self.may_read() {
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    /// Passes whole frames to the protocol and reads more, until the socket is empty, memory is short or `READS_MAX` is reached.
    ///
    /// An error ends the connection. It holds the protocol's reason, or `None` if the peer is gone.
    fn read<P: Protocol>(
        &mut self,
        context: &mut Context<'_>,
        budget: &Budget,
        protocol: &mut P,
    ) -> Result<(), Option<P::End>> {
        for _ in 0..READS_MAX {
            if !self.may_read() {
                return Ok(());
            }

            let before = self.outlet.0.queued.load(Relaxed);
            while protocol.take(&mut self.input)? {}
            let queued = self.outlet.0.queued.load(Relaxed);
            let (incomplete, missing) = protocol.incomplete(&self.input);
            if queued > before {
                self.arrival = None;
                // Only the protocol's work shows whether these frames end the message of the loan.
                if self.input.borrows() {
                    break;
                }
            }

            let decoded = self.decoded(incomplete);
            if self.input.poll_room(context, budget, decoded, missing).is_pending() {
                return Ok(());
            }

            match self.input.poll_fill(context, &mut self.stream) {
                Poll::Ready(Ok(())) => {
                    if let Some(beats) = &mut self.beats {
                        beats.heard.elapsed = Duration::ZERO;
                    }
                }
                Poll::Ready(Err(_)) => return Err(None),
                Poll::Pending => return Ok(()),
            }
        }
        context.waker().wake_by_ref();
        Ok(())
    }

    /// Sends the heartbeats that are due. Returns whether the peer has been silent for too long.
    fn is_silent(&mut self, context: &mut Context<'_>, is_paused: bool) -> bool {
        let Some(Heartbeats { timer, period, frame, sent, heard }) = &mut self.beats else {
            return false;
        };

        while timer.poll(context).is_ready() {
            timer.set(Deadline::after(*period));
            sent.elapsed += *period;
            heard.elapsed = if is_paused { Duration::ZERO } else { heard.elapsed + *period };
            if !sent.max.is_zero() && sent.elapsed >= sent.max {
                self.outlet.write(|output| {
                    if output.len() == 0 {
                        output.tail().extend_from_slice(frame);
                    }
                });
            }
        }
        !heard.max.is_zero() && heard.elapsed > heard.max
    }

    /// Sends what is written, and returns what the backlog has to count. A failed write only cuts the output, because what the peer has sent before may still be readable.
    fn send(&mut self, context: &mut Context<'_>) -> Option<UnsentBytes> {
        let mut state = self.outlet.0.state.lock();
        if state.output.len() > 0
            && let Some(beats) = &mut self.beats
        {
            beats.sent.elapsed = Duration::ZERO;
        }

        let before = state.output.handed;
        if state.is_cut
            || matches!(state.output.poll_send(context, &mut self.stream, 0), Poll::Ready(Err(_)))
        {
            state.cut();
        }

        let Output { sent, handed, .. } = state.output;
        if handed != before {
            state.watching.drain(..).for_each(Waker::wake);
            self.stall = None;
        }

        let is_owed = state.is_closed && state.marked.as_ref().is_some_and(|it| handed < it.0);
        if is_due(&mut self.stall, is_owed && !state.is_cut, LINGER_TIME, context) {
            state.cut();
        }
        if !state.is_closed && state.output.len() < DELIVERY_BYTES_MAX / 2 {
            for waker in std::mem::take(&mut state.waiting) {
                waker.wake();
            }
        }

        state.output.unsent().or((Arc::strong_count(&self.outlet.0.withheld) > 1)
            .then_some(UnsentBytes { own: 0, sent }))
    }
}

/// Whether a condition has held for `time` without a break. `holds` is its current value, and `timer` runs while it holds.
pub fn is_due(
    timer: &mut Option<Timer>,
    holds: bool,
    time: Duration,
    context: &mut Context<'_>,
) -> bool {
    if !holds {
        *timer = None;
        return false;
    }
    timer.get_or_insert_with(|| Timer::at(Deadline::after(time))).poll(context).is_ready()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wait_for_room_ends_with_its_connection() {
        for end in [Outlet::close, Outlet::cut] {
            let outlet = Outlet::default();
            outlet.write(|it| it.tail().resize(DELIVERY_BYTES_MAX, 0));
            let waiter = outlet.clone();
            let waiting = tokio::spawn(async move { waiter.room().await });
            tokio::task::yield_now().await;
            end(&outlet);
            assert_eq!(
                timeout(Duration::from_secs(10), waiting).await.map(Result::unwrap),
                Some(false)
            );
        }
    }
}
