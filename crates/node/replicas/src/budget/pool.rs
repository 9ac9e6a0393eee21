//! The bytes of the budget, and which part of them serves a request or a response.
//!
//! One lock guards them. It is never held while a waiter is woken.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use security::Caller;

use super::deliveries::Deliveries;
use super::users::{MemoryWaitStats, QueueRank, QuotaOwner, RequestQueues, SizeClass, UserTable};

/// How many users' wait queues are examined whenever bytes are returned. The others wait until they
/// have moved up.
const EXAMINED_QUEUES_MAX: usize = 16;

/// The small-request reserve is this fraction of the budget, and comes on top of it.
const SMALL_RESERVE_DIVISOR: i64 = 16;

/// A request of up to this part of the budget is small.
const SMALL_REQUEST_DIVISOR: i64 = 128;

/// A node's memory budget for requests and responses in flight; cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget(pub(super) Arc<BudgetState>);

#[derive(Debug)]
pub(super) struct BudgetState {
    total: i64,
    /// Bytes held by responses; readable without the lock.
    response_bytes: AtomicI64,
    pub(super) pool: Mutex<MemoryPool>,
    pub(super) users: Mutex<UserTable>,
    deliveries: Deliveries,
    dispatched_messages: Deliveries,
    /// The budget for requests of other nodes. `None` in that budget itself.
    inter_broker_budget: Option<Budget>,
}

/// The parts of the memory budget that one lock guards.
#[derive(Debug)]
pub(super) struct MemoryPool {
    /// Bytes of the general pool that any request may take; negative while responses exceed the
    /// budget.
    pub(super) general_free: i64,
    /// Bytes of the reserve, which finishes half-received requests, that are not borrowed.
    pub(super) reserve_free: i64,
    pub(super) reserve_size: i64,
    /// Bytes of the small-request reserve that are not borrowed.
    pub(super) small_reserve_free: i64,
    /// Whether a borrower overdraws the reserve.
    pub(super) is_overdrawn: bool,
    /// Whether a connection reads what its closed peer has left in the socket.
    pub(super) is_draining: bool,
    deliveries: Deliveries,
    last_sequence: u64,
    pub(super) request_queues: RequestQueues,
    /// Connections that wait for responses to be sent.
    blocked: BlockedConnections,
}

/// The connections that wait for responses to free memory: those without unsent responses, and
/// those with some.
#[derive(Debug, Default)]
struct BlockedConnections {
    without_responses: BTreeMap<u64, Waker>,
    with_responses: BTreeMap<u64, Waker>,
}

/// Whether a connection has responses that it has not sent yet.
#[derive(Clone, Copy)]
enum ResponseBacklog {
    Empty,
    Unsent,
}

/// Which part of the budget serves a request.
pub(super) enum MemorySource {
    General,
    Reserve,
    /// The reserve, although it has too little left.
    Overdraft,
    SmallReserve,
}

/// Charges one connection's unsent responses to the memory budget; dropping returns their bytes.
#[derive(Debug)]
pub struct ResponseAccount {
    budget: Budget,
    quota_owner: QuotaOwner,
    bytes: i64,
    /// Its sequence number among the blocked connections, while it waits.
    ticket: Option<u64>,
}

/// The waiters to wake after bytes were returned.
type ReadyWakers = [Option<Waker>; 3];

impl Budget {
    /// Creates a budget of `total` bytes for requests of up to `request_max` bytes each. Requests
    /// of other brokers get a separate budget of an eighth of that.
    #[must_use]
    pub fn new(total: usize, request_max: usize) -> Budget {
        let inter_broker_budget = Budget::build(total / 8, request_max, None);
        Budget::build(total, request_max, Some(inter_broker_budget))
    }

