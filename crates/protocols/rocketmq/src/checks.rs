//! Sends transaction checks to the gRPC producers that are connected to this node.

use broker::access::{Action, Resource};
use futures_util::future::BoxFuture;
use gateway::StoredRecord;
use messages::{PRODUCER_GROUP_HEADER, header_text, is_owned_by, owner_hash};
use prost::Message;

use crate::driver::rpc::{ProducerFilter, TransactionChecker};
use crate::handles::PendingMessageHandle;
use crate::message::{MessageGroupKeys, to_message};
use crate::proto::{Command, TransactionCheck};
use crate::shared::GrpcServerState;
use crate::status::Status;

impl TransactionChecker for GrpcServerState {
    fn send_check<'a>(
        &'a self,
        topic: &'a str,
        half: &'a StoredRecord,
        filter: ProducerFilter,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.send_check_to_producer(topic, half, filter)
                .await
                .is_some()
        })
    }
}

impl GrpcServerState {
    /// Asks a random eligible producer on this node whether to commit `half_message`, the message
    /// of an open transaction. The producer replies with EndTransaction, at any node. Returns
    /// `None` if no check was sent.
    async fn send_check_to_producer(
        &self,
        topic: &str,
        half_message: &StoredRecord,
        filter: ProducerFilter,
    ) -> Option<()> {
        let auth = self.gateway.guard();
        let now = self.now();
        let entry = half_message.entry();

        // A producer group marks the transaction of a classic client, which the Remoting listener
        // checks instead.
        if header_text(&entry.record(), PRODUCER_GROUP_HEADER).is_some() {
            return None;
        }

        let producers = self.sessions.all().into_iter().filter_map(|session| {
            let session = session.lock();
            let published = session
                .producer_topics
                .get(topic)
                .filter(|published| filter.accepts(published.has_checker))?;
            let (caller, commands) = session
                .telemetry_stream
                .as_ref()
                .filter(|(_, commands)| !commands.is_closed() && now < session.alive_until)?;
            // With authentication on, only the user who sent the message may see it and decide.
            let may_write = auth.is_login_current(caller)
                && (auth.is_auth_disabled() || is_owned_by(&entry.record(), &owner_hash(caller)))
                && auth.permits(caller, Action::Write, Resource::topic(topic));
            may_write.then(|| (published.name.clone(), commands.clone()))
        });

        let producers: Vec<_> = producers.collect();
        let (client_topic_name, commands) = producers.get(self.random.below(producers.len()))?;
        let message = to_message(
            half_message,
            topic,
            client_topic_name,
            MessageGroupKeys::RocketMqOnly,
        );
        let handle = PendingMessageHandle {
            partition: half_message.partition,
            offset: half_message.offset,
            deliver_at_ms: 0,
            message_id: &message.system.message_id,
        };
        let check = Some(TransactionCheck {
            transaction_id: handle.to_string(),
            message,
        });
        let command = Command {
            status: Status::ok(),
            settings: None,
            check,
        }
        .encode_to_vec();
        commands.send(command).await.ok()
    }
}
