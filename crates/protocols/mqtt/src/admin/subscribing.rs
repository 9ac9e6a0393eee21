//! Subscribes for the command line, as a client with a clean session would.

use std::future::poll_fn;
use std::task::Poll;

use broker::security::random_text;
use futures_util::future::BoxFuture;
use gateway::{Agent, Kind, Result, unavailable};
use insight::subscriptions::{self, RECEIVED_BYTES_MAX, ReceivedMessage, Subscriber};

use crate::agent::MqttAgent;
use crate::machine::{Progress, Subscription};
use crate::session::subscribing::{RetainHandling, SubscriptionRequest};
use crate::session::{AttachRequest, Session};

/// The approximate size of a message without its payload.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

struct CliSubscriber(Session);

impl MqttAgent {
    /// Subscribes to a filter, with its retained messages. Returns the token of the subscription.
    #[env::boxed]
    pub async fn subscribe(&self, filter: &str) -> Result<String> {
        subscriptions::open(self, self.open_subscriber(filter)).await
    }

    /// Opens a clean session with a random client id, and subscribes it to `filter` with QoS 1.
    async fn open_subscriber(&self, filter: &str) -> Result<CliSubscriber> {
        Kind::Invalid.ensure(
            names::is_valid_filter(filter) && !filter.starts_with("$share/") && !filter.starts_with("$queue/"),
            "A filter has levels between slashes. + and a final # are whole levels. The command cannot join a share.",
        )?;

        let gateway = self.gateway();
        let in_flight_max = 1;
        let client = format!("{}-{}", self.client_id(), random_text(gateway.env()));
        let agent = MqttAgent::new(Agent::new(
            gateway.clone(),
            self.caller().clone(),
            client.into(),
        ));
        let attach = AttachRequest {
            protocol_level: 5,
            is_clean: true,
            expiry_seconds: 0,
            will: None,
            in_flight_max,
        };
        let (mut session, _) = agent.attach(attach).await?;
        let subscription = Subscription {
            filter: filter.into(),
            qos: 1,
            ..Subscription::default()
        };
        let request = SubscriptionRequest {
            group: None,
            subscription,
            retain_handling: RetainHandling::Always,
        };
        session
            .subscribe(vec![request])
            .await?
            .into_iter()
            .collect::<Result<()>>()?;

        // Save the session at once, because the admin views list only saved subscriptions.
        session.save(Progress::default()).await?;
        Ok(CliSubscriber(session))
    }
}

impl Subscriber for CliSubscriber {
    /// Waits for messages, and returns those that are ready, up to about `RECEIVED_BYTES_MAX`.
    /// Expired ones are skipped. Fails once the session is evicted.
    fn next_messages(&mut self, _: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>> {
        let CliSubscriber(session) = self;
        Box::pin(poll_fn(|context| {
            if session.poll_eviction(context).is_ready() {
                return Poll::Ready(Err(unavailable("The node has ended the session.")));
            }

            let mut messages = Vec::new();
            let mut bytes = 0;
            let now_ms = session.agent().gateway().env().clock.wall_ms();
            while bytes < RECEIVED_BYTES_MAX
                && let Poll::Ready(delivery) = session.poll_next(context, 1)
            {
                let message = &delivery.message;
                if message
                    .expires_ms
                    .is_none_or(|expires_ms| expires_ms > now_ms)
                {
                    let headers = message
                        .properties
                        .iter()
                        .flat_map(|properties| properties.user.clone())
                        .collect();
                    bytes += MESSAGE_OVERHEAD_BYTES + message.payload.len();
                    messages.push(ReceivedMessage {
                        name: message.name.clone(),
                        headers,
                        payload: message.payload.to_vec(),
                    });
                }
            }
            if messages.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(Ok(messages))
            }
        }))
    }

    fn evicted(&mut self) -> BoxFuture<'_, ()> {
        let CliSubscriber(session) = self;
        Box::pin(poll_fn(move |context| {
            Session::poll_eviction(session, context).map(drop)
        }))
    }
}