    /// Divides `total` bytes into a general pool and a reserve, which finishes half-received
    /// requests when the pool is used up. The reserve fits the largest request, but takes at most
    /// half of the budget.
    fn build(total: usize, request_max: usize, inter_broker_budget: Option<Budget>) -> Budget {
        let deliveries = Deliveries::new(total / 2);
        let dispatched_messages = Deliveries::new(total / 8);
        let total = saturating_i64(total);
        let reserve_size = saturating_i64(request_max).min(total / 2);
        let pool = MemoryPool {
            general_free: total - reserve_size,
            reserve_free: reserve_size,
            reserve_size,
            small_reserve_free: total / SMALL_RESERVE_DIVISOR,
            is_overdrawn: false,
            is_draining: false,
            deliveries: deliveries.clone(),
            last_sequence: 0,
            request_queues: RequestQueues::default(),
            blocked: BlockedConnections::default(),
        };

        let response_bytes = AtomicI64::new(0);
        let pool = Mutex::new(pool);
        let users = Mutex::default();
        Budget(Arc::new(BudgetState {
            total,
            response_bytes,
            pool,
            users,
            deliveries,
            dispatched_messages,
            inter_broker_budget,
        }))
    }

    /// The budget for the requests of other nodes. A client's message keeps its memory until the
    /// leader has stored it. If it needed the same budget there, two nodes could wait for each
    /// other.
    #[must_use]
    pub fn inter_broker(&self) -> &Budget {
        self.0.inter_broker_budget.as_ref().unwrap_or(self)
    }

    /// The user that a caller's memory is charged to. `protocol` is for the log and the metrics.
    #[must_use]
    pub fn quota_owner(&self, caller: &Caller, protocol: &'static str) -> QuotaOwner {
        caller.user().map_or_else(QuotaOwner::default, |principal| {
            self.0.users.lock().quota_owner(principal, protocol)
        })
    }

    /// Creates an empty account for a connection's responses, which is charged to no user.
    #[must_use]
    pub fn response_account(&self) -> ResponseAccount {
        self.response_account_for(QuotaOwner::default())
    }

    /// Creates an empty account for a connection's responses, which counts against the per-user
    /// limit of `quota_owner`.
    #[must_use]
    pub fn response_account_for(&self, quota_owner: QuotaOwner) -> ResponseAccount {
        ResponseAccount {
            budget: self.clone(),
            quota_owner,
            bytes: 0,
            ticket: None,
        }
    }

    /// The memory pool for messages that wait for the sockets of this node.
    #[must_use]
    pub fn deliveries(&self) -> &Deliveries {
        &self.0.deliveries
    }

    /// The memory pool for messages that queues have dispatched, until the consumer's node has
    /// them. If they shared the pool of [`Budget::deliveries`], two nodes could wait for each
    /// other.
    #[must_use]
    pub fn dispatch_pool(&self) -> &Deliveries {
        &self.0.dispatched_messages
    }

    /// A new memory pool for messages that wait for the connection to one other node, so that a
    /// node that hangs holds up no other.
    #[must_use]
    pub fn new_relay_pool(&self) -> Deliveries {
        Deliveries::new(usize::try_from(self.0.total / 16).unwrap_or(0))
    }

    /// Bytes of the budget that nobody holds; negative while responses exceed it.
    #[must_use]
    pub fn free_bytes(&self) -> i64 {
        let pool = self.0.pool.lock();
        let small_reserve_used = self.0.total / SMALL_RESERVE_DIVISOR - pool.small_reserve_free;
        pool.general_free + pool.reserve_free
            - small_reserve_used
            - saturating_i64(pool.deliveries.used_bytes())
    }

    /// The size of the whole budget in bytes.
    #[must_use]
    pub fn total(&self) -> i64 {
        self.0.total
    }

    pub(super) fn size_class(&self, request_bytes: i64) -> SizeClass {
        if request_bytes <= self.0.total / SMALL_REQUEST_DIVISOR {
            SizeClass::Small
        } else {
            SizeClass::Large
        }
    }

    /// Whether unsent responses hold more than half of the budget.
    #[must_use]
    pub fn has_response_pressure(&self) -> bool {
        !self.may_start_request(ResponseBacklog::Unsent)
    }

