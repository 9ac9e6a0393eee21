//! The bytes of the budget, and which part of them serves a request or a reply.
//!
//! One lock guards them. It is never held while a waiter is woken.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use security::Caller;

use super::deliveries::Deliveries;
use super::users::{Lines, Payer, Pressure, Turn, Users};

/// How many users' wait queues are examined whenever bytes are returned. The others wait until they have moved up.
const LINES_AHEAD_MAX: usize = 16;

/// The margin is this part of the budget, and comes on top of it.
const MARGIN_DIVISOR: i64 = 16;

/// A request of up to this part of the budget is small.
const SMALL_DIVISOR: i64 = 128;

/// The shared budget; cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(pub(super) Arc<Shared>);

#[derive(Debug)]
pub(super) struct Shared {
    total: i64,
    /// Bytes held by replies; readable without the lock.
    replies: AtomicI64,
    pub(super) pool: Mutex<Pool>,
    pub(super) users: Mutex<Users>,
    deliveries: Deliveries,
    outboxes: Deliveries,
    /// The budget for requests of other nodes. `None` in that budget itself.
    for_nodes: Option<Budget>,
}

#[derive(Debug)]
pub(super) struct Pool {
    /// Bytes that any request may take; negative while replies exceed the budget.
    pub(super) open: i64,
    /// Bytes of the reserve that are not borrowed.
    pub(super) spare: i64,
    pub(super) reserve: i64,
    /// Bytes of the margin that are not borrowed.
    pub(super) margin: i64,
    /// Whether a borrower overdraws the reserve.
    pub(super) is_overdrawn: bool,
    /// Whether a connection reads what its departed peer has left in the socket.
    pub(super) is_draining: bool,
    deliveries: Deliveries,
    tickets: u64,
    pub(super) lines: Lines,
    /// Connections waiting for replies to leave.
    blocked: BlockedConnections,
}

/// The connections that wait for replies to free memory: those without unsent replies, and those with some.
#[derive(Debug, Default)]
struct BlockedConnections {
    without_replies: BTreeMap<u64, Waker>,
    with_replies: BTreeMap<u64, Waker>,
}

/// Which part of the budget serves a request.
pub(super) enum Source {
    Open,
    Reserve,
    /// The reserve, although it has too little left.
    Overdraft,
    Margin,
}

/// Bytes held by one connection's replies; dropping returns them.
#[derive(Debug)]
pub struct Tally {
    budget: Budget,
    payer: Payer,
    bytes: i64,
    ticket: Option<u64>,
}

/// The waiters to wake after bytes were returned.
type Woken = [Option<Waker>; 3];

impl Budget {
    /// Creates a budget of `total` bytes for requests of up to `request_max` bytes each. The reserve fits
    /// the largest request, but takes at most half of the budget.
    #[must_use]
    pub fn new(total: usize, request_max: usize) -> Budget {
        let for_nodes = Budget::build(total / 8, request_max, None);
        Budget::build(total, request_max, Some(for_nodes))
    }

    fn build(total: usize, request_max: usize, for_nodes: Option<Budget>) -> Budget {
        let [deliveries, outboxes] = [2, 8].map(|part| Deliveries::new(total / part));
        let total = signed(total);
        let reserve = signed(request_max).min(total / 2);
        let pool = Pool {
            open: total - reserve,
            spare: reserve,
            reserve,
            margin: total / MARGIN_DIVISOR,
            is_overdrawn: false,
            is_draining: false,
            deliveries: deliveries.clone(),
            tickets: 0,
            lines: Lines::default(),
            blocked: BlockedConnections::default(),
        };

        let replies = AtomicI64::new(0);
        let pool = Mutex::new(pool);
        let users = Mutex::default();
        Budget(Arc::new(Shared { total, replies, pool, users, deliveries, outboxes, for_nodes }))
    }

