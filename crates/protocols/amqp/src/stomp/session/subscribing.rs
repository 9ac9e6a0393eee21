//! SUBSCRIBE and UNSUBSCRIBE, MESSAGE, and ACK and NACK.

use std::sync::Arc;
use std::task::{Context, Poll};

use broker::access::{ScramHash, Secret};
use broker::topology::Target;
use fields::Table;

use super::Session;
use super::subscriber::{AckMode, Subscriber, parse_destination};
use crate::driver::rpc::{Outcome, StreamStart, SubscriptionOptions};
use crate::session::connection::{BindingChange, DeleteConditions, NewQueue};
use crate::session::receiver::{Delivery, FlowControl, ReceiverEvent, Settlement};
use crate::stomp::codec::{Frame, Version, Writer};
use crate::stomp::destination::{self, Destination};
use crate::stomp::error::{Error, error, require};
use crate::stomp::headers::{arguments_of, put_properties};

fn is_durable(frame: &Frame<'_>) -> bool {
    frame
        .bool_header("durable")
        .or(frame.bool_header("persistent"))
        == Some(true)
}

/// Derives the queue name of a durable subscription. Every connection finds it by the same id and
/// destination.
fn durable_queue_name(id: &str, exchange: &str, key: &str) -> String {
    let digest = ScramHash::Sha256.sign(
        &Secret::new(id),
        format!("{}:{exchange}{key}", exchange.len()).as_bytes(),
    );
    format!("stomp-subscription-{}", hex::encode(&digest.expose()[..16]))
}

/// Parses the header `x-stream-offset`, which says where a consumer of a stream queue begins.
/// `None` if it is absent.
fn parse_stream_offset(frame: &Frame<'_>) -> Result<Option<StreamStart>, Error> {
    let Some(text) = frame.header("x-stream-offset") else {
        return Ok(None);
    };
    let start = match text.split_once('=') {
        Some(("offset", offset)) => offset.parse().ok().map(StreamStart::Offset),
        Some(("timestamp", seconds)) => seconds
            .parse()
            .ok()
            .map(|seconds: i64| StreamStart::Time(seconds.saturating_mul(1_000))),
        _ => StreamStart::parse(text),
    };
    start.map(Some).ok_or_else(|| {
        error(
            "Invalid header",
            "'x-stream-offset' is first, last, next, offset=NUMBER or timestamp=SECONDS.",
        )
    })
}

impl Session {
    /// Handles `SUBSCRIBE`: declares and binds a queue if the destination calls for that, and
    /// starts to consume from it.
    pub(super) async fn subscribe(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        let destination = parse_destination(frame)?;
        let id = frame.header("id");
        let name = id.or(frame.header("destination")).unwrap_or_default();
        let is_new = self
            .subscribers
            .values()
            .all(|subscriber| subscriber.name != name);
        require(
            is_new,
            "Duplicated subscription identifier",
            format_args!("A subscription identified by '{name:.100}' already exists."),
        )?;

        let ack_mode = match frame.header("ack") {
            None | Some("auto") => AckMode::Auto,
            Some("client") => AckMode::Cumulative,
            Some("client-individual") => AckMode::Individual,
            Some(_) => {
                return Err(error(
                    "Invalid header",
                    "'ack' is auto, client or client-individual.",
                ));
            }
        };

        let options = SubscriptionOptions {
            tag: name.chars().take(255).collect(),
            priority: frame.number_header("x-priority")?.unwrap_or(0),
            no_ack: ack_mode == AckMode::Auto,
            stream_start: parse_stream_offset(frame)?,
            ..SubscriptionOptions::default()
        };

        let flow_control =
            FlowControl::Prefetch(frame.number_header("prefetch-count")?.unwrap_or(0));
        let queue: Arc<str> = match &destination {
            Destination::Queue(queue) => self
                .declare_queue_if_needed(queue, frame)
                .await
                .map(|()| queue.as_str().into())?,
            Destination::ExistingQueue(queue) => queue.as_str().into(),
            Destination::Exchange(..) => {
                let (exchange, key) = destination.route();
                self.declare_and_bind_queue(frame, exchange, key).await?
            }
        };

        let subscription = self
            .receiver
            .subscribe(&queue, options, flow_control)
            .await?;
        let is_to_exchange = matches!(destination, Destination::Exchange(..));
        let durable_queue = (is_durable(frame) && is_to_exchange).then_some(queue);
        self.subscribers.insert(
            subscription,
            Subscriber {
                name: name.to_owned(),
                has_id: id.is_some(),
                ack_mode,
                durable_queue,
            },
        );
        Ok(())
    }