    /// Whether unsent responses leave enough memory for a connection to start a request. They may
    /// hold half of the budget if that connection has some itself, and otherwise all of it.
    fn may_start_request(&self, backlog: ResponseBacklog) -> bool {
        let limit = match backlog {
            ResponseBacklog::Unsent => self.0.total / 2,
            ResponseBacklog::Empty => self.0.total,
        };
        self.0.response_bytes.load(Ordering::Relaxed) <= limit
    }

    /// Whether requests are waiting for memory.
    #[must_use]
    pub fn has_waiting_requests(&self) -> bool {
        !self.0.pool.lock().request_queues.is_empty()
    }

    /// How many requests wait for memory, and for how long.
    #[must_use]
    pub fn wait_stats(&self) -> MemoryWaitStats {
        self.0.pool.lock().request_queues.wait_stats()
    }

    /// The most that [`super::RequestReservation::try_reserve_long_lived`] grants, on an idle node.
    #[must_use]
    pub fn long_lived_bytes_max(&self) -> usize {
        let general_pool_size = self.0.total - self.0.pool.lock().reserve_size;
        usize::try_from(general_pool_size / 2).unwrap_or(0)
    }

    /// Runs `update` with the locked memory pool and the counter of response bytes. Then releases
    /// the lock, and wakes the waiters that can now proceed.
    pub(super) fn update_pool<T>(
        &self,
        update: impl FnOnce(&mut MemoryPool, &AtomicI64) -> T,
    ) -> T {
        let (result, wakers) = {
            let mut pool = self.0.pool.lock();
            let result = update(&mut pool, &self.0.response_bytes);
            (result, pool.ready_wakers(self))
        };
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
        result
    }
}

impl MemoryPool {
    /// The wakers of the waiters that can proceed: the first queued request for which there is
    /// memory, and the first blocked connection with and without unsent responses, if it may start
    /// a request.
    fn ready_wakers(&self, budget: &Budget) -> ReadyWakers {
        let request_waker = if self.request_queues.is_empty() {
            None
        } else {
            self.first_ready_request()
        };
        let first_if_unblocked = |queue: &BTreeMap<u64, Waker>, backlog: ResponseBacklog| {
            let first = queue.values().next()?;
            budget.may_start_request(backlog).then(|| first.clone())
        };
        let BlockedConnections {
            without_responses,
            with_responses,
        } = &self.blocked;
        [
            request_waker,
            first_if_unblocked(without_responses, ResponseBacklog::Empty),
            first_if_unblocked(with_responses, ResponseBacklog::Unsent),
        ]
    }

    /// The waker of the first request at the head of a user's queue for which there is memory.
    #[cold]
    fn first_ready_request(&self) -> Option<Waker> {
        self.request_queues
            .heads()
            .take(EXAMINED_QUEUES_MAX)
            .find_map(|(rank, request)| {
                let source = self.choose_source(
                    &request.quota_owner,
                    request.remaining_bytes,
                    request.remaining_bytes,
                    rank,
                );
                let fits_small_reserve = request.size == SizeClass::Small
                    && self.small_reserve_free >= request.remaining_bytes;
                (source.is_some() || fits_small_reserve).then(|| request.waker.clone())
            })
    }

    /// The bytes of the general pool that requests may take, which is what messages for consumers
    /// leave of it.
    pub(super) fn available_bytes(&self) -> i64 {
        self.general_free - saturating_i64(self.deliveries.used_bytes())
    }

