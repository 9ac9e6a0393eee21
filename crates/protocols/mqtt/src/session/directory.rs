//! Finds the subscriptions of a session by their texts, and counts their bytes. A small session uses a linear search instead.

use super::{Directory, Session, SubscriptionSlot, index_of};
use crate::machine::Subscription;

/// A session with more subscriptions gets a directory.
const SEARCHED_MAX: usize = 64;

/// About what a subscription adds to a save.
pub(super) fn size_of(subscription: &Subscription) -> usize {
    let share = subscription.membership.as_ref().map_or(0, |it| it.share.len());
    subscription.filter.len() + share + size_of_val(&*subscription.since)
}

fn total(all: &[SubscriptionSlot]) -> usize {
    all.iter().map(|it| size_of(&it.subscription)).sum()
}

impl Directory {
    pub(super) fn measure(&mut self, all: &[SubscriptionSlot]) {
        self.bytes = total(all);
    }
}

impl Session {
    pub(super) fn subscribed_bytes(&self) -> usize {
        self.directory.as_ref().map_or_else(|| total(&self.subscriptions), |it| it.bytes)
    }

    /// The index of the subscription with the same filter and group.
    pub(super) fn place_of(&mut self, wanted: &Subscription) -> Option<usize> {
        fn key(it: &Subscription) -> (&str, Option<&str>) {
            (&it.filter, it.membership.as_ref().map(|it| &*it.share))
        }
        let all = &self.subscriptions;
        if all.len() <= SEARCHED_MAX {
            return all.iter().position(|it| key(&it.subscription) == key(wanted));
        }

        let new = || {
            Box::new(Directory {
                slots: all.iter().map(|it| (it.subscription.text(), it.slot)).collect(),
                bytes: total(all),
            })
        };
        let slot = self.directory.get_or_insert_with(new).slots.get(&wanted.text())?;
        index_of(all, *slot)
    }

    pub(super) fn add_subscription(&mut self, slot: u64, subscription: Subscription) {
        if let Some(directory) = &mut self.directory {
            directory.slots.insert(subscription.text(), slot);
            directory.bytes += size_of(&subscription);
        } else {
            // Most sessions stay small.
            self.subscriptions.reserve_exact(1);
        }
        self.subscriptions.push(SubscriptionSlot { slot, subscription });
    }

    pub(super) fn remove_subscription(&mut self, at: usize) -> SubscriptionSlot {
        let SubscriptionSlot { slot, subscription } = self.subscriptions.remove(at);
        if let Some(directory) = &mut self.directory {
            directory.slots.remove(&subscription.text());
            directory.bytes = directory.bytes.saturating_sub(size_of(&subscription));
        }
        SubscriptionSlot { slot, subscription }
    }
}
