//! Passes the gateway's questions about open transactions to the producers of this node.

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::Stored;
use messages::{PRODUCER_GROUP_HEADER, is_owned_by, owner_of, text};
use prost::Message;

use crate::driver::rpc::Checker;
use crate::handles::HiddenHandle;
use crate::message::to_message;
use crate::proto::{Command, TransactionCheck};
use crate::shared::Shared;
use crate::status::Status;

impl Checker for Shared {
    fn ask<'a>(
        &'a self,
        topic: &'a str,
        half: &'a Stored,
        only_proven: bool,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.ask_producer(topic, half, only_proven).await.is_some() })
    }
}

impl Shared {
    /// Asks one of this node's producers how the transaction of a half message has ended. `None` if no producer could be asked. The
    /// producer answers with EndTransaction, at any node.
    async fn ask_producer(&self, topic: &str, half: &Stored, only_proven: bool) -> Option<()> {
        let guard = self.gateway.guard();
        let now = self.now();
        let entry = half.entry();

        // This transaction belongs to a classic client, which the Remoting front end asks.
        if text(&entry.record(), PRODUCER_GROUP_HEADER).is_some() {
            return None;
        }

        let producers = self.sessions.all().into_iter().filter_map(|session| {
            let session = session.lock();
            let published =
                session.published.get(topic).filter(|it| it.is_proven || !only_proven)?;
            let (caller, commands) = session
                .stream
                .as_ref()
                .filter(|(_, it)| !it.is_closed() && now < session.alive_until)?;
            let may_write = guard.is_current(caller)
                && (guard.is_open() || is_owned_by(&entry.record(), &owner_of(caller)))
                && guard.permits(caller, Action::Write, Resource::topic(topic));
            may_write.then(|| (published.name.clone(), commands.clone()))
        });

        let producers: Vec<_> = producers.collect();
        let (name, commands) = producers.get(self.random.below(producers.len()))?;
        let all_keys = false;
        let message = to_message(half, topic, name, all_keys);
        let hidden = HiddenHandle {
            partition: half.partition,
            offset: half.offset,
            due: 0,
            message_id: &message.system.message_id,
        };
        let check = Some(TransactionCheck { transaction_id: hidden.to_string(), message });
        let command = Command { status: Status::ok(), settings: None, check }.encode_to_vec();
        commands.send(command).await.ok()
    }
}
