//! The bytes that one connection has reserved for its requests, and its position in the wait queue
//! for more.
//!
//! Invariant: a reservation never waits in an ordinary queue with a loan that only further input
//! can free. Either it is finishing a message, and waits in the priority queue, or the loan covers
//! only complete requests.

mod stalls;

use std::task::{Context, Poll};

use super::peer::PeerWatch;
use super::pool::{Budget, MemorySource, saturating_i64};
use super::users::{QueueId, QueueRank, QueueTicket, QuotaOwner, SizeClass, WaitingRequest};

/// The memory that one connection has reserved for its requests; dropping returns it.
#[derive(Debug)]
pub struct RequestReservation {
    budget: Budget,
    quota_owner: QuotaOwner,
    /// The bytes from the general pool.
    general_bytes: i64,
    /// The bytes that are on loan from the reserves.
    borrowed_bytes: i64,
    /// The part of `borrowed_bytes` that comes from the small-request reserve.
    small_reserve_bytes: i64,
    ticket: Option<QueueTicket>,
    /// The loan is for a message that is still incomplete.
    is_finishing_message: bool,
    /// The loan stays although a message is complete, because the next one has begun.
    loan_outlived_message: bool,
    /// This is the one reservation that may overdraw the reserve.
    has_overdraft: bool,
    /// The peer has closed the connection, so all that is left to read is in the socket.
    is_peer_closed: bool,
    /// This is the one reservation that may skip the queue to read what its closed peer has left in
    /// the socket.
    is_draining: bool,
    peer_watch: Option<Box<PeerWatch>>,
}

impl Budget {
    /// Creates a reservation of zero bytes for a connection's requests, which is charged to no
    /// user.
    #[must_use]
    pub fn request_reservation(&self) -> RequestReservation {
        self.request_reservation_for(QuotaOwner::default())
    }

    /// Creates a reservation of zero bytes for a connection's requests, which counts against the
    /// per-user limit of `quota_owner`.
    #[must_use]
    pub fn request_reservation_for(&self, quota_owner: QuotaOwner) -> RequestReservation {
        RequestReservation::new(self.clone(), quota_owner)
    }
}
/// What the memory is for that a connection tries to reserve without waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemoryUse {
    /// A buffer that only speeds things up. It yields to the requests of all users.
    Optional,
    /// Something that the client needs. It competes only with the same user's requests.
    Required,
}

impl RequestReservation {
    /// Creates a reservation of zero bytes in `budget`, which is charged to `quota_owner`.
    fn new(budget: Budget, quota_owner: QuotaOwner) -> RequestReservation {
        RequestReservation {
            budget,
            quota_owner,
            general_bytes: 0,
            borrowed_bytes: 0,
            small_reserve_bytes: 0,
            ticket: None,
            is_finishing_message: false,
            loan_outlived_message: false,
            has_overdraft: false,
            is_peer_closed: false,
            is_draining: false,
            peer_watch: None,
        }
    }

