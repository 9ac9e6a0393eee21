//! A *round* is a batch of published messages that are stored together, each in all the queues that it is routed to.
//!
//! A round has each record once, under a *number*, which is its index. Queues that get all records share one encoded batch, so a fan-out
//! takes little memory.

use super::rpc::DirectReplies;
use crate::message::SelectorInput;
use std::collections::BTreeMap;
use std::sync::Arc;

use broker::topology::{Envelope, Exchange, Hop, Overflow, Queue, Topology, table};
use broker::{Image, NodeId, TopicImage};
use bytes::Bytes;
use fields::{Properties, Value};
use futures_util::{StreamExt, stream};
use gateway::filter::Selector;
use gateway::limits::{CALL_TIME_MAX, NODE_WAIT, PACKED_BYTES_MAX};
use gateway::{Error, Flow, Kind, RecoveryCheck, Result};
use records::{Batch, BatchBuilder, Codec, Record, Timestamp};

use super::capacity::{Room, rejects_at_limit};
use super::routing::Routing;
use super::rpc::QueueReply;
use crate::limits::{ROUND_COPIES_BYTES_MAX, ROUND_COPIES_MAX, ROUTING_WORDS_MAX};
use crate::message::{DispatchInfo, Jms, Message, SELECTOR};
use crate::naming::REPLY_QUEUE;

pub(crate) struct Round {
    pub batch: BatchBuilder,
    /// The numbers of the records for each partition, by queue id and partition.
    pub parts: BTreeMap<(u64, i32), (Arc<Queue>, Vec<i32>)>,
    pub replies: BTreeMap<ReplyAddress, Vec<i32>>,
    pub copies: usize,
    /// The numbers of the delayed records, in ascending order.
    pub delayed: Vec<i32>,
    /// If set, a queue that rejects messages at its limit accepts the records although it is full.
    pub exceeds_limits: bool,
    /// The queues that get a dead letter whose message they have not had before, by id.
    pub first_visits: BTreeMap<u64, Arc<Queue>>,
    /// `None` for the node's own messages, which do not wait for room on a disk.
    flow: Option<Flow>,
}

/// The result of storing a round. Every copy that is not in `missed` is stored.
#[derive(Default)]
pub(crate) struct Report {
    pub missed: Vec<MissedCopy>,
    /// The refused messages that full queues want as dead letters.
    pub overflow: Vec<(Arc<Queue>, Bytes)>,
    /// The full queues, each with the number of messages that it has refused.
    pub full: Vec<(Arc<Queue>, usize)>,
    /// The most serious error. One with an unknown outcome takes precedence over a refusal.
    pub error: Option<Error>,
    pub parts: Vec<PartitionAppend>,
    /// The ids of the queues that were deleted before they had their messages.
    pub deleted: Vec<u64>,
}

/// A copy of a message that a queue lacks.
pub(crate) struct MissedCopy {
    /// The number of the message in its round.
    pub number: i32,
    /// Zero for a direct reply.
    pub queue_id: u64,
    pub cause: MissCause,
}

/// The messages that went to one partition of a queue.
pub(crate) struct PartitionAppend {
    queue: Arc<Queue>,
    numbers: Vec<i32>,
    appended: RecoveryCheck,
}

/// Why a queue lacks a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissCause {
    Full,
    /// The queue's topic will never accept the message.
    Refused,
    /// The message may or may not be stored.
    Unknown,
}

impl MissCause {
    fn of(error: &Error) -> MissCause {
        error.note_limit("amqp");
        if MissCause::is_refusal(error) { MissCause::Refused } else { MissCause::Unknown }
    }

    /// Whether an error means that the message is certainly not stored, and that a retry would fail too.
    pub(crate) fn is_refusal(error: &Error) -> bool {
        matches!(error.kind, Kind::TooLarge | Kind::Invalid | Kind::BadTime | Kind::Conflict)
    }
}

impl Report {
    /// Checks each append again, and adds the copies to `missed` that a recovery of their partition may have discarded since.
    pub(crate) fn confirm(mut self, routing: &Routing) -> Report {
        let parts = std::mem::take(&mut self.parts);
        for PartitionAppend { queue, numbers, appended } in &parts {
            if let Err(error) = appended.confirm(routing.node()) {
                self.note(queue.id, numbers, error);
            }
        }
        self.parts = parts;
        self
    }

