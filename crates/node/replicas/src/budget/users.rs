//! What each user holds of the budget, and the order in which waiting requests are served.
//!
//! Each user has two wait queues: one for small requests, and one for the others. All
//! unauthenticated clients count as one user. The queues are served round-robin, so the first
//! request of a queue waits for at most one request of each other queue. One more queue,
//! [`QueueId::PRIORITY`], is served before all of these.
//!
//! Invariants: no queue is empty. The counters of a user change only under the lock of the budget.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use env::clock::Deadline;

/// Statistics of the requests that wait for memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryWaitStats {
    /// The connections that wait.
    pub waiters: usize,
    /// For how long the oldest of them has waited.
    pub longest_wait: Duration,
    /// For how long the request at the front has not been served.
    pub time_without_progress: Duration,
}

/// The rank of a request that is first in its queue, which decides what it may take beside the
/// general pool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueRank {
    /// Nothing, because another user is served first.
    Behind,
    /// A loan from the reserve.
    Front,
    /// A loan from the reserve, and an overdraft if nobody else has one.
    Priority,
}

/// Small requests have wait queues and a reserve of their own, so that slow large ones do not hold
/// them up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SizeClass {
    Large,
    Small,
}

/// The user that a connection's memory is charged to. The default is an unauthenticated client,
/// which has no per-user limit.
#[derive(Clone, Debug, Default)]
pub struct QuotaOwner(Option<AuthenticatedOwner>);

#[derive(Clone, Debug)]
struct AuthenticatedOwner {
    user: Arc<UserUsage>,
    protocol: &'static str,
}

#[derive(Debug)]
struct UserUsage {
    principal: Arc<str>,
    /// Identifies the user's queues. Never 0, which stands for unauthenticated clients.
    id: u64,
    /// The bytes of the general pool that its requests hold.
    request_bytes: AtomicI64,
    response_bytes: AtomicI64,
}

/// The memory usage of the users that have connections.
#[derive(Debug, Default)]
pub(super) struct UserTable {
    by_principal: HashMap<Arc<str>, Weak<UserUsage>>,
    last_id: u64,
    /// When the map reaches this size, the users without connections are removed.
    prune_at_len: usize,
}

/// Identifies a wait queue. A user has one for small requests, and one for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    user_id: u64,
    size: SizeClass,
}

/// A position in a wait queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueTicket {
    pub queue_id: QueueId,
    pub sequence: u64,
}

/// A waiting request, with the bytes that it still needs until its end.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub quota_owner: QuotaOwner,
    pub remaining_bytes: i64,
    pub size: SizeClass,
    pub waker: Waker,
    queued_at: Deadline,
}

/// The queues of the requests that wait for memory, which are served round-robin.
#[derive(Debug, Default)]
pub(super) struct RequestQueues {
    by_position: BTreeMap<u64, RequestQueue>,
    /// The round-robin position of each queue.
    positions: BTreeMap<QueueId, u64>,
    last_position: u64,
    /// When the request at the front has last been served, or the first one began to wait.
    last_progress: Option<Deadline>,
}

/// By the sequence number of the ticket, so in order of arrival.
type RequestQueue = BTreeMap<u64, WaitingRequest>;

/// The position of [`QueueId::PRIORITY`]. All other queues have higher ones.
const PRIORITY_POSITION: u64 = 0;

impl QueueId {
    /// For borrowers that need more, because they free the reserve only by reading on.
    pub const PRIORITY: QueueId = QueueId {
        user_id: u64::MAX,
        size: SizeClass::Large,
    };
}

impl WaitingRequest {
    /// Describes a request that begins to wait for `remaining_bytes` of memory now.
    pub fn new(
        quota_owner: &QuotaOwner,
        remaining_bytes: i64,
        size: SizeClass,
        waker: &Waker,
    ) -> WaitingRequest {
        WaitingRequest {
            quota_owner: quota_owner.clone(),
            remaining_bytes,
            size,
            waker: waker.clone(),
            queued_at: now(),
        }
    }
}

fn now() -> Deadline {
    Deadline::after(Duration::ZERO)
}

