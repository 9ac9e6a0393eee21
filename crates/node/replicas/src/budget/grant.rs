//! The bytes that one connection holds for its requests, and its place in the line for more.
//!
//! Invariant: a grant never waits in an ordinary line with a loan that only further input can free.
//! Either it is finishing, and goes ahead, or the loan covers only complete requests.

mod stalls;

use std::task::{Context, Poll};

use super::peer::PeerWatch;
use super::pool::{Budget, Source, signed};
use super::users::{LineId, Payer, Ticket, Turn, WaitingRequest};

/// Bytes held by one connection's requests; dropping returns them.
#[derive(Debug)]
pub struct Grant {
    budget: Budget,
    payer: Payer,
    open: i64,
    lent: i64,
    /// The part of `lent` that comes from the margin.
    of_margin: i64,
    ticket: Option<Ticket>,
    /// The loan is for a message that is still incomplete.
    is_finishing: bool,
    /// The loan stays although a message is complete, because the next one has begun.
    has_outlived_message: bool,
    /// This is the one grant that may overdraw the reserve.
    has_overdraft: bool,
    /// The peer has closed the connection, so all that is left to read is in the socket.
    has_peer_left: bool,
    /// This is the one grant that may read such a rest without a turn.
    is_draining: bool,
    watch: Option<Box<PeerWatch>>,
}

impl Budget {
    /// A grant that holds no bytes yet, and counts for no user.
    #[must_use]
    pub fn grant(&self) -> Grant {
        self.grant_for(Payer::default())
    }

    /// A grant that holds no bytes yet, and counts against the limit of `payer`.
    #[must_use]
    pub fn grant_for(&self, payer: Payer) -> Grant {
        Grant::new(self.clone(), payer)
    }
}

impl Grant {
    fn new(budget: Budget, payer: Payer) -> Grant {
        Grant {
            budget,
            payer,
            open: 0,
            lent: 0,
            of_margin: 0,
            ticket: None,
            is_finishing: false,
            has_outlived_message: false,
            has_overdraft: false,
            has_peer_left: false,
            is_draining: false,
            watch: None,
        }
    }

    /// Grows the grant to at least `bytes`, or queues until there is memory. A request that had to
    /// wait gets enough for the `whole` of it, so that it waits only once.
    pub fn poll_hold(&mut self, context: &mut Context<'_>, bytes: usize, whole: usize) -> Poll<()> {
        let more = signed(bytes) - self.held();
        if more <= 0 {
            self.leave_line();
            return Poll::Ready(());
        }

        let is_small = self.budget.is_small(signed(whole.max(bytes)));
        let line = if self.is_finishing { LineId::AHEAD } else { self.payer.line(is_small) };
        if self.ticket.is_some_and(|ticket| ticket.line != line) {
            self.leave_line();
        }

        // What a peer has announced before it left may never come.
        let whole = if self.has_peer_left { more } else { signed(whole.max(bytes)) - self.held() };
        let more = if self.ticket.is_some() { whole } else { more };
        let mut is_at_user_limit = false;
        let held = self.budget.change(|pool, _| {
            let turn = pool.lines.turn_of(line, self.ticket);
            let source = turn.and_then(|turn| pool.source(&self.payer, more, whole, turn));
            let fits_margin = is_small && turn.is_some() && pool.margin >= whole;
            let source = source.or(fits_margin.then_some(Source::Margin));
            // Those ahead in the line wait for this grant's overdraft, so it must not wait for them.
            let overdraft = (self.is_finishing && self.has_overdraft).then_some(Source::Overdraft);
            let mut source = source.or(overdraft);
            if source.is_none() && self.has_peer_left && (self.is_draining || !pool.is_draining) {
                pool.is_draining = true;
                self.is_draining = true;
                source = Some(Source::Reserve);
            }

            match source {
                Some(Source::Open) => {
                    pool.open -= more;
                    self.open += more;
                    self.payer.add_requests(more);
                }
                Some(loan @ (Source::Reserve | Source::Overdraft)) => {
                    pool.spare -= whole;
                    self.lent += whole;
                    self.is_finishing = true;
                    if matches!(loan, Source::Overdraft) {
                        pool.is_overdrawn = true;
                        self.has_overdraft = true;
                    }
                }
                Some(Source::Margin) => {
                    pool.margin -= whole;
                    self.of_margin += whole;
                    self.lent += whole;
                    self.is_finishing = true;
                }
                None => {
                    let free = pool.free();
                    is_at_user_limit =
                        self.ticket.is_none() && free >= more && !self.payer.may_take(more, free);
                    let new_ticket = || Ticket { line, number: pool.ticket() };
                    let ticket = *self.ticket.get_or_insert_with(new_ticket);
                    let request =
                        WaitingRequest::new(&self.payer, whole, is_small, context.waker());
                    pool.lines.join(ticket, request);
                    return Poll::Pending;
                }
            }

            if let Some(ticket) = self.ticket.take() {
                // The line has not moved for the others if a client has given up.
                let turn = turn.filter(|_| !self.is_draining).unwrap_or(Turn::Later);
                pool.lines.serve(ticket, turn);
            }
            Poll::Ready(())
        });
        if is_at_user_limit {
            self.payer.note_share();
        }
        held
    }