    /// Chooses the part of the budget that provides memory for a request; `None` if the request has
    /// to wait.
    ///
    /// The general pool provides the `extra_bytes` that are needed now, within the user's limit.
    /// Otherwise the reserve lends all `remaining_bytes` of the request, if its `rank` in the wait
    /// queues allows that. A request larger than the reserve may borrow when nobody else does. One
    /// priority request at a time may overdraw the reserve, so that some request can always finish.
    pub(super) fn choose_source(
        &self,
        quota_owner: &QuotaOwner,
        extra_bytes: i64,
        remaining_bytes: i64,
        rank: QueueRank,
    ) -> Option<MemorySource> {
        let free_bytes = self.available_bytes();
        if free_bytes >= extra_bytes && quota_owner.allows_request_bytes(extra_bytes, free_bytes) {
            return Some(MemorySource::General);
        }

        let fits_reserve = self.reserve_free >= remaining_bytes;
        match rank {
            QueueRank::Front if fits_reserve || self.reserve_free == self.reserve_size => {
                Some(MemorySource::Reserve)
            }
            QueueRank::Priority if fits_reserve => Some(MemorySource::Reserve),
            QueueRank::Priority if !self.is_overdrawn => Some(MemorySource::Overdraft),
            QueueRank::Behind | QueueRank::Front | QueueRank::Priority => None,
        }
    }

    pub(super) fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }
}

impl ResponseAccount {
    /// Sets the size of the connection's unsent responses, even beyond the budget: they are in
    /// memory already.
    pub fn set_bytes(&mut self, bytes: usize) {
        let added_bytes = saturating_i64(bytes) - self.bytes;
        if added_bytes == 0 {
            return;
        }
        self.bytes += added_bytes;
        self.budget.update_pool(|pool, response_bytes| {
            pool.general_free -= added_bytes;
            response_bytes.fetch_add(added_bytes, Ordering::Relaxed);
            self.quota_owner.add_response_bytes(added_bytes);
        });
    }

    /// Waits until unsent responses leave enough of the memory budget for this connection to start
    /// a request. `bytes` is the size of its own unsent responses. Each connection that passes
    /// wakes the next, so they proceed one by one while there is memory.
    pub fn poll_start_request(&mut self, context: &mut Context<'_>, bytes: usize) -> Poll<()> {
        if self.ticket.is_none() && !self.budget.has_response_pressure() {
            return Poll::Ready(());
        }

        self.set_bytes(bytes);
        let ResponseAccount {
            budget,
            quota_owner,
            bytes,
            ticket,
        } = self;
        let free_bytes = budget.total() - budget.0.response_bytes.load(Ordering::Relaxed);
        let is_at_user_limit = budget.has_response_pressure()
            && free_bytes >= 0
            && !quota_owner.is_within_response_limit(free_bytes);
        if is_at_user_limit && ticket.is_none() {
            quota_owner.record_user_limit_hit();
        }

        budget.update_pool(|pool, _| {
            // A connection that has waited keeps its sequence number, also if it changes queues.
            let sequence = match ticket.take() {
                Some(sequence) => {
                    pool.blocked.remove(sequence);
                    sequence
                }
                None => pool.next_sequence(),
            };

            // A user above its limit waits as if the responses of its other connections were this
            // one's.
            let backlog = if *bytes > 0 || is_at_user_limit {
                ResponseBacklog::Unsent
            } else {
                ResponseBacklog::Empty
            };
            let queue = match backlog {
                ResponseBacklog::Unsent => &mut pool.blocked.with_responses,
                ResponseBacklog::Empty => &mut pool.blocked.without_responses,
            };
            let is_first = queue.keys().next().is_none_or(|first| *first > sequence);
            if is_first && budget.may_start_request(backlog) {
                return Poll::Ready(());
            }

            queue.insert(sequence, context.waker().clone());
            *ticket = Some(sequence);
            Poll::Pending
        })
    }
}

impl BlockedConnections {
    fn remove(&mut self, ticket: u64) {
        self.without_responses.remove(&ticket);
        self.with_responses.remove(&ticket);
    }
}

impl Drop for ResponseAccount {
    fn drop(&mut self) {
        self.set_bytes(0);
        if let Some(ticket) = self.ticket {
            self.budget
                .update_pool(|pool, _| pool.blocked.remove(ticket));
        }
    }
}

pub(super) fn saturating_i64(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
