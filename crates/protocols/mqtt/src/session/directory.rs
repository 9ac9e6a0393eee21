//! Finds the subscriptions of a session by their texts, and counts their bytes. A small session
//! uses a linear search instead.

use super::{KeyedSubscription, Session, SubscriptionIndex, index_of};
use crate::machine::Subscription;

/// A session with more subscriptions gets a hash index.
const LINEAR_SEARCH_MAX: usize = 64;

/// About what a subscription adds to a save.
pub(super) fn size_of(subscription: &Subscription) -> usize {
    let share = subscription
        .membership
        .as_ref()
        .map_or(0, |membership| membership.share.len());
    subscription.filter.len() + share + size_of_val(&*subscription.since)
}

fn total_size(subscriptions: &[KeyedSubscription]) -> usize {
    subscriptions
        .iter()
        .map(|entry| size_of(&entry.subscription))
        .sum()
}

impl SubscriptionIndex {
    pub(super) fn recount_bytes(&mut self, subscriptions: &[KeyedSubscription]) {
        self.bytes = total_size(subscriptions);
    }
}

impl Session {
    pub(super) fn subscribed_bytes(&self) -> usize {
        self.subscription_index.as_ref().map_or_else(
            || total_size(&self.subscriptions),
            |directory| directory.bytes,
        )
    }

    /// The position of the subscription with the same filter and group. A large session builds a
    /// hash index on first use.
    pub(super) fn position_of(&mut self, target: &Subscription) -> Option<usize> {
        fn key(subscription: &Subscription) -> (&str, Option<&str>) {
            (
                &subscription.filter,
                subscription
                    .membership
                    .as_ref()
                    .map(|membership| &*membership.share),
            )
        }
        let subscriptions = &self.subscriptions;
        if subscriptions.len() <= LINEAR_SEARCH_MAX {
            return subscriptions
                .iter()
                .position(|entry| key(&entry.subscription) == key(target));
        }

        let build_index = || {
            Box::new(SubscriptionIndex {
                subscription_keys: subscriptions
                    .iter()
                    .map(|entry| (entry.subscription.text(), entry.subscription_key))
                    .collect(),
                bytes: total_size(subscriptions),
            })
        };
        let subscription_key = self
            .subscription_index
            .get_or_insert_with(build_index)
            .subscription_keys
            .get(&target.text())?;
        index_of(subscriptions, *subscription_key)
    }

    /// Appends a subscription to the session, and to its hash index if it has one.
    pub(super) fn add_subscription(&mut self, subscription_key: u64, subscription: Subscription) {
        if let Some(index) = &mut self.subscription_index {
            index
                .subscription_keys
                .insert(subscription.text(), subscription_key);
            index.bytes += size_of(&subscription);
        } else {
            // Most sessions stay small, so allocate no spare capacity.
            self.subscriptions.reserve_exact(1);
        }
        self.subscriptions.push(KeyedSubscription {
            subscription_key,
            subscription,
        });
    }

    pub(super) fn remove_subscription(&mut self, index: usize) -> KeyedSubscription {
        let KeyedSubscription {
            subscription_key,
            subscription,
        } = self.subscriptions.remove(index);
        if let Some(subscription_index) = &mut self.subscription_index {
            subscription_index
                .subscription_keys
                .remove(&subscription.text());
            subscription_index.bytes = subscription_index
                .bytes
                .saturating_sub(size_of(&subscription));
        }
        KeyedSubscription {
            subscription_key,
            subscription,
        }
    }
}
