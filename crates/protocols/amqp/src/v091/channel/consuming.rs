//! The consumers of a channel: deliveries, and what the client says about them.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::topology::QueueType;
use fields::{Properties, Table, TableBuilder, Value};

use super::Channel;
use super::mode::ChannelMode;
use crate::driver::rpc::{Outcome, SubscriptionOptions};
use crate::message::Message;
use crate::naming::DIRECT_REPLY_QUEUE;
use crate::session::receiver::{Delivery, FlowControl, ReceiverEvent, Settlement, SubscriptionId};
use crate::v091::codec::{Field, Method, MethodId, header_frame_bytes, put_content, put_method};
use crate::v091::exception::{Exception, ReplyCode};

const BASIC_CANCEL: MethodId = (60, 30);
const BASIC_DELIVER: MethodId = (60, 60);
const BASIC_GET_OK: MethodId = (60, 71);
const BASIC_GET_EMPTY: MethodId = (60, 72);

impl Channel {
    /// Performs `basic.qos`, `consume`, `cancel`, `get` or `recover`. `response_id` is `None` with
    /// `no-wait`.
    pub(super) async fn handle_consumer_method(
        &mut self,
        method: Method<'_>,
        response_id: Option<MethodId>,
    ) -> Result<(), Exception> {
        match method {
            Method::Qos {
                size,
                count,
                is_global,
            } => {
                ReplyCode::NOT_IMPLEMENTED
                    .ensure(size == 0, format_args!("prefetch_size!=0 ({size})"))?;
                if is_global {
                    self.receiver.set_shared_prefetch(count.into());
                } else {
                    self.set_consumer_prefetch(count);
                }
                self.update_probe();
                self.respond(response_id, &[]);
            }
            Method::Consume {
                queue,
                tag,
                no_ack,
                is_exclusive,
                arguments,
            } => {
                let tag = if tag.is_empty() {
                    self.generate_tag()
                } else {
                    tag.to_owned()
                };
                ReplyCode::NOT_ALLOWED.ensure(
                    !self.subscriptions_by_tag.contains_key(&*tag),
                    format_args!("attempt to reuse consumer tag '{tag}'"),
                )?;

                let options = SubscriptionOptions {
                    tag: tag.clone(),
                    is_exclusive,
                    no_ack,
                    ..SubscriptionOptions::default()
                };
                let id = self
                    .subscribe(&self.resolve_queue_name(queue)?, options, arguments)
                    .await?;
                self.respond(response_id, &[Field::ShortString(&tag)]);
                let tag = Arc::<str>::from(tag);
                self.subscriptions_by_tag.insert(tag.clone(), id);
                self.tags_by_subscription.insert(id, tag);
            }
            Method::Cancel { tag } => {
                if let Some(id) = self.subscriptions_by_tag.remove(tag) {
                    self.tags_by_subscription.remove(&id);
                    self.reply_consumer.take_if(|(consumer, _)| *consumer == id);
                    self.receiver.cancel(id).await?;
                }
                self.respond(response_id, &[Field::ShortString(tag)]);
            }
            Method::Get { queue, no_ack } => {
                let queue = self.resolve_queue_name(queue)?;
                self.reject_for_stream_queue(&queue, "basic.get")?;
                match self.receiver.get(&queue, no_ack).await? {
                    Some((delivery, ready_count)) => self.send_delivery(
                        &delivery,
                        BASIC_GET_OK,
                        None,
                        Some(Field::count(ready_count.max(0))),
                    ),
                    None => self.send_method(BASIC_GET_EMPTY, &[Field::ShortString("")]),
                }
            }
            Method::Recover { requeues } => {
                ReplyCode::NOT_IMPLEMENTED.ensure(requeues, "requeue=false")?;
                self.recover();
                self.respond(response_id, &[]);
            }
            _ => {}
        }
        Ok(())
    }

    fn generate_tag(&self) -> String {
        let env = self.setup.connection.agent().gateway().env();
        format!("amq.ctag-{}", broker::security::random_text(env))
    }