    /// Grows this reservation to at least `bytes`, or queues until there is memory. `request_bytes`
    /// is the size of the complete request. A request that had to wait gets enough for all of it,
    /// so that it waits only once.
    ///
    /// The memory comes from the general pool. If that is used up, it is borrowed from a reserve
    /// that exists to finish half-received requests.
    pub fn poll_reserve(
        &mut self,
        context: &mut Context<'_>,
        bytes: usize,
        request_bytes: usize,
    ) -> Poll<()> {
        let extra_bytes = saturating_i64(bytes) - self.reserved_bytes();
        if extra_bytes <= 0 {
            self.leave_queue();
            return Poll::Ready(());
        }

        let size = self
            .budget
            .size_class(saturating_i64(request_bytes.max(bytes)));
        // A borrower frees the reserve only by reading on, so it goes before all others.
        let queue_id = if self.is_finishing_message {
            QueueId::PRIORITY
        } else {
            self.quota_owner.queue_id(size)
        };
        if self
            .ticket
            .is_some_and(|ticket| ticket.queue_id != queue_id)
        {
            self.leave_queue();
        }

        // What a peer has announced before it left may never come.
        let remaining_bytes = if self.is_peer_closed {
            extra_bytes
        } else {
            saturating_i64(request_bytes.max(bytes)) - self.reserved_bytes()
        };
        let extra_bytes = if self.ticket.is_some() {
            remaining_bytes
        } else {
            extra_bytes
        };
        let mut is_at_user_limit = false;
        let poll = self.budget.update_pool(|pool, _| {
            let rank = pool.request_queues.rank_of(queue_id, self.ticket);
            let source = rank.and_then(|rank| {
                pool.choose_source(&self.quota_owner, extra_bytes, remaining_bytes, rank)
            });
            let fits_small_reserve = size == SizeClass::Small
                && rank.is_some()
                && pool.small_reserve_free >= remaining_bytes;
            let source = source.or(fits_small_reserve.then_some(MemorySource::SmallReserve));
            // Those in front in the queue wait for this reservation's overdraft, so it must not
            // wait for them.
            let overdraft = (self.is_finishing_message && self.has_overdraft)
                .then_some(MemorySource::Overdraft);
            let mut source = source.or(overdraft);
            // The socket of a closed peer may still hold complete messages. One such connection at
            // a time skips the queue to read them.
            if source.is_none() && self.is_peer_closed && (self.is_draining || !pool.is_draining) {
                pool.is_draining = true;
                self.is_draining = true;
                source = Some(MemorySource::Reserve);
            }

            match source {
                Some(MemorySource::General) => {
                    pool.general_free -= extra_bytes;
                    self.general_bytes += extra_bytes;
                    self.quota_owner.add_request_bytes(extra_bytes);
                }
                Some(loan @ (MemorySource::Reserve | MemorySource::Overdraft)) => {
                    pool.reserve_free -= remaining_bytes;
                    self.borrowed_bytes += remaining_bytes;
                    self.is_finishing_message = true;
                    if matches!(loan, MemorySource::Overdraft) {
                        pool.is_overdrawn = true;
                        self.has_overdraft = true;
                    }
                }
                Some(MemorySource::SmallReserve) => {
                    pool.small_reserve_free -= remaining_bytes;
                    self.small_reserve_bytes += remaining_bytes;
                    self.borrowed_bytes += remaining_bytes;
                    self.is_finishing_message = true;
                }
                None => {
                    let free_bytes = pool.available_bytes();
                    is_at_user_limit = self.ticket.is_none()
                        && free_bytes >= extra_bytes
                        && !self
                            .quota_owner
                            .allows_request_bytes(extra_bytes, free_bytes);
                    let new_ticket = || QueueTicket {
                        queue_id,
                        sequence: pool.next_sequence(),
                    };
                    let ticket = *self.ticket.get_or_insert_with(new_ticket);
                    let request = WaitingRequest::new(
                        &self.quota_owner,
                        remaining_bytes,
                        size,
                        context.waker(),
                    );
                    pool.request_queues.enqueue(ticket, request);
                    return Poll::Pending;
                }
            }

            if let Some(ticket) = self.ticket.take() {
                // A connection that skipped the queue because its peer has closed is no progress
                // for the others.
                let rank = rank
                    .filter(|_| !self.is_draining)
                    .unwrap_or(QueueRank::Behind);
                pool.request_queues.remove_served(ticket, rank);
            }
            Poll::Ready(())
        });
        if is_at_user_limit {
            self.quota_owner.record_user_limit_hit();
        }
        poll
    }

    /// Grows this reservation to at least `bytes` if half of the general pool stays free. For
    /// buffers that speed things up and are not required. Returns whether it did.
    pub fn try_reserve_optional(&mut self, bytes: usize) -> bool {
        self.try_reserve(bytes, 2, MemoryUse::Optional)
    }

    /// Grows this reservation to at least `bytes`, for memory that a client needs and keeps as long
    /// as it likes. A user may take half of what others leave of the general pool. Returns whether
    /// it did.
    pub fn try_reserve_long_lived(&mut self, bytes: usize) -> bool {
        self.try_reserve(bytes, 2, MemoryUse::Required)
    }

    /// Grows this reservation to at least `bytes`, for a request that cannot wait. Only an eighth
    /// of what others leave of the general pool has to stay free, so that optional buffers do not
    /// shut the request out. Returns whether it did.
    pub fn try_reserve_request(&mut self, bytes: usize) -> bool {
        self.try_reserve(bytes, 8, MemoryUse::Required)
    }

    /// Grows this reservation to at least `bytes` without waiting, and returns whether it did. It
    /// does so if 1/`free_divisor` of the general pool stays free and no request is queued. For
    /// required memory, only the same user's usage and queued requests count.
    fn try_reserve(&mut self, bytes: usize, free_divisor: i64, memory_use: MemoryUse) -> bool {
        let extra_bytes = saturating_i64(bytes) - self.reserved_bytes();
        if extra_bytes <= 0 {
            return true;
        }

        let total = self.budget.total();
        let mut pool = self.budget.0.pool.lock();
        // Memory that other users hold or wait for must not cause this user to be rejected.
        let (capacity, has_waiters) = match self.quota_owner.request_bytes() {
            Some(user_bytes) if memory_use == MemoryUse::Required => (
                pool.general_free.max(0) + user_bytes,
                pool.request_queues.has_request_of(&self.quota_owner),
            ),
            Some(_) | None => (total - pool.reserve_size, !pool.request_queues.is_empty()),
        };
        if pool.general_free - extra_bytes < capacity / free_divisor || has_waiters {
            return false;
        }

        pool.general_free -= extra_bytes;
        self.quota_owner.add_request_bytes(extra_bytes);
        drop(pool);
        self.general_bytes += extra_bytes;
        true
    }