    /// Declares the queue of a STOMP subscription to an exchange, binds it with `key`, and returns
    /// its name. Without `x-queue-name` or a durable id, the queue is a server-named exclusive one.
    async fn declare_and_bind_queue(
        &self,
        frame: &Frame<'_>,
        exchange: &str,
        key: &str,
    ) -> Result<Arc<str>, Error> {
        let is_durable = is_durable(frame);
        let arguments = arguments_of(frame)?;
        require(
            !is_durable || frame.header("id").is_some(),
            "Missing Header",
            "Header 'id' is required for durable subscriptions.",
        )?;
        // Fails before a queue is declared for an exchange that is missing or denied.
        self.connection
            .authorized_exchange(exchange, broker::access::Action::Read)?;

        let derived_name = if is_durable {
            frame
                .header("id")
                .map(|id| durable_queue_name(id, exchange, key))
        } else {
            None
        };
        let name = frame
            .header("x-queue-name")
            .or(derived_name.as_deref())
            .unwrap_or_default();
        let is_exclusive = name.is_empty() || frame.bool_header("exclusive") == Some(true);
        let is_auto_delete = frame.bool_header("auto-delete").unwrap_or(!is_durable);
        let (queue, _) = self
            .connection
            .declare_queue(NewQueue {
                name,
                is_durable,
                is_exclusive,
                is_auto_delete,
                arguments: arguments.table(),
            })
            .await?;

        let name = &queue.declaration.name.local;
        self.connection
            .set_binding(
                exchange,
                key,
                Target::Queue(name.clone()),
                Table::default(),
                BindingChange::Bind,
            )
            .await?;
        Ok(name.clone())
    }

    /// Handles `UNSUBSCRIBE`. The queue of a durable subscription is deleted only if this frame is
    /// marked as durable too.
    pub(super) async fn unsubscribe(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        let name = frame.header("id").or(frame.header("destination"));
        let name = name.ok_or_else(|| {
            error(
                "Missing destination or id",
                "UNSUBSCRIBE must include a 'destination' or 'id' header.",
            )
        })?;

        let removed = self
            .subscribers
            .extract_if(.., |_, subscriber| subscriber.name == name)
            .next();
        let (subscription, subscriber) = removed.ok_or_else(|| {
            error(
                "No subscription found",
                format_args!("Subscription '{name:.100}' not found."),
            )
        })?;
        self.reply_queues.remove(name);
        self.receiver.cancel(subscription).await?;
        // The client may still acknowledge its messages, and that has to stay cumulative.
        if subscriber.ack_mode == AckMode::Cumulative {
            self.ended_subscriptions.push(subscription);
        }

        // Each check scans all open messages, so a long list is pruned only when its length is a
        // power of two.
        if self.ended_subscriptions.len().is_power_of_two() {
            self.ended_subscriptions
                .retain(|ended| !self.receiver.unsettled_tags(*ended).is_empty());
        }
        if let Some(queue) = subscriber.durable_queue
            && is_durable(frame)
        {
            self.connection
                .delete_queue_with(&queue, DeleteConditions::NONE)
                .await?;
        }
        Ok(())
    }