    /// Handles `basic.recover`: requeues all unsettled messages but those that the open transaction
    /// has settled.
    fn recover(&mut self) {
        let mut settled_ranges = match &self.mode {
            ChannelMode::Transactions(transaction) => Vec::from_iter(
                transaction
                    .settlements
                    .iter()
                    .map(|settlement| &settlement.tags),
            ),
            _ => Vec::new(),
        };
        settled_ranges.sort_unstable_by_key(|tags| tags.start());

        let mut next_tag = 1;
        for tags in settled_ranges {
            self.receiver.settle(
                next_tag..=tags.start().saturating_sub(1),
                Outcome::Requeue,
                None,
            );
            next_tag = next_tag.max(tags.end() + 1);
        }
        self.receiver
            .settle(next_tag..=u64::MAX, Outcome::Requeue, None);
    }

    /// Sets the prefetch count for new consumers, and for running ones if the client relies on
    /// that.
    fn set_consumer_prefetch(&mut self, count: u16) {
        self.prefetch = count;
        if self.setup.qos_applies_to_running_consumers {
            for id in self.tags_by_subscription.keys() {
                self.receiver
                    .set_flow_control(*id, FlowControl::Prefetch(count.into()));
            }
        }
    }

    /// Subscribes to a queue, or to RabbitMQ's direct replies, with the arguments of
    /// `basic.consume`.
    async fn subscribe(
        &mut self,
        queue: &str,
        options: SubscriptionOptions,
        arguments: Table<'_>,
    ) -> Result<SubscriptionId, Exception> {
        if queue == DIRECT_REPLY_QUEUE {
            ReplyCode::PRECONDITION_FAILED
                .ensure(self.reply_consumer.is_none(), "reply consumer already set")?;
            ReplyCode::PRECONDITION_FAILED
                .ensure(options.no_ack, "reply consumer cannot acknowledge")?;
            let (id, address) = self.receiver.subscribe_to_replies()?;
            self.reply_consumer = Some((id, address));
            return Ok(id);
        }

        let invalid = || {
            ReplyCode::PRECONDITION_FAILED
                .exception(format_args!("invalid arg 'x-priority' for queue '{queue}'"))
        };
        let priority = arguments
            .get("x-priority")
            .map_or(Some(0), Value::as_integer)
            .ok_or_else(invalid)?;
        let options = self.with_stream_options(
            queue,
            SubscriptionOptions {
                priority,
                ..options
            },
            arguments,
        )?;
        Ok(self
            .receiver
            .subscribe(queue, options, FlowControl::Prefetch(self.prefetch.into()))
            .await?)
    }

    /// Handles `basic.ack`, `reject` or `nack`. In a transaction, the settlement waits for the
    /// commit.
    pub(super) fn handle_settlement(&mut self, method: &Method<'_>) -> Result<(), Exception> {
        let (tag, is_multiple, outcome) = match *method {
            Method::Ack { tag, is_multiple } => (tag, is_multiple, Outcome::Accept),
            Method::Nack {
                tag,
                is_multiple,
                requeues,
            } => (
                tag,
                is_multiple,
                if requeues {
                    Outcome::Requeue
                } else {
                    Outcome::Reject
                },
            ),
            _ => return Ok(()),
        };

        // Tag 0 with `multiple` means all outstanding deliveries.
        let is_all = is_multiple && tag == 0;
        let is_settled_in_transaction = matches!(&self.mode, ChannelMode::Transactions(transaction) if transaction.has_settled(tag));
        ReplyCode::PRECONDITION_FAILED.ensure(
            is_all || (self.receiver.is_unsettled(tag) && !is_settled_in_transaction),
            format_args!("unknown delivery tag {tag}"),
        )?;

        let first = if is_multiple { 0 } else { tag };
        let last = if is_all {
            self.receiver.last_tag()
        } else {
            tag
        };
        let tags = first..=last;
        match &mut self.mode {
            ChannelMode::Transactions(transaction) => {
                transaction.add_settlement(Settlement {
                    tags,
                    outcome,
                    only_subscription: None,
                })?;
            }
            _ => self.receiver.settle(tags, outcome, None),
        }
        Ok(())
    }