    /// Shrinks this reservation to at most `bytes`. Bytes that were borrowed from a reserve are
    /// returned first.
    pub fn shrink(&mut self, bytes: usize) {
        let surplus = self.reserved_bytes() - saturating_i64(bytes);
        if surplus > 0 {
            let repaid_bytes = surplus.min(self.borrowed_bytes);
            self.release(repaid_bytes, surplus - repaid_bytes);
        }
    }

    /// Leaves the wait queue, and wakes the task that waited there, so that it can try again. A
    /// connection that stops reading must not hold up those behind it.
    pub fn leave_queue(&mut self) {
        let Some(ticket) = self.ticket.take() else {
            return;
        };
        if let Some(request) = self
            .budget
            .update_pool(|pool, _| pool.request_queues.remove(ticket))
        {
            request.waker.wake();
        }
    }

    /// Whether it holds bytes of the reserve, which other requests may be waiting for.
    #[must_use]
    pub fn has_loan(&self) -> bool {
        self.borrowed_bytes > 0
    }

    /// Whether it is queued for memory.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.ticket.is_some()
    }

    /// Whether the loan is for a message that is still incomplete.
    pub(super) fn is_finishing_message(&self) -> bool {
        self.is_finishing_message
    }

    /// Keeps the bytes that were borrowed from the reserve for an incomplete message, which uses
    /// the priority queue if it needs more.
    pub(super) fn keep_loan(&mut self) {
        if !self.is_finishing_message {
            self.is_finishing_message = true;
            self.leave_queue();
        }
    }

    /// Returns the bytes that were borrowed from the reserve to finish a message. Keeps
    /// `request_bytes` of them for complete requests, which free their memory without further
    /// input.
    pub(super) fn end_loan(&mut self, request_bytes: usize) {
        if self.is_finishing_message {
            self.is_finishing_message = false;
            // Only a connection that is finishing a message may wait in the priority queue.
            self.leave_queue();
        }

        let surplus = self.borrowed_bytes - saturating_i64(request_bytes);
        if surplus > 0 {
            self.release(surplus, 0);
        }
    }

    /// Replaces the bytes that were borrowed from the reserve with bytes of the general pool, if
    /// that has enough. For a loan whose message is complete, but which the next message still
    /// needs.
    pub(super) fn move_loan_to_general_pool(&mut self) {
        self.loan_outlived_message = self.has_loan();
        let borrowed_bytes = self.borrowed_bytes;
        let fits = self.budget.update_pool(|pool, _| {
            let fits = matches!(
                pool.choose_source(
                    &self.quota_owner,
                    borrowed_bytes,
                    borrowed_bytes,
                    QueueRank::Behind
                ),
                Some(MemorySource::General)
            );
            if fits {
                pool.general_free -= borrowed_bytes;
                self.quota_owner.add_request_bytes(borrowed_bytes);
            }
            fits
        });
        if fits {
            self.general_bytes += borrowed_bytes;
            self.release(borrowed_bytes, 0);
        }
    }

    /// The bytes that it holds of the general pool.
    pub(super) fn general_bytes(&self) -> i64 {
        self.general_bytes
    }

    pub(super) fn reserved_bytes(&self) -> i64 {
        self.general_bytes + self.borrowed_bytes
    }

    /// Returns `borrowed_bytes` to the reserves and `general_bytes` to the general pool of the
    /// memory budget. Once the loan is repaid, gives up the rights that only one connection at a
    /// time can have.
    fn release(&mut self, borrowed_bytes: i64, general_bytes: i64) {
        self.borrowed_bytes -= borrowed_bytes;
        self.general_bytes -= general_bytes;
        let small_reserve_bytes = borrowed_bytes.min(self.small_reserve_bytes);
        self.small_reserve_bytes -= small_reserve_bytes;
        self.budget.update_pool(|pool, _| {
            pool.small_reserve_free += small_reserve_bytes;
            pool.reserve_free += borrowed_bytes - small_reserve_bytes;
            pool.general_free += general_bytes;
            self.quota_owner.add_request_bytes(-general_bytes);
            if self.has_overdraft && (self.borrowed_bytes == 0 || pool.reserve_free >= 0) {
                self.has_overdraft = false;
                pool.is_overdrawn = false;
            }
            if self.is_draining && self.borrowed_bytes == 0 {
                self.is_draining = false;
                pool.is_draining = false;
            }
        });

        if self.borrowed_bytes == 0 {
            self.is_finishing_message = false;
            self.loan_outlived_message = false;
            if let Some(watch) = &mut self.peer_watch {
                watch.record_loan_repaid();
            }
        }
    }
}

impl Drop for RequestReservation {
    /// Returns the reserved memory to the budget, and leaves the queue if it was waiting for more.
    fn drop(&mut self) {
        self.leave_queue();
        self.shrink(0);
    }
}