    /// Translates a STOMP ACK or NACK to a settlement. With `ack:client` it covers all earlier
    /// messages of the subscription too. It has no effect on a message that is settled already.
    pub(super) fn parse_settlement(&self, frame: &Frame<'_>) -> Result<Settlement, Error> {
        // STOMP 1.2 has renamed the header. The other name is accepted too.
        let (id_header, fallback_header) = if self.version == Version::V12 {
            ("id", "message-id")
        } else {
            ("message-id", "id")
        };
        let id = frame.header(id_header).or(frame.header(fallback_header));
        let id = id.ok_or_else(|| {
            error(
                "Missing header",
                format_args!("{} must include the '{id_header}' header.", frame.command),
            )
        })?;

        let tag = id
            .strip_prefix(&self.id_prefix)
            .and_then(|digits| digits.parse().ok());
        let tag = tag.ok_or_else(|| {
            error(
                "Invalid header",
                format_args!(
                    "{} must include a valid '{id_header}' header.",
                    frame.command
                ),
            )
        })?;

        let outcome = match frame.command {
            "ACK" => Outcome::Accept,
            _ if frame.bool_header("requeue") == Some(false) => Outcome::Reject,
            _ => Outcome::Requeue,
        };
        let subscription = self.receiver.subscription_of(tag);
        let is_cumulative = subscription.is_some_and(|id| {
            self.subscribers.get(&id).map_or_else(
                || self.ended_subscriptions.contains(&id),
                |subscriber| subscriber.ack_mode == AckMode::Cumulative,
            )
        });
        Ok(Settlement {
            tags: if is_cumulative { 0 } else { tag }..=tag,
            outcome,
            only_subscription: subscription,
        })
    }

    /// Writes MESSAGE frames while the output accepts more. Fails if a subscription has ended, or
    /// an acknowledgement has timed out.
    pub(super) fn write_deliveries(&mut self, context: &mut Context<'_>) -> Result<(), Error> {
        while self.writer.has_send_capacity(context)
            && let Poll::Ready(event) = self.receiver.poll(context)
        {
            match event {
                ReceiverEvent::Delivery(delivery) => {
                    if let Some(subscriber) = self.subscribers.get(&delivery.subscription) {
                        self.send_message(subscriber, &delivery);
                    }
                }
                ReceiverEvent::Ended(_, cause) => {
                    return Err(error("Server cancelled subscription", cause.message));
                }
                ReceiverEvent::Drained(_) => {}
            }
        }
        Ok(self.receiver.poll_timers(context)?)
    }

    /// Writes a delivery to the client as a `MESSAGE` frame.
    fn send_message(&self, subscriber: &Subscriber, delivery: &Delivery) {
        let message = delivery.message();
        let id = format!("{}{}", self.id_prefix, delivery.tag);
        let queue = delivery
            .queue
            .as_ref()
            .map_or(message.key, |queue| &queue.declaration.name.local);
        self.writer.write(|output| {
            let mut frame = Writer::new(output, self.version, "MESSAGE");
            if subscriber.has_id {
                frame.header("subscription", &subscriber.name);
            }

            frame
                .header(
                    "destination",
                    &destination::for_delivery(message.exchange, message.key, queue),
                )
                .header("message-id", &id);
            frame.header(
                "redelivered",
                if delivery.is_redelivered() {
                    "true"
                } else {
                    "false"
                },
            );
            if subscriber.ack_mode != AckMode::Auto && self.version == Version::V12 {
                frame.header("ack", &id);
            }

            // For a message of the default exchange, the destination names only the queue. So a
            // different key needs its own header.
            if message.exchange.is_empty()
                && message.key != queue
                && message
                    .parsed_properties()
                    .header("x-routing-key")
                    .is_none()
            {
                frame.header("x-routing-key", message.key);
            }

            put_properties(&mut frame, &message.parsed_properties());
            frame.end_with_body(message.body, delivery.record_bytes());
        });
        self.receiver.mark_delivery_written();
    }
}
