//! Consumes a queue for the command line, as a client with acknowledgements would.

use std::future::poll_fn;
use std::task::Poll;

use broker::access::Action;
use broker::topology::Target;
use fields::Table;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::{Eviction, Kind, Result, unavailable};
use insight::subscriptions::{self, RECEIVED_BYTES_MAX, ReceivedMessage, Subscriber};
use listeners::ConnectionWriter;
use serde_json::Value as Json;

use super::definitions::field_to_json;
use crate::agent::AmqpAgent;
use crate::driver::rpc::{Outcome, SubscriptionOptions};
use crate::session::connection::{BindingChange, NewQueue, VhostConnection};
use crate::session::receiver::{Delivery, FlowControl, Receiver, ReceiverEvent, SubscriptionId};

/// A consumer that the broker runs on behalf of the command line.
struct CliConsumer {
    connection: VhostConnection,
    receiver: Receiver,
    subscription: SubscriptionId,
    eviction: BoxFuture<'static, Eviction>,
}

impl AmqpAgent {
    /// Starts a consumer for the command line, and returns the token with which the command polls
    /// it. Without an `exchange`, `name` is the queue. With one, `name` is a binding key for a new
    /// queue that ends with the subscription.
    #[env::boxed]
    pub async fn start_cli_consumer(
        &self,
        vhost: &str,
        exchange: Option<&str>,
        name: &str,
    ) -> Result<String> {
        subscriptions::open(self, self.open_cli_consumer(vhost, exchange, name)).await
    }

    /// Subscribes to the queue `name`, or with an `exchange` to a new exclusive queue that is bound
    /// with the key `name`.
    async fn open_cli_consumer(
        &self,
        vhost: &str,
        exchange: Option<&str>,
        name: &str,
    ) -> Result<CliConsumer> {
        let connection = self.clone().connect(vhost)?;
        let mut queue = name.to_owned();
        if let Some(exchange) = exchange {
            connection.authorized_exchange(exchange, Action::Read)?;
            let exclusive_queue = NewQueue {
                is_exclusive: true,
                ..NewQueue::default()
            };
            let target = connection
                .declare_queue(exclusive_queue)
                .await?
                .0
                .declaration
                .name
                .local
                .clone();
            queue = target.to_string();
            connection
                .set_binding(
                    exchange,
                    name,
                    Target::Queue(target),
                    Table::default(),
                    BindingChange::Bind,
                )
                .await?;
        }

        Kind::Conflict.ensure(
            !connection.authorized_queue(&queue, Action::Read)?.declaration.is_auto_delete,
            "This queue is deleted with its last consumer, and its other messages with it. Use 'walser backlog --peek'.",
        )?;

        let mut receiver = Receiver::new(connection.clone(), ConnectionWriter::default());
        let options = SubscriptionOptions {
            tag: self.client_id().to_string(),
            ..SubscriptionOptions::default()
        };
        // No credit yet: each poll of the command line grants its own.
        let subscription = receiver
            .subscribe(&queue, options, FlowControl::Credit(0))
            .await?;
        let eviction = connection.until_evicted().boxed();
        Ok(CliConsumer {
            connection,
            receiver,
            subscription,
            eviction,
        })
    }
}

impl Subscriber for CliConsumer {
    /// Grants credit for `max` messages, and waits until at least one has arrived. Fails if the
    /// subscription ends, or the node closes its connections.
    fn next_messages(&mut self, max: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>> {
        self.receiver
            .set_flow_control(self.subscription, FlowControl::Credit(max));
        Box::pin(poll_fn(|context| {
            if self.eviction.poll_unpin(context).is_ready() {
                return Poll::Ready(Err(unavailable("The node stops, or has lost its cluster.")));
            }

            let mut messages = Vec::new();
            let mut bytes = 0;
            while bytes < RECEIVED_BYTES_MAX
                && let Poll::Ready(event) = self.receiver.poll(context)
            {
                match event {
                    ReceiverEvent::Delivery(delivery) => {
                        bytes += delivery.record_bytes().len();
                        messages.push(to_received_message(&delivery));
                    }
                    ReceiverEvent::Ended(_, error) => return Poll::Ready(Err(error)),
                    ReceiverEvent::Drained(_) => {}
                }
            }
            if messages.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(Ok(messages))
            }
        }))
    }

    fn settle(&mut self) {
        self.receiver
            .settle(0..=self.receiver.last_tag(), Outcome::Accept, None);
    }

    fn evicted(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.eviction.as_mut().map(drop))
    }

    /// Releases the unsettled messages, and closes the subscription and the connection.
    fn close(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            // The operator has not seen the unsettled messages, so their deliveries must not count
            // against a delivery limit.
            self.receiver.settle(0..=u64::MAX, Outcome::Release, None);
            let close_result = self.receiver.close().await;
            self.connection.close().await;
            close_result
        })
    }
}

/// Converts a delivery for the command line. All header values become strings.
fn to_received_message(delivery: &Delivery) -> ReceivedMessage {
    let message = delivery.message();
    let headers = message
        .parsed_properties()
        .headers
        .into_iter()
        .flatten()
        .map(|(name, value)| {
            let text = match field_to_json(value) {
                Json::String(text) => text,
                other => other.to_string(),
            };
            (String::from_utf8_lossy(name).into_owned(), text)
        });
    ReceivedMessage {
        name: message.key.to_owned(),
        headers: headers.collect(),
        payload: message.body.to_vec(),
    }
}
