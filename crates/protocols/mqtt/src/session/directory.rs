//! Finds the subscriptions of a session by their texts, and counts their bytes. A small session uses a linear search instead.

use super::{Directory, Session};
use crate::machine::Subscription;

const SEARCHED_MAX: usize = 64;

/// About what a subscription adds to a save.
pub(super) fn size_of(it: &Subscription) -> usize {
    it.filter.len()
        + it.membership.as_ref().map_or(0, |it| it.share.len())
        + size_of_val(&*it.since)
}

fn total(all: &[(u64, Subscription)]) -> usize {
    all.iter().map(|it| size_of(&it.1)).sum()
}

impl Directory {
    pub(super) fn measure(&mut self, all: &[(u64, Subscription)]) {
        self.bytes = total(all);
    }
}

impl Session {
    pub(super) fn subscribed_bytes(&self) -> usize {
        self.directory.as_ref().map_or_else(|| total(&self.subscriptions), |it| it.bytes)
    }

    /// The place of the subscription with the same filter and group.
    pub(super) fn place_of(&mut self, wanted: &Subscription) -> Option<usize> {
        fn key(it: &Subscription) -> (&str, Option<&str>) {
            (&it.filter, it.membership.as_ref().map(|it| &*it.share))
        }
        let all = &self.subscriptions;
        if all.len() <= SEARCHED_MAX {
            return all.iter().position(|it| key(&it.1) == key(wanted));
        }

        let new = || {
            Box::new(Directory {
                slots: all.iter().map(|it| (it.1.text(), it.0)).collect(),
                bytes: total(all),
            })
        };
        let slot = self.directory.get_or_insert_with(new).slots.get(&wanted.text())?;
        all.binary_search_by_key(slot, |it| it.0).ok()
    }

    pub(super) fn add_subscription(&mut self, slot: u64, subscription: Subscription) {
        if let Some(directory) = &mut self.directory {
            directory.slots.insert(subscription.text(), slot);
            directory.bytes += size_of(&subscription);
        } else {
            // Most sessions stay small.
            self.subscriptions.reserve_exact(1);
        }
        self.subscriptions.push((slot, subscription));
    }

    pub(super) fn remove_subscription(&mut self, at: usize) -> (u64, Subscription) {
        let (slot, subscription) = self.subscriptions.remove(at);
        if let Some(directory) = &mut self.directory {
            directory.slots.remove(&subscription.text());
            directory.bytes = directory.bytes.saturating_sub(size_of(&subscription));
        }
        (slot, subscription)
    }
}