    /// Says for each copy which record it is of, and whether its queue was still there.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (i32, bool)> {
        self.parts.iter().flat_map(|part| {
            let has_queue = !self.deleted.contains(&part.queue.id);
            part.numbers.iter().map(move |number| (*number, has_queue))
        })
    }

    /// Records that an error has kept these messages out of a queue.
    fn note(&mut self, queue_id: u64, numbers: &[i32], error: Error) {
        let missed = |&number| MissedCopy { number, queue_id, cause: MissCause::of(&error) };
        self.missed.extend(numbers.iter().map(missed));
        if self.error.is_none() || MissCause::of(&error) == MissCause::Unknown {
            self.error = Some(error);
        }
    }
}

/// The routing key of a message, and those in its headers.
pub(crate) fn keys_of<'a>(key: &'a str, properties: &Properties<'a>) -> Vec<&'a str> {
    let more =
        ["CC", "BCC"].into_iter().filter_map(|it| properties.header(it)).flat_map(Value::items);
    [key].into_iter().chain(more.filter_map(Value::as_text)).collect()
}

/// Fails if a routing key is too long, or if all keys together have too many words.
pub(crate) fn check_keys(keys: &[&str]) -> Result<()> {
    Kind::Invalid.unless(
        keys.iter().all(|it| it.len() <= u8::MAX.into()),
        "a routing key has at most 255 bytes",
    )?;
    let words: usize = keys.iter().map(|it| it.split('.').count()).sum();
    Kind::TooLarge.unless(
        words <= ROUTING_WORDS_MAX,
        format_args!("the routing keys of a message have at most {ROUTING_WORDS_MAX} words"),
    )
}

/// The queues that get a message.
pub(crate) fn route<'a>(
    topology: &'a Topology,
    exchange: &'a Exchange,
    keys: &[&str],
    properties: &Properties<'_>,
    jms: Jms<'_>,
) -> Vec<&'a Arc<Queue>> {
    route_over(topology, exchange, keys, properties, jms, &|_| true)
}

/// The queues that a message reaches over the hops that `is_wanted` accepts. A binding with a JMS selector also has to match the message.
pub(crate) fn route_over<'a>(
    topology: &'a Topology,
    exchange: &'a Exchange,
    keys: &[&str],
    properties: &Properties<'_>,
    jms: Jms<'_>,
    is_wanted: &dyn Fn(Hop<'_>) -> bool,
) -> Vec<&'a Arc<Queue>> {
    let admits = |hop: Hop<'_>| {
        let Hop::Binding(binding) = hop else { return is_wanted(hop) };
        let selector = table(&binding.arguments).get(SELECTOR).and_then(Value::as_text);
        let passes = |text| {
            Selector::parse(text).is_ok_and(|it| it.matches(&SelectorInput(properties, jms)))
        };
        selector.is_none_or(passes) && is_wanted(hop)
    };
    topology.route(exchange, Envelope { keys, properties }, &admits)
}

/// Whether a target of a round still exists. A queue without a name stands for the Kafka topic of an MQTT topic mapping.
pub(crate) fn exists(image: &Image, queue: &Queue) -> bool {
    if queue.declared.name.local.is_empty() {
        image.topic_by_id(queue.topic).is_some()
    } else {
        image.topology().has_queue(queue)
    }
}

/// Where a direct reply goes: the node of its consumer, and the secret token of the subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyAddress {
    pub node: NodeId,
    pub token: u128,
}

/// Parses the routing key of a direct reply.
pub(crate) fn parse_reply_address(key: &str) -> Option<ReplyAddress> {
    let (node, token) = key.strip_prefix(REPLY_QUEUE)?.strip_prefix('.')?.split_once('.')?;
    Some(ReplyAddress {
        node: NodeId(node.parse().ok()?),
        token: u128::from_str_radix(token, 16).ok()?,
    })
}

