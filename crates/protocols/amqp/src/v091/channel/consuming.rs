//! The consumers of a channel: deliveries, and what the client says about them.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::topology::QueueType;
use fields::{Properties, Table, TableBuilder, Value};

use super::Channel;
use super::mode::Mode;
use crate::driver::rpc::{Outcome, SubscriptionOptions};
use crate::message::Message;
use crate::naming::REPLY_QUEUE;
use crate::session::receiver::{Allowance, Delivery, Event, Settlement, Subscription};
use crate::v091::codec::{Field, Id, Method, header_frame_bytes, put_content, put_method};
use crate::v091::exception::{Code, Exception};

const BASIC_CANCEL: Id = (60, 30);
const BASIC_DELIVER: Id = (60, 60);
const BASIC_GET_OK: Id = (60, 71);
const BASIC_GET_EMPTY: Id = (60, 72);

impl Channel {
    /// Performs `basic.qos`, `consume`, `cancel`, `get` or `recover`. `answer` is `None` with `no-wait`.
    pub(super) async fn consume(
        &mut self,
        method: Method<'_>,
        answer: Option<Id>,
    ) -> Result<(), Exception> {
        match method {
            Method::Qos { size, count, is_global } => {
                Code::NOT_IMPLEMENTED
                    .unless(size == 0, format_args!("prefetch_size!=0 ({size})"))?;
                self.set_prefetch(count, is_global);
                self.show_settings();
                self.answer(answer, &[]);
            }
            Method::Consume { queue, tag, no_ack, is_exclusive, arguments } => {
                let tag = if tag.is_empty() { self.generate_tag() } else { tag.to_owned() };
                Code::NOT_ALLOWED.unless(
                    !self.consumers_by_tag.contains_key(&*tag),
                    format_args!("attempt to reuse consumer tag '{tag}'"),
                )?;

                let options = SubscriptionOptions {
                    tag: tag.clone(),
                    is_exclusive,
                    is_settled: no_ack,
                    ..SubscriptionOptions::default()
                };
                let id = self.subscribe(&self.queue_named(queue)?, options, arguments).await?;
                self.answer(answer, &[Field::Text(&tag)]);
                let tag = Arc::<str>::from(tag);
                self.consumers_by_tag.insert(tag.clone(), id);
                self.consumers.insert(id, tag);
            }
            Method::Cancel { tag } => {
                if let Some(id) = self.consumers_by_tag.remove(tag) {
                    self.consumers.remove(&id);
                    self.replies.take_if(|(consumer, _)| *consumer == id);
                    self.receiver.cancel(id).await?;
                }
                self.answer(answer, &[Field::Text(tag)]);
            }
            Method::Get { queue, no_ack } => {
                let queue = self.queue_named(queue)?;
                self.refuse_stream(&queue, "basic.get")?;
                match self.receiver.get(&queue, no_ack).await? {
                    Some((delivery, ready)) => self.send_delivery(
                        &delivery,
                        BASIC_GET_OK,
                        None,
                        Some(Field::count(ready.max(0))),
                    ),
                    None => self.send(BASIC_GET_EMPTY, &[Field::Text("")]),
                }
            }
            Method::Recover { requeues } => {
                Code::NOT_IMPLEMENTED.unless(requeues, "requeue=false")?;
                self.recover();
                self.answer(answer, &[]);
            }
            _ => {}
        }
        Ok(())
    }

    fn generate_tag(&self) -> String {
        let env = self.setup.connection.agent().gateway().env();
        format!("amq.ctag-{}", broker::security::random_text(env))
    }

    /// Requeues all messages but those that the open transaction has settled.
    fn recover(&mut self) {
        let mut settled = match &self.mode {
            Mode::Transactions(it) => Vec::from_iter(it.settlements.iter().map(|it| &it.tags)),
            _ => Vec::new(),
        };
        settled.sort_unstable_by_key(|it| it.start());

        let mut next = 1;
        for tags in settled {
            self.receiver.settle(next..=tags.start().saturating_sub(1), Outcome::Requeue, None);
            next = next.max(tags.end() + 1);
        }
        self.receiver.settle(next..=u64::MAX, Outcome::Requeue, None);
    }

    /// Applies `basic.qos`: to the whole channel if `is_global`, and otherwise to each new consumer.
    fn set_prefetch(&mut self, count: u16, is_global: bool) {
        if is_global {
            return self.receiver.share_prefetch(count.into());
        }
        self.prefetch = count;
        if self.setup.changes_prefetch {
            for id in self.consumers.keys() {
                self.receiver.allow(*id, Allowance::Prefetch(count.into()), false);
            }
        }
    }

