//! The prefetch that all consumers of a channel share. The channel alone decides who uses it.
//!
//! Every subscription may ask for all that is free, because the channel cannot know which queue has
//! messages. One whose messages then find the prefetch used up gives them back at once, and waits
//! for a *turn*. In its turn, no other subscription asks for any.

use super::ChannelState;
use crate::session::receiver::events::SubscriptionId;
use crate::session::receiver::subscription::{FlowState, SubscriptionState};

impl ChannelState {
    pub(in crate::session::receiver) fn set_shared_prefetch(&mut self, count: u32) {
        self.shared_prefetch = count;
        self.was_prefetch_full = self.is_prefetch_full();
        self.wake_partitions();
    }

    /// Returns how much of the channel's shared prefetch a subscription may ask for. While some
    /// wait for it, only the first of them may. `None` if the channel has no such limit.
    pub fn shared_prefetch_for(&self, id: SubscriptionId) -> Option<u32> {
        let used = u32::try_from(self.unsettled.prefetch_used()).unwrap_or(u32::MAX);
        let may_request = self
            .prefetch_waiters
            .front()
            .is_none_or(|first| *first == id);
        let free = if may_request {
            self.shared_prefetch.saturating_sub(used)
        } else {
            0
        };
        (self.shared_prefetch > 0).then_some(free)
    }

    pub(super) fn is_prefetch_full(&self) -> bool {
        self.shared_prefetch > 0 && self.unsettled.prefetch_used() >= self.shared_prefetch as usize
    }

    /// Wakes all partition tasks if the shared prefetch has been used up, or has become available
    /// again.
    pub(super) fn notify_if_prefetch_changed(&mut self) {
        let is_full = self.is_prefetch_full();
        if is_full != self.was_prefetch_full {
            self.was_prefetch_full = is_full;
            self.wake_partitions();
        }
    }

    /// Pauses a subscription because the channel's shared prefetch is used up, and puts it last
    /// among those that wait. Its buffered messages go back to their queue, where other channels
    /// can take them.
    pub(super) fn wait_for_shared_prefetch(&mut self, id: SubscriptionId) {
        if let Some(subscription) = self.subscriptions.get_mut(&id) {
            subscription.set_flow_state(FlowState::Paused);
            self.prefetch_waiters.retain(|other| *other != id);
            self.prefetch_waiters.push_back(id);
        }
    }

    /// Gives the channel's shared prefetch to the first waiting subscription once some is free.
    /// Moves on to the next one when that subscription has delivered what it has got.
    pub(super) fn advance_prefetch_waiters(&mut self) {
        let is_full = self.is_prefetch_full();
        while let Some(id) = self.prefetch_waiters.front() {
            let first_waiter = self
                .subscriptions
                .get_mut(id)
                .filter(|state| !state.is_stopped());
            if let Some(subscription) = first_waiter {
                // All messages that were on their way are given back first, so the order holds.
                if !subscription.has_received_all() || !subscription.buffer.is_empty() {
                    return;
                }
                if subscription.is_paused() {
                    if !is_full {
                        subscription.set_flow_state(FlowState::OwnsSharedPrefetch);
                    }
                    return;
                }
            }
            self.pop_prefetch_waiter();
        }
    }

    /// Removes the first subscription that waits for the channel's shared prefetch, so that it
    /// competes with the others again.
    pub(super) fn pop_prefetch_waiter(&mut self) {
        let Some(id) = self.prefetch_waiters.pop_front() else {
            return;
        };
        match self
            .subscriptions
            .get_mut(&id)
            .filter(|state| !state.is_stopped())
        {
            Some(subscription) if subscription.is_paused() => self.paused.push(id),
            Some(subscription) => subscription.set_flow_state(FlowState::Flowing),
            None => {}
        }
        self.wake_partitions();
    }

    fn wake_partitions(&mut self) {
        self.subscriptions
            .values_mut()
            .for_each(SubscriptionState::wake_tasks);
    }
}