    /// The budget for the requests of other nodes. A client's message keeps its memory until the
    /// leader has stored it. If it needed the same budget there, two nodes could wait for each other.
    #[must_use]
    pub fn for_nodes(&self) -> &Budget {
        self.0.for_nodes.as_ref().unwrap_or(self)
    }

    /// The account that a caller's memory is charged to. `protocol` is for the log and the metrics.
    #[must_use]
    pub fn payer(&self, caller: &Caller, protocol: &'static str) -> Payer {
        caller.user().map_or_else(Payer::default, |it| self.0.users.lock().payer(it, protocol))
    }

    /// A tally that counts no bytes yet, and counts for no user.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.tally_for(Payer::default())
    }

    /// A tally that counts no bytes yet, and counts against the limit of `payer`.
    #[must_use]
    pub fn tally_for(&self, payer: Payer) -> Tally {
        Tally { budget: self.clone(), payer, bytes: 0, ticket: None }
    }

    /// The memory pool for messages that wait for the sockets of this node.
    #[must_use]
    pub fn deliveries(&self) -> &Deliveries {
        &self.0.deliveries
    }

    /// The memory pool for messages that queues have dispatched, until the consumer's node has them. If they shared the pool of
    /// [`Budget::deliveries`], two nodes could wait for each other.
    #[must_use]
    pub fn outboxes(&self) -> &Deliveries {
        &self.0.outboxes
    }

    /// A new memory pool for messages that wait for the connection to one other node, so that a node that hangs holds up no other.
    #[must_use]
    pub fn new_relay(&self) -> Deliveries {
        Deliveries::new(usize::try_from(self.0.total / 16).unwrap_or(0))
    }

    /// Bytes that nobody holds; negative while replies exceed the budget.
    #[must_use]
    pub fn left(&self) -> i64 {
        let pool = self.0.pool.lock();
        let of_margin = self.0.total / MARGIN_DIVISOR - pool.margin;
        pool.open + pool.spare - of_margin - signed(pool.deliveries.used())
    }

    /// The whole budget.
    #[must_use]
    pub fn total(&self) -> i64 {
        self.0.total
    }

    pub(super) fn is_small(&self, request_bytes: i64) -> bool {
        request_bytes <= self.0.total / SMALL_DIVISOR
    }

    /// Whether replies hold more than half of the budget.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        !self.has_room_for_replies(true)
    }

    /// Whether a connection may start a request. `has_replies` says whether it has unsent replies.
    fn has_room_for_replies(&self, has_replies: bool) -> bool {
        let most = if has_replies { self.0.total / 2 } else { self.0.total };
        self.0.replies.load(Ordering::Relaxed) <= most
    }

    /// Whether requests are waiting for memory.
    #[must_use]
    pub fn has_line(&self) -> bool {
        !self.0.pool.lock().lines.is_empty()
    }

    /// How many requests wait for memory, and for how long.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        self.0.pool.lock().lines.pressure()
    }

    /// The most that `Grant::try_keep` gives, on an idle node.
    #[must_use]
    pub fn keepable(&self) -> usize {
        let open = self.0.total - self.0.pool.lock().reserve;
        usize::try_from(open / 2).unwrap_or(0)
    }

    /// Changes the pool, then wakes the waiters that can now proceed.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Pool, &AtomicI64) -> T) -> T {
        let (result, woken) = {
            let mut pool = self.0.pool.lock();
            let result = change(&mut pool, &self.0.replies);
            (result, pool.next(self))
        };
        for waker in woken.into_iter().flatten() {
            waker.wake();
        }
        result
    }
}

impl Pool {
    /// The waiters that can proceed: the first queued request for which there is memory, and the first connection of each blocked group
    /// whose limit on replies allows it to start a request.
    fn next(&self, budget: &Budget) -> Woken {
        let served = if self.lines.is_empty() { None } else { self.first_served() };
        let first_of = |gate: &BTreeMap<u64, Waker>, has_replies: bool| {
            let first = gate.values().next()?;
            budget.has_room_for_replies(has_replies).then(|| first.clone())
        };
        let BlockedConnections { without_replies, with_replies } = &self.blocked;
        [served, first_of(without_replies, false), first_of(with_replies, true)]
    }

