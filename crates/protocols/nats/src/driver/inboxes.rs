//! Which user owns which inbox.
//!
//! Every receiver of a request learns the name of an inbox, and a client keeps that name when it
//! reconnects. So an inbox stays its user's for a while after its last subscription.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;

use super::signal::{Identity, Interest, InterestChange};

/// An inbox without a subscription stays its user's for one to two times this period.
const RESERVATION_PERIOD: Duration = Duration::from_secs(600);
/// The most inboxes without a subscription that one user keeps per period.
const RESERVED_PER_USER_MAX: usize = 20_000;

#[derive(Default)]
pub(crate) struct InboxOwners {
    /// The inboxes with subscriptions, each with its principal and its number of interests.
    subscribed: HashMap<Box<str>, (Arc<str>, usize)>,
    recently_released: HashMap<Box<str>, Arc<str>>,
    previously_released: HashMap<Box<str>, Arc<str>>,
    /// How many of the recently released ones each principal has.
    reserved_counts: HashMap<Arc<str>, usize>,
    period_end: Option<Deadline>,
}

impl InboxOwners {
    /// Whether a subject or a filter lies in a reply inbox that belongs to another principal. An
    /// inbox stays its owner's for a while after its last subscription.
    pub(crate) fn is_owned_by_other(&self, filter: &str, identity: &Identity) -> bool {
        let owner = |inbox| {
            self.subscribed
                .get(inbox)
                .map(|(principal, _)| principal)
                .or_else(|| self.recently_released.get(inbox))
                .or_else(|| self.previously_released.get(inbox))
        };
        subjects::inbox_of(filter)
            .and_then(owner)
            .is_some_and(|principal| *principal != identity.principal)
    }

    /// Counts a subscription to a reply inbox that is added or removed. The first one decides which
    /// user owns the inbox.
    pub(crate) fn track_interest(&mut self, interest: &Interest, change: InterestChange) {
        let Some(inbox) = subjects::inbox_of(&interest.filter) else {
            return;
        };
        let is_added = change == InterestChange::Added;
        match self.subscribed.get_mut(inbox) {
            Some((_, count)) if is_added => *count += 1,
            Some((_, count @ 2..)) => *count -= 1,
            Some(_) => self.release(inbox, interest),
            None if is_added => {
                _ = self
                    .subscribed
                    .insert(inbox.into(), (interest.identity.principal.clone(), 1));
            }
            None => {}
        }
    }

    /// Once per `RESERVATION_PERIOD`, forgets the inboxes that have had no subscription for a whole
    /// period.
    pub(crate) fn expire_reservations(&mut self) {
        if self.period_end.is_none_or(Deadline::has_passed) {
            self.previously_released = std::mem::take(&mut self.recently_released);
            self.reserved_counts = HashMap::new();
            self.period_end = Some(Deadline::after(RESERVATION_PERIOD));
        }
    }

    /// Keeps a reply inbox reserved for its user after its last subscription is gone, so that no
    /// other user can take it over. Does nothing more if the user has too many reserved, or the
    /// name is too long to keep.
    fn release(&mut self, inbox: &str, last_interest: &Interest) {
        let Some((inbox, (principal, _))) = self.subscribed.remove_entry(inbox) else {
            return;
        };
        // A filter without a wildcard is the inbox of a single request. There are many of those, so
        // they get only half of the limit, and leave the rest to a client's long-lived wildcard
        // inbox.
        let reserved_max = if subjects::is_valid_subject(&last_interest.filter) {
            RESERVED_PER_USER_MAX / 2
        } else {
            RESERVED_PER_USER_MAX
        };
        let count = self.reserved_counts.entry(principal.clone()).or_default();
        if *count < reserved_max && inbox.len() <= gateway::limits::ID_BYTES_MAX {
            let is_new = self.recently_released.insert(inbox, principal).is_none();
            *count += usize::from(is_new);
        }
    }
}