    /// Writes deliveries and consumer cancellations while the output accepts more. Fails if an
    /// acknowledgement has timed out.
    pub(super) fn write_deliveries(&mut self, context: &mut Context<'_>) -> Result<(), Exception> {
        while self.setup.writer.has_send_capacity(context)
            && let Poll::Ready(event) = self.receiver.poll(context)
        {
            match event {
                ReceiverEvent::Delivery(delivery) => {
                    let tag = self
                        .tags_by_subscription
                        .get(&delivery.subscription)
                        .map_or("", |tag| tag);
                    self.send_delivery(
                        &delivery,
                        BASIC_DELIVER,
                        Some(Field::ShortString(tag)),
                        None,
                    );
                }
                ReceiverEvent::Ended(id, _) => {
                    self.reply_consumer.take_if(|(consumer, _)| *consumer == id);
                    let Some(tag) = self.tags_by_subscription.remove(&id) else {
                        continue;
                    };
                    self.subscriptions_by_tag.remove(&tag);
                    if self.setup.supports_cancel_notify {
                        self.send_method(BASIC_CANCEL, &[Field::ShortString(&tag), Field::Byte(1)]);
                    }
                }
                ReceiverEvent::Drained(_) => {}
            }
        }
        Ok(self.receiver.poll_timers(context)?)
    }

    /// Writes a message as the method `id`: `basic.deliver`, which begins with `consumer_tag`, or
    /// `basic.get-ok`, which ends with `message_count`. Exactly one of the two is given.
    fn send_delivery(
        &self,
        delivery: &Delivery,
        id: MethodId,
        consumer_tag: Option<Field<'_>>,
        message_count: Option<Field<'_>>,
    ) {
        let message = delivery.message();
        let tag = Field::LongLong(delivery.tag);
        let redelivered = Field::Byte(delivery.is_redelivered().into());
        // The absent one of the two fields gets a placeholder, which is cut off below.
        let fields = [
            consumer_tag.unwrap_or(tag),
            tag,
            redelivered,
            Field::ShortString(message.exchange),
            Field::ShortString(message.key),
            message_count.unwrap_or(tag),
        ];

        let is_quorum = delivery
            .queue
            .as_ref()
            .is_some_and(|queue| queue.arguments.kind == QueueType::Quorum);
        let mut properties = Cow::Borrowed(&*message.properties);
        if is_quorum && delivery.failed_deliveries() > 0 {
            properties = with_delivery_count(&message, delivery).into();
        }
        // A client may close its connection because of a frame above the negotiated size.
        if message.has_derived_id && header_frame_bytes(&properties) > self.setup.frame_bytes_max {
            properties = without_message_id(&properties).into();
        }

        self.setup.writer.write(|output| {
            put_method(
                output,
                self.channel_number,
                id,
                if consumer_tag.is_some() {
                    &fields[..5]
                } else {
                    &fields[1..]
                },
            );
            put_content(
                output,
                self.channel_number,
                self.setup.frame_bytes_max,
                &properties,
                message.body,
                Some(delivery.record_bytes()),
            );
        });
        self.receiver.mark_delivery_written();
    }
}

/// Encodes a message's properties with `x-delivery-count`, by which quorum queues say how often a
/// message came back.
fn with_delivery_count(message: &Message<'_>, delivery: &Delivery) -> Vec<u8> {
    const NAME: &[u8] = b"x-delivery-count";
    let properties = message.parsed_properties();
    let other_headers = properties
        .headers
        .into_iter()
        .flatten()
        .filter(|(name, _)| *name != NAME);
    let headers: TableBuilder = other_headers
        .chain([(NAME, Value::long(delivery.failed_deliveries().into()))])
        .collect();
    Properties {
        headers: Some(headers.table()),
        ..properties
    }
    .encode()
}

fn without_message_id(properties: &[u8]) -> Vec<u8> {
    Properties {
        message_id: None,
        ..Properties::parse(properties).unwrap_or_default()
    }
    .encode()
}
