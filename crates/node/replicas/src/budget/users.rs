//! What each user holds of the budget, and the order in which waiting requests are served.
//!
//! Each user has a wait queue of its own, called a line, and all clients without a login share one. The lines are served round-robin.
//! So a request waits for at most one request of each other user, however many that user has sent.
//!
//! Invariants: no line is empty. The counters of a user change only under the lock of the budget.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;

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

/// A waiting request, with the bytes that it still needs until its end.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub whole: i64,
    pub waker: Waker,
}

/// The requests that wait for memory.
#[derive(Debug, Default)]
pub(super) struct Lines {
    by_turn: BTreeMap<u64, Line>,
    /// The round-robin position of each user's line, by the user's number.
    turns: BTreeMap<u64, u64>,
    last_turn: u64,
}

#[derive(Debug)]
struct Line {
    payer: Payer,
    /// By ticket, so in order of arrival.
    requests: BTreeMap<u64, WaitingRequest>,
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
    fn number(&self) -> u64 {
        self.0.as_ref().map_or(0, |it| it.user.number)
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
        self.by_turn.is_empty()
    }

    /// Whether a request of this payer waits.
    pub fn has(&self, payer: &Payer) -> bool {
        self.turns.contains_key(&payer.number())
    }

    /// `None` if an earlier request of the same payer waits before the one with `ticket`. Otherwise, whether the payer's line is the
    /// next to be served. A new request has no ticket.
    pub fn place_of(&self, payer: &Payer, ticket: Option<u64>) -> Option<bool> {
        let Some(first) = self.by_turn.keys().next() else { return Some(true) };
        let Some(turn) = self.turns.get(&payer.number()) else { return Some(false) };
        (self.by_turn.get(turn)?.requests.keys().next().copied() == ticket).then_some(turn == first)
    }

    /// The first request of each line, in the order of their turns.
    pub fn heads(&self) -> impl Iterator<Item = (&Payer, &WaitingRequest)> {
        self.by_turn.values().filter_map(|it| Some((&it.payer, it.requests.values().next()?)))
    }

    /// Adds a request to the line of its payer. A new line gets the last turn.
    pub fn join(&mut self, payer: &Payer, ticket: u64, request: WaitingRequest) {
        let turn = *self.turns.entry(payer.number()).or_insert_with(|| {
            self.last_turn += 1;
            self.last_turn
        });
        let new = || Line { payer: payer.clone(), requests: BTreeMap::new() };
        self.by_turn.entry(turn).or_insert_with(new).requests.insert(ticket, request);
    }

    /// Removes a request from the line of its payer. With `ends_turn`, the rest of the line goes behind all others.
    pub fn leave(&mut self, payer: &Payer, ticket: u64, ends_turn: bool) {
        let Some(mut turn) = self.turns.remove(&payer.number()) else { return };
        let Some(mut line) = self.by_turn.remove(&turn) else { return };
        line.requests.remove(&ticket);
        if ends_turn {
            self.last_turn += 1;
            turn = self.last_turn;
        }
        if !line.requests.is_empty() {
            self.turns.insert(payer.number(), turn);
            self.by_turn.insert(turn, line);
        }
    }
}