impl Default for Round {
    fn default() -> Round {
        Round {
            batch: BatchBuilder::new(Codec::None),
            parts: BTreeMap::new(),
            replies: BTreeMap::new(),
            copies: 0,
            delayed: Vec::new(),
            exceeds_limits: false,
            first_visits: BTreeMap::new(),
            flow: None,
        }
    }
}

impl Round {
    pub(crate) fn of(flow: Flow) -> Round {
        Round { flow: Some(flow), ..Round::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.batch.size_estimate() + 32 * self.copies
    }

    pub(crate) fn has_room_for(&self, message: &Message<'_>) -> bool {
        self.batch.is_empty() || self.bytes() + message.body.len() <= PACKED_BYTES_MAX
    }

    /// Adds a message without addressing it to any queue yet. Returns its number. `more` has extra headers for the record.
    pub(crate) fn add(
        &mut self,
        message: &Message<'_>,
        now: Timestamp,
        properties: &Properties<'_>,
        more: &[(&str, String)],
    ) -> i32 {
        message.push(&mut self.batch, now, properties, more);
        let number = self.batch.record_count() - 1;
        if message.due_ms.is_some() {
            self.delayed.push(number);
        }
        number
    }

    /// Addresses the message with this number to queues. The routing key picks the partition of each.
    pub(crate) fn send_to(
        &mut self,
        number: i32,
        image: &Image,
        queues: &[&Arc<Queue>],
        key: &str,
    ) {
        for &queue in queues {
            let partition = match image.topic_by_id(queue.topic).map(|it| it.partitions.len()) {
                None => continue,
                Some(1) => 0,
                Some(count) => client::partition_for_key(key.as_bytes(), count),
            };
            let part = self.parts.entry((queue.id, partition));
            let (_, numbers) = part.or_insert_with(|| (queue.clone(), Vec::new()));
            numbers.push(number);
            self.copies += 1;
        }
    }

    pub(crate) fn reply_to(&mut self, number: i32, replier: ReplyAddress) {
        self.replies.entry(replier).or_default().push(number);
    }

    /// Appends the messages to their queues, waits for all in-sync replicas, and then sends the direct replies. Reports the copies that
    /// are missing.
    pub(crate) async fn store(self, routing: Arc<Routing>) -> Report {
        let Round { batch, parts, replies, delayed, exceeds_limits, flow, .. } = self;
        let mut report = Report::default();
        let registered = routing.register_bcc_secret().await;
        let bytes = match registered
            .and_then(|()| { batch }.build().map_err(|it| Kind::Failed.because(it)))
        {
            Ok(bytes) => bytes,
            Err(error) => {
                for (queue, numbers) in parts.values() {
                    report.note(queue.id, numbers, error.clone());
                }
                return report;
            }
        };

        let routing = &routing;
        let all = &Records::of(&bytes);
        let delayed = &delayed[..];
        let flow = flow.as_ref();
        let storing = parts.into_iter().map(|((_, partition), (queue, mut numbers))| async move {
            let refused = if exceeds_limits || !rejects_at_limit(&queue) {
                Ok((Vec::new(), None))
            } else {
                refuse_overflow(routing, &queue, all, &mut numbers).await
            };
            let (failures, refused) = match refused {
                Ok((refused, _room)) => (
                    append(routing, flow, &queue, partition, all, &numbers, delayed).await,
                    refused,
                ),
                Err(error) => (vec![(numbers.clone(), error)], Vec::new()),
            };
            let appended = RecoveryCheck::now(routing.node(), queue.topic, partition);
            (failures, refused, PartitionAppend { queue, numbers, appended })
        });

        let parallel = (ROUND_COPIES_BYTES_MAX / bytes.len()).clamp(2, ROUND_COPIES_MAX);
        let mut outcomes = stream::iter(storing).buffer_unordered(parallel);
        while let Some((failures, refused, part)) = outcomes.next().await {
            let queue = part.queue.clone();
            report.parts.push(part);
            // A failure does not count if the queue was deleted meanwhile, because its messages are gone in any case.
            // A topic that the queue does not own still takes them then.
            let may_be_missing = !failures.is_empty() || !queue.owns_topic;
            if may_be_missing && !exists(&routing.node().image(), &queue) {
                report.deleted.push(queue.id);
            } else {
                for (numbers, error) in failures {
                    report.note(queue.id, &numbers, error);
                }
            }

            if queue.rules.overflow == Overflow::RejectAndDeadLetter {
                report.overflow.extend(refused.iter().map(|it| (queue.clone(), all.bytes_of(*it))));
            }

            if !refused.is_empty() {
                report.full.push((queue.clone(), refused.len()));
            }
            let missed = |number| MissedCopy { number, queue_id: queue.id, cause: MissCause::Full };
            report.missed.extend(refused.into_iter().map(missed));
        }

        let replying =
            replies.into_iter().filter(|(to, _)| routing.node().image().is_alive(to.node));
        let replying = replying.map(|(to, numbers)| async move {
            reply(routing, to, all, &numbers).await.unwrap_or(numbers)
        });
        let refused = futures_util::future::join_all(Vec::from_iter(replying)).await;
        let missed = |number| MissedCopy { number, queue_id: 0, cause: MissCause::Full };
        report.missed.extend(refused.into_iter().flatten().map(missed));
        report
    }
}

/// Sends the records with these numbers as direct replies. Returns the numbers for which the consumer has no room. `None` if its node does
/// not answer.
pub(crate) async fn reply(
    routing: &Routing,
    to: ReplyAddress,
    all: &Records<'_>,
    numbers: &[i32],
) -> Option<Vec<i32>> {
    let task = DirectReplies(to.token, numbers.iter().map(|it| all.bytes_of(*it)).collect());
    let asking = routing.remote.router.at_node(to.node, &task, NODE_WAIT);
    let QueueReply::Updated { sent, .. } = asking.await.ok()? else {
        return Some(Vec::new());
    };
    Some(numbers.iter().copied().skip(sent.try_into().unwrap_or(usize::MAX)).collect())
}

/// The batch of a round, and where each record lies in it.
pub(crate) struct Records<'a> {
    batch: &'a Bytes,
    each: Vec<RoundRecord<'a>>,
}