impl UserTable {
    /// Returns a handle that charges memory to `principal`. All connections of one user share its
    /// counters. `protocol` is for the log and the metrics.
    pub fn quota_owner(&mut self, principal: &Arc<str>, protocol: &'static str) -> QuotaOwner {
        let user = self
            .by_principal
            .get(principal)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                // Forget the users without connections whenever the map has doubled, which keeps
                // the cost per insert constant.
                if self.by_principal.len() >= self.prune_at_len {
                    self.by_principal
                        .retain(|_, usage| usage.strong_count() > 0);
                    self.prune_at_len = 2 * self.by_principal.len() + 64;
                }

                self.last_id += 1;
                let id = self.last_id;
                let user = Arc::new(UserUsage {
                    principal: principal.clone(),
                    id,
                    request_bytes: AtomicI64::new(0),
                    response_bytes: AtomicI64::new(0),
                });
                self.by_principal
                    .insert(principal.clone(), Arc::downgrade(&user));
                user
            });
        QuotaOwner(Some(AuthenticatedOwner { user, protocol }))
    }
}

impl QuotaOwner {
    pub(super) fn queue_id(&self, size: SizeClass) -> QueueId {
        QueueId {
            user_id: self.0.as_ref().map_or(0, |owner| owner.user.id),
            size,
        }
    }

    /// The bytes that the user's requests hold. `None` for an unauthenticated client.
    pub(super) fn request_bytes(&self) -> Option<i64> {
        self.0
            .as_ref()
            .map(|owner| owner.user.request_bytes.load(Relaxed))
    }

    pub(super) fn add_request_bytes(&self, bytes: i64) {
        if let Some(owner) = &self.0 {
            owner.user.request_bytes.fetch_add(bytes, Relaxed);
        }
    }

