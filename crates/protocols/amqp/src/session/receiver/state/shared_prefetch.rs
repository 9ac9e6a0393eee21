//! The prefetch that all consumers of a channel share. The channel alone decides who uses it.
//!
//! Every subscription may ask for all that is free, because the channel cannot know which queue has messages. One whose messages
//! then find the prefetch used up gives them back at once, and waits for a *turn*. In its turn, no other subscription asks for any.

use super::ChannelState;
use crate::session::receiver::events::Subscription;
use crate::session::receiver::subscription::{Flow, SubscriptionState};

impl ChannelState {
    pub(in crate::session::receiver) fn share_prefetch(&mut self, count: u32) {
        self.shared_prefetch = count;
        self.was_prefetch_full = self.is_prefetch_full();
        self.wake_partitions();
    }

    /// How much of the shared prefetch a subscription may ask for. `None` if the channel has no such limit.
    pub fn shared_prefetch_for(&self, id: Subscription) -> Option<u32> {
        let used = u32::try_from(self.unsettled.consumed()).unwrap_or(u32::MAX);
        let may_ask = self.turns.front().is_none_or(|first| *first == id);
        let free = if may_ask { self.shared_prefetch.saturating_sub(used) } else { 0 };
        (self.shared_prefetch > 0).then_some(free)
    }

    pub(super) fn is_prefetch_full(&self) -> bool {
        self.shared_prefetch > 0 && self.unsettled.consumed() >= self.shared_prefetch as usize
    }

    /// Wakes all partitions if the shared prefetch has filled up, or has got room.
    pub(super) fn announce_prefetch(&mut self) {
        let is_full = self.is_prefetch_full();
        if is_full != self.was_prefetch_full {
            self.was_prefetch_full = is_full;
            self.wake_partitions();
        }
    }

    /// Gives a subscription's messages back to their queue, where other channels can take them, and puts it last in the turns.
    pub(super) fn await_turn(&mut self, id: Subscription) {
        if let Some(subscription) = self.subscriptions.get_mut(&id) {
            subscription.set_flow(Flow::Parked);
            self.turns.retain(|other| *other != id);
            self.turns.push_back(id);
        }
    }

    /// Begins the next turn once there is room, and ends a turn once its messages are delivered.
    pub(super) fn pass_turn(&mut self) {
        let is_full = self.is_prefetch_full();
        while let Some(id) = self.turns.front() {
            let first = self.subscriptions.get_mut(id).filter(|it| !it.is_stopped());
            if let Some(subscription) = first {
                // All messages that were on their way are given back first, so the order holds.
                if !subscription.has_received_all() || !subscription.mailbox.is_empty() {
                    return;
                }
                if subscription.is_parked() {
                    if !is_full {
                        subscription.set_flow(Flow::InTurn);
                    }
                    return;
                }
            }
            self.end_turn();
        }
    }

    /// Lets the first subscription of the turns compete with the others again.
    pub(super) fn end_turn(&mut self) {
        let Some(id) = self.turns.pop_front() else { return };
        match self.subscriptions.get_mut(&id).filter(|it| !it.is_stopped()) {
            Some(subscription) if subscription.is_parked() => self.parked.push(id),
            Some(subscription) => subscription.set_flow(Flow::Flowing),
            None => {}
        }
        self.wake_partitions();
    }

    fn wake_partitions(&mut self) {
        self.subscriptions.values_mut().for_each(SubscriptionState::wake);
    }
}