struct RoundRecord<'a> {
    record: Record<'a>,
    timestamp: Timestamp,
    /// The record's encoding within the batch.
    bytes: &'a [u8],
}

impl<'a> Records<'a> {
    pub(crate) fn of(bytes: &'a Bytes) -> Records<'a> {
        let mut each = Vec::new();
        if let Ok(batch) = Batch::parse(bytes) {
            let mut records = batch.records(batch.record_section());
            while let (rest, Some(Ok(record))) = (records.rest(), records.next()) {
                let timestamp = record.timestamp(&batch.header);
                let bytes = &rest[..rest.len() - records.rest().len()];
                each.push(RoundRecord { record, timestamp, bytes });
            }
        }
        Records { batch: bytes, each }
    }

    fn get(&self, number: i32) -> &RoundRecord<'a> {
        &self.each[number.unsigned_abs() as usize]
    }

    pub(crate) fn size_of(&self, number: i32) -> usize {
        self.get(number).bytes.len()
    }

    /// The bytes of a record that count against the limit of a queue.
    pub(crate) fn body_bytes(&self, number: i32) -> i64 {
        DispatchInfo::of(&self.get(number).record).bytes
    }

    fn bytes_of(&self, number: i32) -> Bytes {
        self.batch.slice_ref(self.get(number).bytes)
    }

    /// Builds a batch of as many of these records as fit in `bytes_max`, but at least one. Returns it with the number of its records.
    pub(crate) fn pack(&self, numbers: &[i32], bytes_max: usize) -> Result<(Bytes, usize)> {
        if numbers.len() == self.each.len() && self.batch.len() <= bytes_max {
            return Ok((self.batch.clone(), numbers.len()));
        }

        let mut batch = BatchBuilder::new(Codec::None);
        let mut count = 0;
        for (offset_delta, RoundRecord { record, timestamp, bytes }) in
            (0..).zip(numbers.iter().map(|it| self.get(*it)))
        {
            if count > 0 && batch.size_estimate() + bytes.len() > bytes_max {
                break;
            }
            batch.push_record(*timestamp, &Record { offset_delta, ..*record });
            count += 1;
        }
        Ok((batch.build().map_err(|it| Kind::TooLarge.because(it))?, count))
    }
}