    /// Subscribes to a queue or to direct replies, with the arguments of `basic.consume`.
    async fn subscribe(
        &mut self,
        queue: &str,
        options: SubscriptionOptions,
        arguments: Table<'_>,
    ) -> Result<Subscription, Exception> {
        if queue == REPLY_QUEUE {
            Code::PRECONDITION_FAILED
                .unless(self.replies.is_none(), "reply consumer already set")?;
            Code::PRECONDITION_FAILED
                .unless(options.is_settled, "reply consumer cannot acknowledge")?;
            let (id, address) = self.receiver.subscribe_to_replies()?;
            self.replies = Some((id, address));
            return Ok(id);
        }

        let invalid = || {
            Code::PRECONDITION_FAILED
                .because(format_args!("invalid arg 'x-priority' for queue '{queue}'"))
        };
        let priority =
            arguments.get("x-priority").map_or(Some(0), Value::as_integer).ok_or_else(invalid)?;
        let options = self.with_stream_options(
            queue,
            SubscriptionOptions { priority, ..options },
            arguments,
        )?;
        Ok(self
            .receiver
            .subscribe(queue, options, Allowance::Prefetch(self.prefetch.into()))
            .await?)
    }

    /// Takes `basic.ack`, `reject` or `nack`. In a transaction, the settlement waits for the commit.
    pub(super) fn settle(&mut self, method: &Method<'_>) -> Result<(), Exception> {
        let (tag, is_multiple, outcome) = match *method {
            Method::Ack { tag, is_multiple } => (tag, is_multiple, Outcome::Accept),
            Method::Nack { tag, is_multiple, requeues } => {
                (tag, is_multiple, if requeues { Outcome::Requeue } else { Outcome::Reject })
            }
            _ => return Ok(()),
        };

        let is_all = is_multiple && tag == 0;
        let is_settled = matches!(&self.mode, Mode::Transactions(it) if it.has_settled(tag));
        Code::PRECONDITION_FAILED.unless(
            is_all || (self.receiver.holds(tag) && !is_settled),
            format_args!("unknown delivery tag {tag}"),
        )?;

        let first = if is_multiple { 0 } else { tag };
        let last = if is_all { self.receiver.last_tag() } else { tag };
        let tags = first..=last;
        match &mut self.mode {
            Mode::Transactions(transaction) => {
                transaction.settle(Settlement { tags, outcome, only: None })?;
            }
            _ => self.receiver.settle(tags, outcome, None),
        }
        Ok(())
    }

    /// Writes deliveries and consumer cancellations while the output has room.
    pub(super) fn deliver(&mut self, context: &mut Context<'_>) -> Result<(), Exception> {
        while self.setup.outlet.has_room(context)
            && let Poll::Ready(event) = self.receiver.poll(context)
        {
            match event {
                Event::Delivery(delivery) => {
                    let tag = self.consumers.get(&delivery.subscription).map_or("", |it| it);
                    self.send_delivery(&delivery, BASIC_DELIVER, Some(Field::Text(tag)), None);
                }
                Event::Ended(id, _) => {
                    self.replies.take_if(|(consumer, _)| *consumer == id);
                    let Some(tag) = self.consumers.remove(&id) else { continue };
                    self.consumers_by_tag.remove(&tag);
                    if self.setup.knows_cancel {
                        self.send(BASIC_CANCEL, &[Field::Text(&tag), Field::Byte(1)]);
                    }
                }
                Event::Drained(_) => {}
            }
        }
        Ok(self.receiver.poll_timers(context)?)
    }

    /// Writes a message as `basic.deliver`, whose `first` field is the consumer tag, or as `basic.get-ok`,
    /// whose `last` is the message count.
    fn send_delivery(
        &self,
        delivery: &Delivery,
        id: Id,
        first: Option<Field<'_>>,
        last: Option<Field<'_>>,
    ) {
        let message = delivery.message();
        let tag = Field::Tag(delivery.tag);
        let redelivered = Field::Byte(delivery.is_redelivered().into());
        let fields = [
            first.unwrap_or(tag),
            tag,
            redelivered,
            Field::Text(message.exchange),
            Field::Text(message.key),
            last.unwrap_or(tag),
        ];

        let is_quorum =
            delivery.queue.as_ref().is_some_and(|it| it.rules.kind == QueueType::Quorum);
        let mut properties = Cow::Borrowed(&*message.properties);
        if is_quorum && delivery.failures() > 0 {
            properties = with_count(&message, delivery).into();
        }
        // A client may close its connection because of a frame above the negotiated size.
        if message.has_derived_id && header_frame_bytes(&properties) > self.setup.frame_bytes_max {
            properties = without_id(&properties).into();
        }

        self.setup.outlet.write(|output| {
            put_method(
                output,
                self.number,
                id,
                if first.is_some() { &fields[..5] } else { &fields[1..] },
            );
            put_content(
                output,
                self.number,
                self.setup.frame_bytes_max,
                &properties,
                message.body,
                Some(delivery.bytes()),
            );
        });
        self.receiver.note_written();
    }
}

/// The properties with `x-delivery-count`, by which quorum queues say how often a message came back.
fn with_count(message: &Message<'_>, delivery: &Delivery) -> Vec<u8> {
    const NAME: &[u8] = b"x-delivery-count";
    let properties = message.parsed();
    let others = properties.headers.into_iter().flatten().filter(|(name, _)| *name != NAME);
    let headers: TableBuilder =
        others.chain([(NAME, Value::long(delivery.failures().into()))]).collect();
    Properties { headers: Some(headers.table()), ..properties }.encode()
}

fn without_id(properties: &[u8]) -> Vec<u8> {
    Properties { message_id: None, ..Properties::parse(properties).unwrap_or_default() }.encode()
}
