//! Passes notifications and transaction checks to the clients in the [`ClientRegistry`].

use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::StoredRecord;
use messages::{PRODUCER_GROUP_HEADER, header_text, is_owned_by, owner_hash};

use super::client::{ClientRegistry, Role};
use super::outgoing::transaction_check_request;
use crate::driver::rpc::{Notification, NotificationSink, ProducerFilter, TransactionChecker};

impl ClientRegistry {
    /// Asks a random eligible member of the message's producer group whether to commit
    /// `half_message`, the message of an open transaction. The producer replies by ending the
    /// transaction, at any node. Returns `None` if no check was sent.
    fn send_check_to_producer(
        &self,
        topic: &str,
        half_message: &StoredRecord,
        filter: ProducerFilter,
    ) -> Option<()> {
        let entry = half_message.entry();
        let auth = self.gateway.guard();
        let record = entry.record();
        let group: Arc<str> = header_text(&record, PRODUCER_GROUP_HEADER)?.into();
        let mut producers = self.clients_with_role(&Role::Producer(group.clone()));
        producers.retain(|client| {
            let state = client.state.lock();
            let Some(membership) = state.producers.get(&group) else {
                return false;
            };
            let caller = membership.agent.caller();
            // With authentication on, only the user who sent the message may see it and decide.
            filter.accepts(membership.has_checker)
                && auth.is_login_current(caller)
                && (auth.is_auth_disabled() || is_owned_by(&record, &owner_hash(caller)))
                && auth.permits(caller, Action::Write, Resource::topic(topic))
        });

        let random = usize::try_from(self.gateway.env().random.next_u64() >> 32).ok()?;
        let producer = producers.get(random.checked_rem(producers.len())?)?;
        producer
            .send_request(
                transaction_check_request(half_message, topic, producer.listener_address.host)
                    .notice(),
            )
            .then_some(())
    }
}

impl TransactionChecker for ClientRegistry {
    fn send_check<'a>(
        &'a self,
        topic: &'a str,
        half_message: &'a StoredRecord,
        filter: ProducerFilter,
    ) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(
            self.send_check_to_producer(topic, half_message, filter)
                .is_some(),
        ))
    }
}

impl NotificationSink for ClientRegistry {
    /// Passes a membership change, an offset reset or a reply to the connections on this node that
    /// it concerns. Returns whether a client got it.
    fn deliver(&self, notification: Notification) -> bool {
        let role = match &notification {
            Notification::MembersChanged(group, _) => Role::Consumer(group.clone()),
            Notification::OffsetsReset(group, _) => Role::Reader(group.clone()),
            Notification::Reply(connection_id, _) => Role::Requester(*connection_id),
        };
        let clients = self.clients_with_role(&role);

        let mut is_delivered = !clients.is_empty();
        for client in clients {
            match &notification {
                Notification::MembersChanged(group, members_hash) => {
                    client.notify_if_members_changed(group, *members_hash);
                }
                Notification::OffsetsReset(group, offsets) => client.reset_offsets(group, offsets),
                Notification::Reply(_, bytes) => is_delivered = client.send_reply(bytes),
            }
        }
        is_delivered
    }
}