    /// Grows the grant to at least `bytes` if half of the open part stays free. For buffers that speed
    /// things up and are not required.
    pub fn try_hold(&mut self, bytes: usize) -> bool {
        let free_divisor = 2;
        let is_needed = false;
        self.try_leaving(bytes, free_divisor, is_needed)
    }

    /// Like [`Grant::try_hold`], for memory that a client needs and keeps as long as it likes. A user may take half of what others leave.
    pub fn try_keep(&mut self, bytes: usize) -> bool {
        let free_divisor = 2;
        let is_needed = true;
        self.try_leaving(bytes, free_divisor, is_needed)
    }

    /// Like [`Grant::try_keep`], for a request that cannot wait. Only an eighth of the open part has to stay free, so that
    /// optional buffers do not shut the request out.
    pub fn try_hold_request(&mut self, bytes: usize) -> bool {
        let free_divisor = 8;
        let is_needed = true;
        self.try_leaving(bytes, free_divisor, is_needed)
    }

    /// Grows the grant to at least `bytes` if 1/`part` of the room stays free and no request waits. With `is_needed`, only
    /// the user's own requests count as competitors.
    fn try_leaving(&mut self, bytes: usize, part: i64, is_needed: bool) -> bool {
        let more = signed(bytes) - self.held();
        if more <= 0 {
            return true;
        }

        let total = self.budget.total();
        let mut pool = self.budget.0.pool.lock();
        // Memory that other users hold or wait for must not cause this user to be refused.
        let (room, has_line) = match self.payer.requests() {
            Some(user_bytes) if is_needed => {
                (pool.open.max(0) + user_bytes, pool.lines.has(&self.payer))
            }
            Some(_) | None => (total - pool.reserve, !pool.lines.is_empty()),
        };
        if pool.open - more < room / part || has_line {
            return false;
        }

        pool.open -= more;
        self.payer.add_requests(more);
        drop(pool);
        self.open += more;
        true
    }

    /// Shrinks the grant to at most `bytes`. Borrowed bytes are returned first.
    pub fn shrink(&mut self, bytes: usize) {
        let surplus = self.held() - signed(bytes);
        if surplus > 0 {
            let lent = surplus.min(self.lent);
            self.give_back(lent, surplus - lent);
        }
    }

    /// Leaves the line, and wakes the task that waited there, so that it can ask again. A connection
    /// that stops reading must not hold up those behind it.
    pub fn leave_line(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        if let Some(request) = self.budget.change(|pool, _| pool.lines.leave(ticket)) {
            request.waker.wake();
        }
    }

    /// Whether it holds bytes of the reserve, which other requests may be waiting for.
    #[must_use]
    pub fn borrows(&self) -> bool {
        self.lent > 0
    }

    /// Whether it is queued for memory.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.ticket.is_some()
    }

    /// Whether the loan is for a message that is still incomplete.
    pub(super) fn is_finishing(&self) -> bool {
        self.is_finishing
    }

    /// Keeps the loan for an incomplete message, which goes ahead of the line if it needs more.
    pub(super) fn keep_loan(&mut self) {
        if !self.is_finishing {
            self.is_finishing = true;
            self.leave_line();
        }
    }

    /// Returns the loan, except for the `request_bytes` of complete requests, which free themselves.
    pub(super) fn end_loan(&mut self, request_bytes: usize) {
        if self.is_finishing {
            self.is_finishing = false;
            self.leave_line();
        }

        let surplus = self.lent - signed(request_bytes);
        if surplus > 0 {
            self.give_back(surplus, 0);
        }
    }

    /// Repays a loan that has outlived its message from the open part, if that has room.
    pub(super) fn refinance(&mut self) {
        self.has_outlived_message = self.borrows();
        let lent = self.lent;
        let has_room = self.budget.change(|pool, _| {
            let has_room =
                matches!(pool.source(&self.payer, lent, lent, Turn::Later), Some(Source::Open));
            if has_room {
                pool.open -= lent;
                self.payer.add_requests(lent);
            }
            has_room
        });
        if has_room {
            self.open += lent;
            self.give_back(lent, 0);
        }
    }

    /// The bytes that it holds of the open part.
    pub(super) fn unborrowed(&self) -> i64 {
        self.open
    }

    pub(super) fn held(&self) -> i64 {
        self.open + self.lent
    }

    fn give_back(&mut self, lent: i64, open: i64) {
        self.lent -= lent;
        self.open -= open;
        let to_margin = lent.min(self.of_margin);
        self.of_margin -= to_margin;
        self.budget.change(|pool, _| {
            pool.margin += to_margin;
            pool.spare += lent - to_margin;
            pool.open += open;
            self.payer.add_requests(-open);
            if self.has_overdraft && (self.lent == 0 || pool.spare >= 0) {
                self.has_overdraft = false;
                pool.is_overdrawn = false;
            }
            if self.is_draining && self.lent == 0 {
                self.is_draining = false;
                pool.is_draining = false;
            }
        });

        if self.lent == 0 {
            self.is_finishing = false;
            self.has_outlived_message = false;
            if let Some(watch) = &mut self.watch {
                watch.note_repaid();
            }
        }
    }
}

impl Drop for Grant {
    /// Returns the grant's memory to the budget, and leaves the queue if it was waiting for more.
    fn drop(&mut self) {
        self.leave_line();
        self.shrink(0);
    }
}
