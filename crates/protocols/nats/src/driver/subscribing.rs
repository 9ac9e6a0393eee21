//! Adds and removes the subscriptions of this node's connections.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use subjects::Peer;

use super::clients::{ClientState, OperationError, Subscription};
use super::router::SubjectRouter;
use super::signal::{Interest, Signal};
use super::sink::DeliveryBatch;
use super::table::{RoutingTable, Subscriber};
use crate::limits::MEMBERS_MAX;

/// Subscriptions that are removed under one lock. Messages pass in between.
const REMOVALS_PER_LOCK: usize = 256;

impl SubjectRouter {
    /// Adds a subscription whose ACLs are checked already, and announces it to the other nodes. As
    /// in NATS, a `sid` that is in use changes nothing. Fails if the filter lies in another user's
    /// reply inbox, or if a limit is reached.
    pub(crate) fn subscribe(
        self: &Arc<SubjectRouter>,
        subscription: Subscription,
        batch: &mut DeliveryBatch,
    ) -> Result<(), OperationError> {
        self.remove_exhausted();
        let subscription = Arc::new(subscription);
        let mut table = self.table.write();
        let Subscription {
            id,
            client,
            sid,
            filter,
            queue,
            ..
        } = &*subscription;
        let (count, is_sid_in_use) = {
            let subscriptions = client.subscriptions.lock();
            (subscriptions.len(), subscriptions.contains_key(sid))
        };
        if is_sid_in_use {
            return Ok(());
        }
        if table
            .inbox_owners
            .is_owned_by_other(filter, &client.identity)
        {
            return Err(OperationError::Denied);
        }

        let member_count = |group| {
            table
                .subject_tree
                .with_exact_filter(filter)
                .members(Some(group), Some(self.node_id), 0)
                .count()
        };
        if queue
            .as_deref()
            .is_some_and(|group| member_count(group) >= MEMBERS_MAX)
            || count >= self.node().config().nats.subscriptions_max
        {
            return Err(OperationError::TooMany);
        }
        if queue.is_none() {
            let is_within_limit = self.start_timer(&mut table, filter, &client.identity.principal);
            if !is_within_limit {
                return Err(OperationError::TooMany);
            }
        }

        table.subject_tree.insert(
            filter,
            queue.as_deref(),
            self.local_peer(*id),
            Subscriber::Local(subscription.clone()),
        );
        client
            .subscriptions
            .lock()
            .insert(sid.clone(), subscription.clone());

        // Other nodes know each member of a queue group, but only one interest for all other
        // subscriptions with the same filter.
        let is_new = queue.is_some() || {
            let RoutingTable {
                ungrouped_filters: by_filter,
                local_interests,
                ..
            } = &mut *table;
            let (interest_id, count) = by_filter.entry(filter.clone()).or_insert((*id, 0));
            let is_new = !local_interests.contains_key(interest_id);
            if is_new {
                *interest_id = *id;
            }
            *count += 1;
            is_new
        };

        if is_new {
            let filter = filter.clone();
            let queue = queue.clone();
            let identity = client.identity.clone();
            self.announce_interest(
                &mut table,
                Interest {
                    id: *id,
                    filter,
                    queue,
                    client: client.id,
                    identity,
                },
            );
        }

        if queue.is_none() {
            self.deliver_last_value(&table, &subscription, batch);
        }
        Ok(())
    }

    /// Ends a subscription once it has had `max_messages` messages in all, which may be at once.
    pub(crate) fn unsubscribe(
        self: &Arc<SubjectRouter>,
        client: &ClientState,
        sid: &[u8],
        max_messages: u64,
    ) {
        let Some(subscription) = client.subscriptions.lock().get(sid).cloned() else {
            return;
        };
        let mut table = self.table.write();
        subscription.max_messages.store(max_messages, Relaxed);
        if subscription.is_exhausted() {
            self.remove_subscription(&mut table, &subscription);
        }
    }

    /// Removes the subscriptions that have had their last message.
    pub(crate) fn remove_exhausted(self: &Arc<SubjectRouter>) {
        // The plain load keeps the common case free of writes.
        if self.has_exhausted.load(Relaxed) && self.has_exhausted.swap(false, Relaxed) {
            let mut table = self.table.write();
            let exhausted = std::mem::take(&mut *self.exhausted_subscriptions.lock());
            for subscription in &exhausted {
                self.remove_subscription(&mut table, subscription);
            }
        }
    }

    /// Removes a closed connection with its subscriptions. If it was an actor's worker or session,
    /// tells the shards on all nodes.
    pub(crate) fn remove_client(self: &Arc<SubjectRouter>, client: &ClientState) {
        let subscriptions = Vec::from_iter(client.subscriptions.lock().values().cloned());
        let mut table = self.table.write();
        for chunk in subscriptions.chunks(REMOVALS_PER_LOCK) {
            for subscription in chunk {
                self.remove_subscription(&mut table, subscription);
            }
            // Let messages pass between the chunks.
            parking_lot::RwLockWriteGuard::bump(&mut table);
        }

        table.clients.remove(&client.id);
        if client.is_tracked_by_shards.load(Relaxed) {
            for node in table.remote_nodes.keys() {
                self.send_control(*node, &Signal::Disconnected(client.id));
            }
            // Actor shards must not be called under the table's lock.
            drop(table);
            self.handle_disconnects(|peer| peer == self.local_peer(client.id));
        }
    }

    /// Removes a subscription, unless it is gone already.
    ///
    /// Other nodes know it as an interest, which several subscriptions can share. If it was the
    /// last of them, this withdraws the interest from the other nodes, and stops the timer that a
    /// periodic service runs for the subject.
    fn remove_subscription(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        subscription: &Subscription,
    ) {
        let Subscription {
            id,
            client,
            sid,
            filter,
            queue,
            ..
        } = subscription;
        {
            let mut subscriptions = client.subscriptions.lock();
            if subscriptions
                .get(sid)
                .is_none_or(|current| current.id != *id)
            {
                return;
            }
            subscriptions.remove(sid);
        }

        // Tasks that still hold the subscription then deliver nothing more to it.
        subscription.max_messages.store(0, Relaxed);
        table.subject_tree.remove(
            filter,
            queue.as_deref(),
            Peer {
                node: self.node_id,
                id: *id,
            },
        );
        // Outside of queue groups, the subscriptions with the same filter share one interest, which
        // counts them.
        let shared_interest = if queue.is_none() {
            table.ungrouped_filters.get_mut(filter)
        } else {
            None
        };
        match shared_interest {
            None => self.withdraw_interest(table, *id),
            Some((_, count @ 2..)) => {
                *count -= 1;
                // The remaining subscribers may lack the permission that keeps the timer running.
                if table.timers.contains_key(filter) {
                    self.reauthorize_timer(table, filter);
                }
            }
            Some(&mut (interest, _)) => {
                table.ungrouped_filters.remove(filter);
                SubjectRouter::stop_timer(table, filter);
                self.withdraw_interest(table, interest);
            }
        }
    }
}