/// Reserves room in a queue that rejects messages at its limit. Removes the records that do not fit
/// from `numbers`, and returns them with the room of the others.
async fn refuse_overflow(
    routing: &Arc<Routing>,
    queue: &Arc<Queue>,
    all: &Records<'_>,
    numbers: &mut Vec<i32>,
) -> Result<(Vec<i32>, Option<Room>)> {
    let sizes = numbers.iter().map(|number| all.body_bytes(*number)).collect();
    let room = routing.reserve(queue, sizes).await?;
    let mut fits = room.fits.iter();
    let refused = numbers.extract_if(.., |_| fits.next() != Some(&true)).collect();
    Ok((refused, Some(room)))
}

/// Appends the records with these numbers to one partition of a queue, in order. Returns those that are not stored, with the errors. It
/// stops after a batch whose outcome is unknown, so that the order holds.
async fn append(
    routing: &Routing,
    flow: Option<&Flow>,
    queue: &Queue,
    partition: i32,
    all: &Records<'_>,
    mut numbers: &[i32],
    delayed: &[i32],
) -> Vec<(Vec<i32>, Error)> {
    let remote = &routing.remote;
    let mut failures = Vec::new();
    let Some(topic) = routing.node().image().topic_by_id(queue.topic).cloned() else {
        return vec![(numbers.to_vec(), Kind::NoTopic.because("The topic was deleted."))];
    };

    let bytes_max = routing.batch_bytes_max(&topic);
    let is_delayed = |number: &i32| delayed.binary_search(number).is_ok();
    // How many records are still to be appended one by one. That follows a refused batch, because only a few of its records may be at
    // fault.
    let mut singles_left = 0_usize;
    while let Some(has_delay) = numbers.first().map(is_delayed) {
        let max = if singles_left > 0 { 1 } else { numbers.len() };
        singles_left = singles_left.saturating_sub(1);
        let mut count =
            numbers.iter().take(max).take_while(|it| is_delayed(it) == has_delay).count();
        let storing = async {
            if has_delay {
                Box::pin(routing.allow_delays(queue, &topic)).await?;
            }

            let batch;
            (batch, count) = all.pack(&numbers[..count], bytes_max)?;
            let producer = &remote.producer;
            let place = (&*topic, partition);
            match flow {
                Some(flow) => flow.append(producer, place, batch, has_delay).await,
                None => {
                    producer
                        .append(place, batch, has_delay, remote.router.within(CALL_TIME_MAX))
                        .await
                }
            }
        };

        if let Err(error) = storing.await {
            if count > 1 && error.is(Kind::Invalid) {
                singles_left = count;
                continue;
            }
            count = if MissCause::of(&error) == MissCause::Unknown { numbers.len() } else { count };
            failures.push((numbers[..count].to_vec(), error));
        }
        numbers = &numbers[count..];
    }
    failures
}

impl Routing {
    /// The size of the largest batch that a topic accepts.
    pub(crate) fn batch_bytes_max(&self, topic: &TopicImage) -> usize {
        let known = self.remote.replicas.topic(broker::TopicRef::Id(topic.id));
        known.map(|it| it.config()).map_or(PACKED_BYTES_MAX, |it| {
            it.log.max_message_bytes.min(it.log.segment_bytes) as usize
        })
    }

    /// Turns `delivery.delay` on for the topic of a queue, before its first delayed message. That cannot be undone, so it fails for a
    /// topic that the queue does not own.
    pub(crate) async fn allow_delays(&self, queue: &Queue, topic: &TopicImage) -> Result<()> {
        let replicas = &self.remote.replicas;
        if replicas.topic(broker::TopicRef::Id(topic.id)).is_ok_and(|it| it.config().delivery_delay)
        {
            return Ok(());
        }
        Kind::Conflict.unless(
            queue.owns_topic,
            format_args!("delayed messages need delivery.delay=true on topic {}", topic.name),
        )?;
        Ok(replicas.allow_delays(&topic.name).await?)
    }
}
