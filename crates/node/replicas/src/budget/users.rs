//! What each user holds of the budget, and the order in which waiting requests are served.
//!
//! Each user has two wait queues, called lines: one for small requests, and one for the others. All clients without a login count as
//! one user. The lines are served round-robin, so the first request of a line waits for at most one request of each other line.
//! One more line, [`LineId::AHEAD`], is served before all of these.
//!
//! Invariants: no line is empty. The counters of a user change only under the lock of the budget.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use env::clock::Deadline;

/// How the requests that wait for memory fare.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pressure {
    /// The connections that wait.
    pub waiters: usize,
    /// For how long the oldest of them has waited.
    pub longest_wait: Duration,
    /// For how long the line has not moved.
    pub standstill: Duration,
}

/// What a request's place in the line entitles it to, beside the open part.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// Nothing, because another user is served first.
    Later,
    /// A loan.
    Now,
    /// A loan, and an overdraft if nobody else has one.
    Ahead,
}

/// The user that a connection's memory is charged to. The default is a client without a login, which has no per-user limit.
#[derive(Clone, Debug, Default)]
pub struct Payer(Option<Login>);

#[derive(Clone, Debug)]
struct Login {
    user: Arc<User>,
    protocol: &'static str,
}

#[derive(Debug)]
struct User {
    principal: Arc<str>,
    /// Identifies the user's line. Never 0, which stands for clients without a login.
    number: u64,
    /// The bytes of the open part that its requests hold.
    requests: AtomicI64,
    replies: AtomicI64,
}

/// The users that have connections.
#[derive(Debug, Default)]
pub(super) struct Users {
    by_principal: HashMap<Arc<str>, Weak<User>>,
    last_number: u64,
    /// When the map reaches this size, the users without connections are removed.
    sweep_at: usize,
}

/// Identifies a line. A user has one for small requests, and one for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineId {
    user: u64,
    is_small: bool,
}

/// A place in a line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    pub line: LineId,
    pub number: u64,
}

/// A waiting request, with the bytes that it still needs until its end.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub payer: Payer,
    pub whole: i64,
    pub is_small: bool,
    pub waker: Waker,
    since: Deadline,
}

/// The requests that wait for memory.
#[derive(Debug, Default)]
pub(super) struct Lines {
    by_position: BTreeMap<u64, Line>,
    /// The round-robin position of each line.
    positions: BTreeMap<LineId, u64>,
    last_position: u64,
    /// When the request whose turn it was has last been served, or the first one began to wait.
    moved: Option<Deadline>,
}

/// By the number of the ticket, so in order of arrival.
type Line = BTreeMap<u64, WaitingRequest>;

/// The position of [`LineId::AHEAD`]. All other lines have higher ones.
const AHEAD_POSITION: u64 = 0;

impl LineId {
    /// For borrowers that need more, because they free the reserve only by reading on.
    pub const AHEAD: LineId = LineId { user: u64::MAX, is_small: false };
}

impl WaitingRequest {
    pub fn new(payer: &Payer, whole: i64, is_small: bool, waker: &Waker) -> WaitingRequest {
        WaitingRequest { payer: payer.clone(), whole, is_small, waker: waker.clone(), since: now() }
    }
}

fn now() -> Deadline {
    Deadline::after(Duration::ZERO)
}

impl Users {
    /// The payer for `principal`. All connections of one user share its counters.
    pub fn payer(&mut self, principal: &Arc<str>, protocol: &'static str) -> Payer {
        let user = self.by_principal.get(principal).and_then(Weak::upgrade).unwrap_or_else(|| {
            if self.by_principal.len() >= self.sweep_at {
                self.by_principal.retain(|_, it| it.strong_count() > 0);
                self.sweep_at = 2 * self.by_principal.len() + 64;
            }

            self.last_number += 1;
            let number = self.last_number;
            let user = Arc::new(User {
                principal: principal.clone(),
                number,
                requests: AtomicI64::new(0),
                replies: AtomicI64::new(0),
            });
            self.by_principal.insert(principal.clone(), Arc::downgrade(&user));
            user
        });
        Payer(Some(Login { user, protocol }))
    }
}

impl Payer {
    pub(super) fn line(&self, is_small: bool) -> LineId {
        LineId { user: self.0.as_ref().map_or(0, |it| it.user.number), is_small }
    }

    /// The bytes that the user's requests hold. `None` without a login.
    pub(super) fn requests(&self) -> Option<i64> {
        self.0.as_ref().map(|it| it.user.requests.load(Relaxed))
    }

    pub(super) fn add_requests(&self, bytes: i64) {
        if let Some(login) = &self.0 {
            login.user.requests.fetch_add(bytes, Relaxed);
        }
    }

    pub(super) fn add_replies(&self, bytes: i64) {
        if let Some(login) = &self.0 {
            login.user.replies.fetch_add(bytes, Relaxed);
        }
    }