    /// The waker of the first request at the head of a user's queue for which there is memory.
    #[cold]
    fn first_served(&self) -> Option<Waker> {
        self.lines.heads().take(LINES_AHEAD_MAX).find_map(|(turn, request)| {
            let source = self.source(&request.payer, request.whole, request.whole, turn);
            let fits_margin = request.is_small && self.margin >= request.whole;
            (source.is_some() || fits_margin).then(|| request.waker.clone())
        })
    }

    /// The bytes of the open part that requests may take, which is what deliveries leave of it.
    pub(super) fn free(&self) -> i64 {
        self.open - signed(self.deliveries.used())
    }

    /// Which part of the budget would provide `more` bytes; `None` if the request has to wait. The
    /// reserve lends the `whole` rest of a request or nothing. A request larger than the reserve may
    /// borrow when nobody else does.
    pub(super) fn source(
        &self,
        payer: &Payer,
        more: i64,
        whole: i64,
        turn: Turn,
    ) -> Option<Source> {
        let free = self.free();
        if free >= more && payer.may_take(more, free) {
            return Some(Source::Open);
        }

        let fits = self.spare >= whole;
        match turn {
            Turn::Now if fits || self.spare == self.reserve => Some(Source::Reserve),
            Turn::Ahead if fits => Some(Source::Reserve),
            Turn::Ahead if !self.is_overdrawn => Some(Source::Overdraft),
            Turn::Later | Turn::Now | Turn::Ahead => None,
        }
    }

    pub(super) fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }
}

impl Tally {
    /// Sets the count to `bytes`, even beyond the budget: the replies are in memory already.
    pub fn count(&mut self, bytes: usize) {
        let more = signed(bytes) - self.bytes;
        if more == 0 {
            return;
        }
        self.bytes += more;
        self.budget.change(|pool, replies| {
            pool.open -= more;
            replies.fetch_add(more, Ordering::Relaxed);
            self.payer.add_replies(more);
        });
    }

    /// Waits until the connection may start a request. `bytes` is the size of its unsent replies. Each
    /// connection that passes wakes the next, so they proceed one by one while there is room.
    pub fn poll_pass(&mut self, context: &mut Context<'_>, bytes: usize) -> Poll<()> {
        if self.ticket.is_none() && !self.budget.is_crowded() {
            return Poll::Ready(());
        }

        self.count(bytes);
        let Tally { budget, payer, bytes, ticket } = self;
        let free = budget.total() - budget.0.replies.load(Ordering::Relaxed);
        let is_at_user_limit = budget.is_crowded() && free >= 0 && !payer.may_reply(free);
        if is_at_user_limit && ticket.is_none() {
            payer.note_share();
        }

        budget.change(|pool, _| {
            let number = match ticket.take() {
                Some(number) => {
                    pool.blocked.leave(number);
                    number
                }
                None => pool.ticket(),
            };

            let has_replies = *bytes > 0 || is_at_user_limit;
            let gate = if has_replies {
                &mut pool.blocked.with_replies
            } else {
                &mut pool.blocked.without_replies
            };
            let is_first = gate.keys().next().is_none_or(|first| *first > number);
            if is_first && budget.has_room_for_replies(has_replies) {
                return Poll::Ready(());
            }

            gate.insert(number, context.waker().clone());
            *ticket = Some(number);
            Poll::Pending
        })
    }
}

impl BlockedConnections {
    fn leave(&mut self, ticket: u64) {
        self.without_replies.remove(&ticket);
        self.with_replies.remove(&ticket);
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.count(0);
        if let Some(ticket) = self.ticket {
            self.budget.change(|pool, _| pool.blocked.leave(ticket));
        }
    }
}

pub(super) fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
