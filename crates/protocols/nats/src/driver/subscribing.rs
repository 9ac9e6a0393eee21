//! Adds and removes the subscriptions of this node's connections.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use subjects::Peer;

use super::clients::{ClientState, Refusal, Subscription};
use super::router::SubjectRouter;
use super::signal::{Interest, Signal};
use super::sink::Round;
use super::table::{Member, Table};
use crate::limits::MEMBERS_MAX;

/// Subscriptions that are removed under one lock. Messages pass in between.
const REMOVED_MAX: usize = 256;

impl SubjectRouter {
    /// Adds a subscription whose permission is checked already, and announces a new interest. As in NATS, a `sid` that is in use changes
    /// nothing.
    pub(crate) fn subscribe(
        self: &Arc<SubjectRouter>,
        subscription: Subscription,
        round: &mut Round,
    ) -> Result<(), Refusal> {
        self.reap();
        let subscription = Arc::new(subscription);
        let mut table = self.table.write();
        let Subscription { id, client, sid, filter, queue, .. } = &*subscription;
        let (count, is_used) = {
            let all = client.subscriptions.lock();
            (all.len(), all.contains_key(sid))
        };
        if is_used {
            return Ok(());
        }
        if table.inboxes.is_foreign(filter, &client.who) {
            return Err(Refusal::Denied);
        }

        let members =
            |group| table.router.exactly(filter).members(Some(group), Some(self.here), 0).count();
        if queue.as_deref().is_some_and(|it| members(it) >= MEMBERS_MAX)
            || count >= self.node().config().nats.subscriptions_max
            || (queue.is_none() && !self.start_timer(&mut table, filter, &client.who.principal))
        {
            return Err(Refusal::TooMany);
        }

        table.router.insert(
            filter,
            queue.as_deref(),
            self.peer(*id),
            Member::Local(subscription.clone()),
        );
        client.subscriptions.lock().insert(sid.clone(), subscription.clone());

        let is_new = queue.is_some() || {
            let Table { plain, own, .. } = &mut *table;
            let (interest, count) = plain.entry(filter.clone()).or_insert((*id, 0));
            let is_new = !own.contains_key(interest);
            *interest = if is_new { *id } else { *interest };
            *count += 1;
            is_new
        };

        if is_new {
            let filter = filter.clone();
            let queue = queue.clone();
            let who = client.who.clone();
            self.announce(&mut table, Interest { id: *id, filter, queue, client: client.id, who });
        }

        if queue.is_none() {
            self.give_last(&table, &subscription, round);
        }
        Ok(())
    }

    /// Ends a subscription now, or once it has had `most` messages.
    pub(crate) fn unsubscribe(
        self: &Arc<SubjectRouter>,
        client: &ClientState,
        sid: &[u8],
        most: u64,
    ) {
        let Some(subscription) = client.subscriptions.lock().get(sid).cloned() else { return };
        let mut table = self.table.write();
        subscription.most.store(most, Relaxed);
        if subscription.is_spent() {
            self.remove(&mut table, &subscription);
        }
    }

    /// Removes the subscriptions that have had their last message.
    pub(crate) fn reap(self: &Arc<SubjectRouter>) {
        if self.has_spent.load(Relaxed) && self.has_spent.swap(false, Relaxed) {
            let mut table = self.table.write();
            let spent = std::mem::take(&mut *self.spent.lock());
            for subscription in &spent {
                self.remove(&mut table, subscription);
            }
        }
    }

    /// Forgets a connection that has ended.
    pub(crate) fn dismiss(self: &Arc<SubjectRouter>, client: &ClientState) {
        let all = Vec::from_iter(client.subscriptions.lock().values().cloned());
        let mut table = self.table.write();
        for some in all.chunks(REMOVED_MAX) {
            for subscription in some {
                self.remove(&mut table, subscription);
            }
            parking_lot::RwLockWriteGuard::bump(&mut table);
        }

        table.clients.remove(&client.id);
        if client.is_known.load(Relaxed) {
            for node in table.others.keys() {
                self.tell(*node, &Signal::Gone(client.id));
            }
            drop(table);
            self.leave(|it| it == self.peer(client.id));
        }
    }

    /// Removes a subscription, unless it is gone already. With the last one of an interest, it withdraws that and stops its timer.
    fn remove(self: &Arc<SubjectRouter>, table: &mut Table, subscription: &Subscription) {
        let Subscription { id, client, sid, filter, queue, .. } = subscription;
        {
            let mut all = client.subscriptions.lock();
            if all.get(sid).is_none_or(|it| it.id != *id) {
                return;
            }
            all.remove(sid);
        }

        subscription.most.store(0, Relaxed);
        table.router.remove(filter, queue.as_deref(), Peer { node: self.here, id: *id });
        // Outside of queue groups, the subscriptions with the same filter share one interest, which counts them.
        let shared_interest = if queue.is_none() { table.plain.get_mut(filter) } else { None };
        match shared_interest {
            None => self.withdraw(table, *id),
            Some((_, count @ 2..)) => {
                *count -= 1;
                if table.timers.contains_key(filter) {
                    self.review_timer(table, filter);
                }
            }
            Some(&mut (interest, _)) => {
                table.plain.remove(filter);
                SubjectRouter::stop_timer(table, filter);
                self.withdraw(table, interest);
            }
        }
    }
}
