//! Passes notifications and the checks of transactions to the clients in the [`Directory`].

use std::sync::Arc;

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::Stored;
use messages::{PRODUCER_GROUP_HEADER, is_owned_by, owner_of, text};

use super::client::{Directory, Role};
use super::outgoing::check_of;
use crate::driver::rpc::{Checker, Notification, NotificationSink};

impl Directory {
    /// Sends a half message to a producer of its group. The producer answers by ending the transaction, at any node.
    /// Returns `None` if no producer could be asked.
    fn ask_producer(&self, topic: &str, half: &Stored, only_proven: bool) -> Option<()> {
        let entry = half.entry();
        let guard = self.gateway.guard();
        let record = entry.record();
        let group: Arc<str> = text(&record, PRODUCER_GROUP_HEADER)?.into();
        let mut producers = self.clients(&Role::Producer(group.clone()));
        producers.retain(|client| {
            let state = client.state.lock();
            let Some(producing) = state.producers.get(&group) else { return false };
            let caller = producing.agent.caller();
            (producing.is_proven || !only_proven)
                && guard.is_current(caller)
                && (guard.is_open() || is_owned_by(&record, &owner_of(caller)))
                && guard.permits(caller, Action::Write, Resource::topic(topic))
        });

        let random = usize::try_from(self.gateway.env().random.next_u64() >> 32).ok()?;
        let producer = producers.get(random.checked_rem(producers.len())?)?;
        producer.notify(check_of(half, topic, producer.endpoint.host).notice()).then_some(())
    }
}

impl Checker for Directory {
    fn ask<'a>(
        &'a self,
        topic: &'a str,
        half: &'a Stored,
        only_proven: bool,
    ) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(self.ask_producer(topic, half, only_proven).is_some()))
    }
}

impl NotificationSink for Directory {
    fn deliver(&self, notification: Notification) -> bool {
        let role = match &notification {
            Notification::Changed(group, _) => Role::Consumer(group.clone()),
            Notification::Moved(group, _) => Role::Reader(group.clone()),
            Notification::Reply(number, _) => Role::Requester(*number),
        };
        let clients = self.clients(&role);

        let mut is_delivered = !clients.is_empty();
        for client in clients {
            match &notification {
                Notification::Changed(group, fingerprint) => {
                    client.note_members(group, *fingerprint);
                }
                Notification::Moved(group, offsets) => client.move_to(group, offsets),
                Notification::Reply(_, bytes) => is_delivered = client.pass_reply(bytes),
            }
        }
        is_delivered
    }
}
