//! What each user holds of the budget, and the order in which waiting requests are served.
//!
//! Each user has a line of its own, and all clients without a login have one together. The lines take turns. So a request
//! waits for at most one request of each other user, however many that user has sent.
//!
//! Invariants: no line is empty. The counters of a user change only under the lock of the budget.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;

/// Whom the memory of a connection is charged to. The default is a client without a login, which has no share.
#[derive(Clone, Debug, Default)]
pub struct Payer(Option<(Arc<User>, &'static str)>);

#[derive(Debug)]
struct User {
    principal: Arc<str>,
    /// Tells its line from others. Never 0.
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
    /// At this size, those without connections are forgotten.
    sweep_at: usize,
}

/// A waiting request, with the bytes that it still needs until its end.
#[derive(Debug)]
pub(super) struct Wish {
    pub whole: i64,
    pub waker: Waker,
}

/// The requests that wait for memory.
#[derive(Debug, Default)]
pub(super) struct Lines {
    by_turn: BTreeMap<u64, Line>,
    /// The turn of each user's line, by the user's number.
    turns: BTreeMap<u64, u64>,
    last_turn: u64,
}

#[derive(Debug)]
struct Line {
    payer: Payer,
    /// By ticket, so in order of arrival.
    wishes: BTreeMap<u64, Wish>,
}

impl Users {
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
                requests: Default::default(),
                replies: Default::default(),
            });
            self.by_principal.insert(principal.clone(), Arc::downgrade(&user));
            user
        });
        Payer(Some((user, protocol)))
    }
}

impl Payer {
    fn number(&self) -> u64 {
        self.0.as_ref().map_or(0, |it| it.0.number)
    }

    /// What its requests hold. `None` without a login.
    pub(super) fn requests(&self) -> Option<i64> {
        self.0.as_ref().map(|it| it.0.requests.load(Relaxed))
    }

    pub(super) fn add_requests(&self, bytes: i64) {
        self.0.as_ref().inspect(|it| _ = it.0.requests.fetch_add(bytes, Relaxed));
    }

    pub(super) fn add_replies(&self, bytes: i64) {
        self.0.as_ref().inspect(|it| _ = it.0.replies.fetch_add(bytes, Relaxed));
    }

    /// Whether its requests may take `more` of the `free` bytes.
    pub(super) fn may_take(&self, more: i64, free: i64) -> bool {
        self.requests().is_none_or(|own| is_within_share(own, more, free))
    }

    /// Whether its replies leave room for others, if `free` bytes of the budget hold no reply.
    pub(super) fn may_reply(&self, free: i64) -> bool {
        self.0.as_ref().is_none_or(|it| is_within_share(it.0.replies.load(Relaxed), 0, free))
    }

    /// Logs and counts that it has to wait because of its share.
    #[cold]
    pub(super) fn note_share(&self) {
        if let Some((user, protocol)) = &self.0 {
            let limit =
                format_args!("{} has its share of queued.max.request.bytes", user.principal);
            crate::refusals::note(protocol, &limit);
        }
    }
}

fn is_within_share(own: i64, more: i64, free: i64) -> bool {
    let [own, more, free] = [own, more, free].map(|it| usize::try_from(it).unwrap_or(0));
    share::admits((own, own.saturating_add(free)), more, || own)
}

impl Lines {
    pub fn is_empty(&self) -> bool {
        self.by_turn.is_empty()
    }

    /// Whether a request of this payer waits.
    pub fn has(&self, payer: &Payer) -> bool {
        self.turns.contains_key(&payer.number())
    }

    /// Whether no other request of its payer is before this one, and if so, whether it is the payer's turn.
    pub fn place_of(&self, payer: &Payer, ticket: Option<u64>) -> Option<bool> {
        let Some(first) = self.by_turn.keys().next() else { return Some(true) };
        let Some(turn) = self.turns.get(&payer.number()) else { return Some(false) };
        (self.by_turn.get(turn)?.wishes.keys().next().copied() == ticket).then_some(turn == first)
    }

    /// The first request of each line, in the order of their turns.
    pub fn heads(&self) -> impl Iterator<Item = (&Payer, &Wish)> {
        self.by_turn.values().filter_map(|it| Some((&it.payer, it.wishes.values().next()?)))
    }

    pub fn join(&mut self, payer: &Payer, ticket: u64, wish: Wish) {
        let turn = *self.turns.entry(payer.number()).or_insert_with(|| {
            self.last_turn += 1;
            self.last_turn
        });
        let new = || Line { payer: payer.clone(), wishes: BTreeMap::new() };
        self.by_turn.entry(turn).or_insert_with(new).wishes.insert(ticket, wish);
    }

    /// With `ends_turn`, the rest of the line goes behind all others.
    pub fn leave(&mut self, payer: &Payer, ticket: u64, ends_turn: bool) {
        let Some(mut turn) = self.turns.remove(&payer.number()) else { return };
        let Some(mut line) = self.by_turn.remove(&turn) else { return };
        line.wishes.remove(&ticket);
        if ends_turn {
            self.last_turn += 1;
            turn = self.last_turn;
        }
        if !line.wishes.is_empty() {
            self.turns.insert(payer.number(), turn);
            self.by_turn.insert(turn, line);
        }
    }
}
