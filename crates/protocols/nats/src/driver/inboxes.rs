//! Which user owns which inbox.
//!
//! Every receiver of a request learns the name of an inbox, and a client keeps that name when it reconnects. So an inbox stays
//! its user's for a while after its last subscription.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;

use super::signal::{Identity, Interest};

/// An inbox without a subscription stays its user's for one to two times this period.
const KEPT_TIME: Duration = Duration::from_secs(600);
/// The most inboxes without a subscription that one user keeps per period.
const KEPT_PER_USER_MAX: usize = 20_000;

#[derive(Default)]
pub(crate) struct Inboxes {
    /// The inboxes with subscriptions, each with its principal and its number of interests.
    used: HashMap<Box<str>, (Arc<str>, usize)>,
    newer: HashMap<Box<str>, Arc<str>>,
    older: HashMap<Box<str>, Arc<str>>,
    /// How many of the newer ones each principal has.
    counts: HashMap<Arc<str>, usize>,
    until: Option<Deadline>,
}

impl Inboxes {
    /// Whether a subject or a filter lies in an inbox of another principal.
    pub(crate) fn is_foreign(&self, filter: &str, who: &Identity) -> bool {
        let owner = |it| {
            self.used
                .get(it)
                .map(|it| &it.0)
                .or_else(|| self.newer.get(it))
                .or_else(|| self.older.get(it))
        };
        subjects::inbox_of(filter).and_then(owner).is_some_and(|it| *it != who.principal)
    }

    /// Counts an interest in an inbox that is added (`comes`) or removed. The first interest decides who owns the inbox.
    pub(crate) fn count(&mut self, interest: &Interest, comes: bool) {
        let Some(inbox) = subjects::inbox_of(&interest.filter) else { return };
        match self.used.get_mut(inbox) {
            Some((_, count)) if comes => *count += 1,
            Some((_, count @ 2..)) => *count -= 1,
            Some(_) => self.release(inbox, interest),
            None if comes => {
                _ = self.used.insert(inbox.into(), (interest.who.principal.clone(), 1));
            }
            None => {}
        }
    }

    /// Once per `KEPT_TIME`, forgets the inboxes that have had no subscription for a whole period.
    pub(crate) fn age(&mut self) {
        if self.until.is_none_or(Deadline::has_passed) {
            self.older = std::mem::take(&mut self.newer);
            self.counts = HashMap::new();
            self.until = Some(Deadline::after(KEPT_TIME));
        }
    }

    /// Reserves an inbox for its user after its last interest is gone, unless the user has too many reserved.
    ///
    /// The inboxes of single requests are many, so they leave half of the limit to those with a wildcard.
    fn release(&mut self, inbox: &str, last: &Interest) {
        let Some((inbox, (principal, _))) = self.used.remove_entry(inbox) else { return };
        let reserved_max = if subjects::is_subject(&last.filter) {
            KEPT_PER_USER_MAX / 2
        } else {
            KEPT_PER_USER_MAX
        };
        let count = self.counts.entry(principal.clone()).or_default();
        if *count < reserved_max && inbox.len() <= gateway::limits::ID_BYTES_MAX {
            *count += usize::from(self.newer.insert(inbox, principal).is_none());
        }
    }
}