    pub(super) fn add_response_bytes(&self, bytes: i64) {
        if let Some(owner) = &self.0 {
            owner.user.response_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Whether the user's requests may take `extra_bytes` out of `free_bytes` without exceeding the
    /// per-user limit.
    pub(super) fn allows_request_bytes(&self, extra_bytes: i64, free_bytes: i64) -> bool {
        self.request_bytes()
            .is_none_or(|user_bytes| is_within_user_limit(user_bytes, extra_bytes, free_bytes))
    }

    /// Whether the user's responses are within the per-user limit, given that `free_bytes` of the
    /// budget hold no response.
    pub(super) fn is_within_response_limit(&self, free_bytes: i64) -> bool {
        self.0.as_ref().is_none_or(|owner| {
            is_within_user_limit(owner.user.response_bytes.load(Relaxed), 0, free_bytes)
        })
    }

    /// Logs and counts that the user has to wait because of its per-user memory limit.
    #[cold]
    pub(super) fn record_user_limit_hit(&self) {
        if let Some(AuthenticatedOwner { user, protocol }) = &self.0 {
            let limit = format_args!(
                "{} has its share of queued.max.request.bytes",
                user.principal
            );
            crate::refusals::record_limit_hit(protocol, &limit);
        }
    }
}

/// Whether a user that holds `user_bytes` may take `extra_bytes`. Its limit is a share of what the
/// other users leave.
fn is_within_user_limit(user_bytes: i64, extra_bytes: i64, free_bytes: i64) -> bool {
    let [user_bytes, extra_bytes, free_bytes] =
        [user_bytes, extra_bytes, free_bytes].map(|bytes| usize::try_from(bytes).unwrap_or(0));
    share::fits_user_limit(
        (user_bytes, user_bytes.saturating_add(free_bytes)),
        extra_bytes,
        || user_bytes,
    )
}

impl RequestQueues {
    pub fn is_empty(&self) -> bool {
        self.by_position.is_empty()
    }

    /// Whether a request of this user waits.
    pub fn has_request_of(&self, quota_owner: &QuotaOwner) -> bool {
        let sizes = [SizeClass::Small, SizeClass::Large];
        sizes
            .into_iter()
            .any(|size| self.positions.contains_key(&quota_owner.queue_id(size)))
    }

    /// The rank of a request among those that wait for memory: in the priority queue, at the front
    /// of the round-robin order, or behind another queue. `None` if an earlier request waits in its
    /// own queue. A new request has no `ticket`.
    pub fn rank_of(&self, queue_id: QueueId, ticket: Option<QueueTicket>) -> Option<QueueRank> {
        let Some(position) = self.positions.get(&queue_id) else {
            // The queue is empty, so the request would be its first.
            return Some(match queue_id {
                QueueId::PRIORITY => QueueRank::Priority,
                _ if self.is_empty() => QueueRank::Front,
                _ => QueueRank::Behind,
            });
        };
        let first_sequence = self.by_position.get(position)?.keys().next().copied();
        (first_sequence == ticket.map(|ticket| ticket.sequence)).then(|| self.rank_at(*position))
    }

    /// The rank of the queue at this position of the round-robin order.
    fn rank_at(&self, position: u64) -> QueueRank {
        if position == PRIORITY_POSITION {
            QueueRank::Priority
        } else if self.by_position.keys().next() == Some(&position) {
            QueueRank::Front
        } else {
            QueueRank::Behind
        }
    }

    /// The first request of each queue, in the order in which the queues are served.
    pub fn heads(&self) -> impl Iterator<Item = (QueueRank, &WaitingRequest)> {
        let queues = self.by_position.iter();
        queues
            .filter_map(|(position, queue)| Some((self.rank_at(*position), queue.values().next()?)))
    }

    /// Adds a request that waits for memory to its queue, or updates it there and keeps its waiting
    /// time. A new queue goes to the end of the round-robin order.
    pub fn enqueue(&mut self, ticket: QueueTicket, mut request: WaitingRequest) {
        if self.is_empty() {
            self.last_progress = Some(request.queued_at);
        }

        let existing_position = self.positions.get(&ticket.queue_id).copied();
        let position = existing_position.unwrap_or_else(|| self.new_position(ticket.queue_id));
        self.positions.insert(ticket.queue_id, position);

        let queue = self.by_position.entry(position).or_default();
        if let Some(queued_request) = queue.get(&ticket.sequence) {
            request.queued_at = queued_request.queued_at;
        }
        queue.insert(ticket.sequence, request);
    }

    /// Removes a request that has got its memory. The rest of its queue goes to the end of the
    /// round-robin order.
    pub fn remove_served(&mut self, ticket: QueueTicket, rank: QueueRank) {
        // Only serving the request at the front counts as progress. Those that pass it must not
        // hide that it is stuck.
        let has_ordinary_queue = self
            .by_position
            .keys()
            .any(|position| *position != PRIORITY_POSITION);
        if rank == QueueRank::Front || !has_ordinary_queue {
            self.last_progress = Some(now());
        }

        self.remove(ticket);
        if let Some(position) = self.positions.remove(&ticket.queue_id)
            && let Some(queue) = self.by_position.remove(&position)
        {
            let position = self.new_position(ticket.queue_id);
            self.positions.insert(ticket.queue_id, position);
            self.by_position.insert(position, queue);
        }
    }

    /// Removes a waiting request. Its queue keeps its position in the round-robin order, unless it
    /// becomes empty.
    pub fn remove(&mut self, ticket: QueueTicket) -> Option<WaitingRequest> {
        let position = *self.positions.get(&ticket.queue_id)?;
        let queue = self.by_position.get_mut(&position)?;
        let request = queue.remove(&ticket.sequence);
        if queue.is_empty() {
            self.by_position.remove(&position);
            self.positions.remove(&ticket.queue_id);
        }
        request
    }

    /// How many requests wait for memory, and for how long.
    pub fn wait_stats(&self) -> MemoryWaitStats {
        let Some(oldest) = self.heads().map(|(_, request)| request.queued_at).min() else {
            return MemoryWaitStats::default();
        };
        MemoryWaitStats {
            waiters: self.by_position.values().map(RequestQueue::len).sum(),
            longest_wait: oldest.elapsed(),
            time_without_progress: self.last_progress.map_or(Duration::ZERO, Deadline::elapsed),
        }
    }

    /// The round-robin position for a queue that is new or has just been served: behind all others,
    /// except for the priority queue.
    fn new_position(&mut self, queue_id: QueueId) -> u64 {
        if queue_id == QueueId::PRIORITY {
            return PRIORITY_POSITION;
        }
        self.last_position += 1;
        self.last_position
    }
}