    /// Whether the user's requests may take `more` of the `free` bytes without exceeding the per-user limit.
    pub(super) fn may_take(&self, more: i64, free: i64) -> bool {
        self.requests().is_none_or(|held| is_within_share(held, more, free))
    }

    /// Whether the user's replies are within the per-user limit, given that `free` bytes of the budget hold no reply.
    pub(super) fn may_reply(&self, free: i64) -> bool {
        self.0.as_ref().is_none_or(|it| is_within_share(it.user.replies.load(Relaxed), 0, free))
    }

    /// Logs and counts that the user has to wait because of its per-user limit.
    #[cold]
    pub(super) fn note_share(&self) {
        if let Some(Login { user, protocol }) = &self.0 {
            let limit =
                format_args!("{} has its share of queued.max.request.bytes", user.principal);
            crate::refusals::note(protocol, &limit);
        }
    }
}

fn is_within_share(held: i64, more: i64, free: i64) -> bool {
    let [held, more, free] = [held, more, free].map(|it| usize::try_from(it).unwrap_or(0));
    share::admits((held, held.saturating_add(free)), more, || held)
}

impl Lines {
    pub fn is_empty(&self) -> bool {
        self.by_position.is_empty()
    }

    /// Whether a request of this payer waits.
    pub fn has(&self, payer: &Payer) -> bool {
        [true, false].into_iter().any(|is_small| self.positions.contains_key(&payer.line(is_small)))
    }

    /// `None` if an earlier request waits in `line` before the one with `ticket`. A new request has
    /// no ticket.
    pub fn turn_of(&self, line: LineId, ticket: Option<Ticket>) -> Option<Turn> {
        let Some(position) = self.positions.get(&line) else {
            return Some(match line {
                LineId::AHEAD => Turn::Ahead,
                _ if self.is_empty() => Turn::Now,
                _ => Turn::Later,
            });
        };
        let first = self.by_position.get(position)?.keys().next().copied();
        (first == ticket.map(|ticket| ticket.number)).then(|| self.turn_at(*position))
    }

    fn turn_at(&self, position: u64) -> Turn {
        if position == AHEAD_POSITION {
            Turn::Ahead
        } else if self.by_position.keys().next() == Some(&position) {
            Turn::Now
        } else {
            Turn::Later
        }
    }

    /// The first request of each line, in the order in which the lines are served.
    pub fn heads(&self) -> impl Iterator<Item = (Turn, &WaitingRequest)> {
        let lines = self.by_position.iter();
        lines.filter_map(|(position, line)| Some((self.turn_at(*position), line.values().next()?)))
    }

    /// Adds a request to its line, or updates it there. A new line gets the last turn.
    pub fn join(&mut self, ticket: Ticket, mut request: WaitingRequest) {
        if self.is_empty() {
            self.moved = Some(request.since);
        }

        let known = self.positions.get(&ticket.line).copied();
        let position = known.unwrap_or_else(|| self.new_position(ticket.line));
        self.positions.insert(ticket.line, position);

        let line = self.by_position.entry(position).or_default();
        if let Some(earlier) = line.get(&ticket.number) {
            request.since = earlier.since;
        }
        line.insert(ticket.number, request);
    }

    /// Removes a request that has got its memory. The rest of its line goes behind all others.
    pub fn serve(&mut self, ticket: Ticket, turn: Turn) {
        // Requests that pass the first one must not hide that this one is stuck.
        let has_ordinary_line = self.by_position.keys().any(|at| *at != AHEAD_POSITION);
        if turn == Turn::Now || !has_ordinary_line {
            self.moved = Some(now());
        }

        self.leave(ticket);
        if let Some(position) = self.positions.remove(&ticket.line)
            && let Some(line) = self.by_position.remove(&position)
        {
            let position = self.new_position(ticket.line);
            self.positions.insert(ticket.line, position);
            self.by_position.insert(position, line);
        }
    }

    /// Removes a request. Its line keeps its turn.
    pub fn leave(&mut self, ticket: Ticket) -> Option<WaitingRequest> {
        let position = *self.positions.get(&ticket.line)?;
        let line = self.by_position.get_mut(&position)?;
        let request = line.remove(&ticket.number);
        if line.is_empty() {
            self.by_position.remove(&position);
            self.positions.remove(&ticket.line);
        }
        request
    }

    pub fn pressure(&self) -> Pressure {
        let Some(oldest) = self.heads().map(|(_, request)| request.since).min() else {
            return Pressure::default();
        };
        Pressure {
            waiters: self.by_position.values().map(Line::len).sum(),
            longest_wait: oldest.elapsed(),
            standstill: self.moved.map_or(Duration::ZERO, Deadline::elapsed),
        }
    }

    fn new_position(&mut self, line: LineId) -> u64 {
        if line == LineId::AHEAD {
            return AHEAD_POSITION;
        }
        self.last_position += 1;
        self.last_position
    }
}
