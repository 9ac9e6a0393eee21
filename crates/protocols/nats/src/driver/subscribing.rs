//! Adds and removes the subscriptions of this node's connections.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use subjects::Peer;

use super::clients::{Party, Refusal, Subscription};
use super::router::Board;
use super::signal::{Interest, Signal};
use super::sink::Round;
use super::table::{Member, Table};
use crate::limits::MEMBERS_MAX;

/// Subscriptions that are removed under one lock. Messages pass in between.
const REMOVED_MAX: usize = 256;

impl Board {
    /// Adds a subscription that its connection may have. As in NATS, a `sid` that is in use changes nothing.
    pub(crate) fn subscribe(
        self: &Arc<Board>,
        subscription: Subscription,
        round: &mut Round,
    ) -> Result<(), Refusal> {
        self.reap();
        let (subscription, mut table) = (Arc::new(subscription), self.table.write());
        let Subscription { id, party, sid, filter, queue, .. } = &*subscription;
        let (count, is_used) = {
            let all = party.subscriptions.lock();
            (all.len(), all.contains_key(sid))
        };
        if is_used {
            return Ok(());
        }
        if table.inboxes.is_foreign(filter, &party.who) {
            return Err(Refusal::Denied);
        }
        let members =
            |group| table.router.exactly(filter).members(Some(group), Some(self.here), 0).count();
        if queue.as_deref().is_some_and(|it| members(it) >= MEMBERS_MAX)
            || count >= self.node().config().nats.subscriptions_max
            || (queue.is_none() && !self.start_timer(&mut table, filter, &party.who.principal))
        {
            return Err(Refusal::TooMany);
        }
        table.router.insert(
            filter,
            queue.as_deref(),
            self.peer(*id),
            Member::Local(subscription.clone()),
        );
        party.subscriptions.lock().insert(sid.clone(), subscription.clone());
        let is_new = queue.is_some() || {
            let Table { plain, own, .. } = &mut *table;
            let (interest, count) = plain.entry(filter.clone()).or_insert((*id, 0));
            let is_new = !own.contains_key(interest);
            (*interest, *count) = (if is_new { *id } else { *interest }, *count + 1);
            is_new
        };
        if is_new {
            let (filter, queue, who) = (filter.clone(), queue.clone(), party.who.clone());
            self.announce(&mut table, Interest { id: *id, filter, queue, party: party.id, who });
        }
        if queue.is_none() {
            self.give_last(&table, &subscription, round);
        }
        Ok(())
    }

    /// Ends a subscription now, or once it has had `most` messages.
    pub(crate) fn unsubscribe(self: &Arc<Board>, party: &Party, sid: &[u8], most: u64) {
        let Some(subscription) = party.subscriptions.lock().get(sid).cloned() else { return };
        let mut table = self.table.write();
        subscription.most.store(most, Relaxed);
        if subscription.is_spent() {
            self.remove(&mut table, &subscription);
        }
    }

    /// Removes the subscriptions that have had their last message.
    pub(crate) fn reap(self: &Arc<Board>) {
        if self.has_spent.load(Relaxed) && self.has_spent.swap(false, Relaxed) {
            let (mut table, spent) = (self.table.write(), std::mem::take(&mut *self.spent.lock()));
            spent.iter().for_each(|it| self.remove(&mut table, it));
        }
    }

    /// Forgets a connection that has ended.
    pub(crate) fn dismiss(self: &Arc<Board>, party: &Party) {
        let all = Vec::from_iter(party.subscriptions.lock().values().cloned());
        let mut table = self.table.write();
        for some in all.chunks(REMOVED_MAX) {
            some.iter().for_each(|it| self.remove(&mut table, it));
            parking_lot::RwLockWriteGuard::bump(&mut table);
        }
        table.parties.remove(&party.id);
        if party.is_known.load(Relaxed) {
            table.others.keys().for_each(|node| self.tell(*node, &Signal::Gone(party.id)));
            drop(table);
            self.leave(|it| it == self.peer(party.id));
        }
    }

    fn remove(self: &Arc<Board>, table: &mut Table, subscription: &Subscription) {
        let Subscription { id, party, sid, filter, queue, .. } = subscription;
        {
            let mut all = party.subscriptions.lock();
            if all.get(sid).is_none_or(|it| it.id != *id) {
                return;
            }
            all.remove(sid);
        }
        subscription.most.store(0, Relaxed);
        table.router.remove(filter, queue.as_deref(), Peer { node: self.here, id: *id });
        match table.plain.get_mut(filter).filter(|_| queue.is_none()) {
            None => self.withdraw(table, *id),
            Some((_, count @ 2..)) => {
                *count -= 1;
                if table.timers.contains_key(filter) {
                    self.review_timer(table, filter);
                }
            }
            Some(&mut (interest, _)) => {
                table.plain.remove(filter);
                Board::stop_timer(table, filter);
                self.withdraw(table, interest);
            }
        }
    }
}
