//! A batch of published messages that are stored together, each in all the queues that it is routed
//! to.
//!
//! The batch has each record once, and refers to it by its index. Queues that get all records share
//! one encoded batch, so a fan-out takes little memory.

use super::rpc::DirectReplies;
use crate::message::SelectorInput;
use std::collections::BTreeMap;
use std::sync::Arc;

use broker::topology::{Envelope, Exchange, Hop, Overflow, Queue, Topology, parse_table};
use broker::{Image, NodeId, TopicImage};
use bytes::Bytes;
use fields::{Properties, Value};
use futures_util::{StreamExt, stream};
use gateway::filter::Selector;
use gateway::limits::{CALL_TIME_MAX, NODE_TIMEOUT, PACKED_BYTES_MAX};
use gateway::{Error, Kind, RecoveryCheck, Result, WriteFlow};
use records::{Batch, BatchBuilder, Codec, Record, Timestamp};

use super::capacity::{CapacityReservation, rejects_at_limit};
use super::queue_manager::QueueManager;
use super::rpc::QueueResponse;
use crate::limits::{ROUND_COPIES_BYTES_MAX, ROUND_COPIES_MAX, ROUTING_WORDS_MAX};
use crate::message::{DispatchInfo, Jms, Message, SELECTOR_ARGUMENT};
use crate::naming::DIRECT_REPLY_QUEUE;

/// Published messages, with the queue partitions that each one goes to.
pub(crate) struct PublishBatch {
    pub builder: BatchBuilder,
    /// The indexes of the records for each partition, by queue id and partition.
    pub indexes_by_partition: BTreeMap<(u64, i32), (Arc<Queue>, Vec<i32>)>,
    pub direct_replies: BTreeMap<ReplyAddress, Vec<i32>>,
    pub copy_count: usize,
    /// The indexes of the delayed records, in ascending order.
    pub delayed_indexes: Vec<i32>,
    /// If set, a queue that rejects messages at its limit accepts the records although it is full.
    pub ignores_queue_limits: bool,
    /// The queues that get a dead letter whose message they have not had before, by id.
    pub new_dead_letter_targets: BTreeMap<u64, Arc<Queue>>,
    /// `None` for the node's own messages, which do not wait for free disk space.
    write_flow: Option<WriteFlow>,
}

/// The result of storing a batch. Every copy that is not in `missed` is stored.
#[derive(Default)]
pub(crate) struct StoreResult {
    pub missed: Vec<MissedCopy>,
    /// The rejected messages that full queues want as dead letters.
    pub to_dead_letter: Vec<(Arc<Queue>, Bytes)>,
    /// The full queues, each with the number of messages that it has rejected.
    pub full_queues: Vec<(Arc<Queue>, usize)>,
    /// The most serious error. One with an unknown outcome takes precedence over a rejection.
    pub error: Option<Error>,
    pub appends: Vec<PartitionAppend>,
    /// The ids of the queues that were deleted before they had their messages.
    pub deleted_queues: Vec<u64>,
}

/// A copy of a message that a queue lacks.
pub(crate) struct MissedCopy {
    /// The index of the message in its batch.
    pub record_index: i32,
    /// Zero for a direct reply.
    pub queue_id: u64,
    pub cause: MissCause,
}

/// The messages that went to one partition of a queue.
pub(crate) struct PartitionAppend {
    queue: Arc<Queue>,
    record_indexes: Vec<i32>,
    recovery_check: RecoveryCheck,
}

/// Why a queue lacks a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissCause {
    Full,
    /// The queue's topic will never accept the message.
    Rejected,
    /// The message may or may not be stored.
    Unknown,
}

impl MissCause {
    /// Classifies the error of an append, and counts it if a limit has caused it.
    fn from_error(error: &Error) -> MissCause {
        error.record_if_limit_exceeded("amqp");
        if error.is_permanent_rejection() {
            MissCause::Rejected
        } else {
            MissCause::Unknown
        }
    }
}

impl StoreResult {
    /// Checks whether the partition of each append has had an unclean recovery since, which may
    /// have discarded the records. If so, they count as missed.
    pub(crate) fn check_for_recoveries(mut self, queue_manager: &QueueManager) -> StoreResult {
        let appends = std::mem::take(&mut self.appends);
        for PartitionAppend {
            queue,
            record_indexes,
            recovery_check,
        } in &appends
        {
            if let Err(error) = recovery_check.require_no_recovery_since(queue_manager.node()) {
                self.record_failure(queue.id, record_indexes, error);
            }
        }
        self.appends = appends;
        self
    }

    /// Returns for each stored copy its record index, and whether its queue still existed.
    pub(crate) fn stored_copies(&self) -> impl Iterator<Item = (i32, bool)> {
        self.appends.iter().flat_map(|append| {
            let has_queue = !self.deleted_queues.contains(&append.queue.id);
            append
                .record_indexes
                .iter()
                .map(move |index| (*index, has_queue))
        })
    }

    /// Records that an error has kept these messages out of a queue.
    fn record_failure(&mut self, queue_id: u64, record_indexes: &[i32], error: Error) {
        let missed_copy = |&record_index| MissedCopy {
            record_index,
            queue_id,
            cause: MissCause::from_error(&error),
        };
        self.missed.extend(record_indexes.iter().map(missed_copy));
        if self.error.is_none() || MissCause::from_error(&error) == MissCause::Unknown {
            self.error = Some(error);
        }
    }
}

/// Returns the routing key of a message, followed by those in its `CC` and `BCC` headers.
pub(crate) fn routing_keys<'a>(key: &'a str, properties: &Properties<'a>) -> Vec<&'a str> {
    let header_keys = ["CC", "BCC"]
        .into_iter()
        .filter_map(|name| properties.header(name))
        .flat_map(Value::items);
    [key]
        .into_iter()
        .chain(header_keys.filter_map(Value::as_text))
        .collect()
}

/// Fails if a routing key is too long, or if all keys together have too many words.
pub(crate) fn validate_routing_keys(keys: &[&str]) -> Result<()> {
    Kind::Invalid.ensure(
        keys.iter().all(|key| key.len() <= u8::MAX.into()),
        "a routing key has at most 255 bytes",
    )?;
    let words: usize = keys.iter().map(|key| key.split('.').count()).sum();
    Kind::TooLarge.ensure(
        words <= ROUTING_WORDS_MAX,
        format_args!("the routing keys of a message have at most {ROUTING_WORDS_MAX} words"),
    )
}

/// Returns the queues that a message reaches from `exchange` with these routing keys.
pub(crate) fn route_message<'a>(
    topology: &'a Topology,
    exchange: &'a Exchange,
    keys: &[&str],
    properties: &Properties<'_>,
    jms: Jms<'_>,
) -> Vec<&'a Arc<Queue>> {
    route_with_filter(topology, exchange, keys, properties, jms, &|_| true)
}

/// Returns the queues that a message reaches from `exchange`, using only the hops (bindings,
/// alternate exchanges or queues named by a key) that `accepts_hop` allows. A binding with a JMS
/// selector also has to match the message.
pub(crate) fn route_with_filter<'a>(
    topology: &'a Topology,
    exchange: &'a Exchange,
    keys: &[&str],
    properties: &Properties<'_>,
    jms: Jms<'_>,
    accepts_hop: &dyn Fn(Hop<'_>) -> bool,
) -> Vec<&'a Arc<Queue>> {
    let follows_hop = |hop: Hop<'_>| {
        let Hop::Binding(binding) = hop else {
            return accepts_hop(hop);
        };
        let selector = parse_table(&binding.arguments)
            .get(SELECTOR_ARGUMENT)
            .and_then(Value::as_text);
        let matches_message = |text| {
            Selector::parse(text)
                .is_ok_and(|selector| selector.matches(&SelectorInput(properties, jms)))
        };
        selector.is_none_or(matches_message) && accepts_hop(hop)
    };
    topology.route(exchange, Envelope { keys, properties }, &follows_hop)
}

/// Whether the target queue of a published message still exists. A queue without a name stands for
/// the Kafka topic of an MQTT topic mapping.
pub(crate) fn target_exists(image: &Image, queue: &Queue) -> bool {
    if queue.declaration.name.local.is_empty() {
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

/// Parses the routing key of RabbitMQ's direct reply-to, `amq.rabbitmq.reply-to.NODE.TOKEN`. `None`
/// for any other key.
pub(crate) fn parse_reply_address(key: &str) -> Option<ReplyAddress> {
    let (node, token) = key
        .strip_prefix(DIRECT_REPLY_QUEUE)?
        .strip_prefix('.')?
        .split_once('.')?;
    Some(ReplyAddress {
        node: NodeId(node.parse().ok()?),
        token: u128::from_str_radix(token, 16).ok()?,
    })
}

impl Default for PublishBatch {
    fn default() -> PublishBatch {
        PublishBatch {
            builder: BatchBuilder::new(Codec::None),
            indexes_by_partition: BTreeMap::new(),
            direct_replies: BTreeMap::new(),
            copy_count: 0,
            delayed_indexes: Vec::new(),
            ignores_queue_limits: false,
            new_dead_letter_targets: BTreeMap::new(),
            write_flow: None,
        }
    }
}

impl PublishBatch {
    pub(crate) fn for_client(write_flow: WriteFlow) -> PublishBatch {
        PublishBatch {
            write_flow: Some(write_flow),
            ..PublishBatch::default()
        }
    }

    /// Estimates the memory of the batch: its records, and some bookkeeping for each copy.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.builder.size_estimate() + 32 * self.copy_count
    }

    pub(crate) fn has_capacity_for(&self, message: &Message<'_>) -> bool {
        self.builder.is_empty() || self.memory_bytes() + message.body.len() <= PACKED_BYTES_MAX
    }

    /// Adds a message without addressing it to any queue yet. Returns its record index in the
    /// batch.
    pub(crate) fn push_message(
        &mut self,
        message: &Message<'_>,
        now: Timestamp,
        properties: &Properties<'_>,
        extra_headers: &[(&str, String)],
    ) -> i32 {
        message.append_to_batch(&mut self.builder, now, properties, extra_headers);
        let record_index = self.builder.record_count() - 1;
        if message.due_ms.is_some() {
            self.delayed_indexes.push(record_index);
        }
        record_index
    }

    /// Addresses the message with this record index to `queues`. The routing `key` picks the
    /// partition of each. A queue whose topic is gone is skipped.
    pub(crate) fn add_target_queues(
        &mut self,
        record_index: i32,
        image: &Image,
        queues: &[&Arc<Queue>],
        key: &str,
    ) {
        for &queue in queues {
            let partition = match image
                .topic_by_id(queue.topic)
                .map(|topic| topic.partitions.len())
            {
                None => continue,
                Some(1) => 0,
                Some(partition_count) => client::partition_for_key(key.as_bytes(), partition_count),
            };
            let entry = self.indexes_by_partition.entry((queue.id, partition));
            let (_, record_indexes) = entry.or_insert_with(|| (queue.clone(), Vec::new()));
            record_indexes.push(record_index);
            self.copy_count += 1;
        }
    }

    pub(crate) fn add_direct_reply(&mut self, record_index: i32, address: ReplyAddress) {
        self.direct_replies
            .entry(address)
            .or_default()
            .push(record_index);
    }

    /// Appends the messages to their queues, waits for all in-sync replicas, and then sends the
    /// direct replies. Returns which copies are missing, because a queue was full or an append has
    /// failed.
    pub(crate) async fn store(self, queue_manager: Arc<QueueManager>) -> StoreResult {
        let PublishBatch {
            builder,
            indexes_by_partition,
            direct_replies,
            delayed_indexes: delayed,
            ignores_queue_limits,
            write_flow,
            ..
        } = self;
        let mut result = StoreResult::default();
        // The secret has to be in the metadata before any record that it has encrypted.
        let secret_result = queue_manager.register_bcc_secret().await;
        let bytes = match secret_result.and_then(|()| {
            { builder }
                .build()
                .map_err(|error| Kind::Failed.error(error))
        }) {
            Ok(bytes) => bytes,
            Err(error) => {
                for (queue, record_indexes) in indexes_by_partition.values() {
                    result.record_failure(queue.id, record_indexes, error.clone());
                }
                return result;
            }
        };

        let queue_manager = &queue_manager;
        let records = &EncodedBatch::parse(&bytes);
        let delayed = &delayed[..];
        let write_flow = write_flow.as_ref();
        let appends = indexes_by_partition.into_iter().map(
            |((_, partition), (queue, mut record_indexes))| async move {
                let rejected = if ignores_queue_limits || !rejects_at_limit(&queue) {
                    Ok((Vec::new(), None))
                } else {
                    reject_overflow(
                        queue_manager,
                        write_flow,
                        &queue,
                        records,
                        &mut record_indexes,
                    )
                    .await
                };
                let (failures, rejected) = match rejected {
                    // The reserved capacity is released only after the append.
                    Ok((rejected, _reservation)) => (
                        append_to_partition(
                            queue_manager,
                            write_flow,
                            &queue,
                            partition,
                            records,
                            &record_indexes,
                            delayed,
                        )
                        .await,
                        rejected,
                    ),
                    Err(error) => (vec![(record_indexes.clone(), error)], Vec::new()),
                };
                let recovery_check =
                    RecoveryCheck::capture(queue_manager.node(), queue.topic, partition);
                (
                    failures,
                    rejected,
                    PartitionAppend {
                        queue,
                        record_indexes,
                        recovery_check,
                    },
                )
            },
        );

        // Each concurrent append may need its own copy of the batch, so the size limits their
        // number.
        let concurrency = (ROUND_COPIES_BYTES_MAX / bytes.len()).clamp(2, ROUND_COPIES_MAX);
        let mut outcomes = stream::iter(appends).buffer_unordered(concurrency);
        while let Some((failures, rejected, partition_append)) = outcomes.next().await {
            let queue = partition_append.queue.clone();
            result.appends.push(partition_append);
            // A failure does not count if the queue was deleted meanwhile, because its messages are
            // gone in any case. A topic that the queue does not own still takes them then.
            let may_be_missing = !failures.is_empty() || !queue.owns_topic;
            if may_be_missing && !target_exists(&queue_manager.node().image(), &queue) {
                result.deleted_queues.push(queue.id);
            } else {
                for (record_indexes, error) in failures {
                    result.record_failure(queue.id, &record_indexes, error);
                }
            }

            if queue.arguments.overflow == Overflow::RejectAndDeadLetter {
                result.to_dead_letter.extend(
                    rejected
                        .iter()
                        .map(|index| (queue.clone(), records.record_bytes(*index))),
                );
            }

            if !rejected.is_empty() {
                result.full_queues.push((queue.clone(), rejected.len()));
            }
            let missed_copy = |record_index| MissedCopy {
                record_index,
                queue_id: queue.id,
                cause: MissCause::Full,
            };
            result.missed.extend(rejected.into_iter().map(missed_copy));
        }

        let reply_calls = direct_replies
            .into_iter()
            .filter(|(address, _)| queue_manager.node().image().is_alive(address.node));
        let reply_calls = reply_calls.map(|(address, record_indexes)| async move {
            // Without a response from the consumer's node, all its replies count as missed.
            send_direct_replies(queue_manager, address, records, &record_indexes)
                .await
                .unwrap_or(record_indexes)
        });
        let rejected = futures_util::future::join_all(Vec::from_iter(reply_calls)).await;
        let missed_copy = |record_index| MissedCopy {
            record_index,
            queue_id: 0,
            cause: MissCause::Full,
        };
        result
            .missed
            .extend(rejected.into_iter().flatten().map(missed_copy));
        result
    }
}

/// Sends the records with these indexes as direct replies to the node of their consumer. Returns
/// the indexes of those that did not fit in the consumer's buffer, which is empty if the consumer
/// is gone. `None` if its node does not respond.
pub(crate) async fn send_direct_replies(
    queue_manager: &QueueManager,
    address: ReplyAddress,
    records: &EncodedBatch<'_>,
    record_indexes: &[i32],
) -> Option<Vec<i32>> {
    let request = DirectReplies(
        address.token,
        record_indexes
            .iter()
            .map(|index| records.record_bytes(*index))
            .collect(),
    );
    let call = queue_manager
        .internal_client
        .router
        .call_node(address.node, &request, NODE_TIMEOUT);
    let QueueResponse::Updated {
        sent_count: accepted_count,
        ..
    } = call.await.ok()?
    else {
        return Some(Vec::new());
    };
    Some(
        record_indexes
            .iter()
            .copied()
            .skip(accepted_count.try_into().unwrap_or(usize::MAX))
            .collect(),
    )
}

/// An encoded publish batch, and where each record lies in it.
pub(crate) struct EncodedBatch<'a> {
    batch: &'a Bytes,
    records: Vec<BatchRecord<'a>>,
}

struct BatchRecord<'a> {
    record: Record<'a>,
    timestamp: Timestamp,
    /// The record's encoding within the batch.
    bytes: &'a [u8],
}

impl<'a> EncodedBatch<'a> {
    /// Finds each record in an encoded batch. Bytes that are no batch give no records.
    pub(crate) fn parse(bytes: &'a Bytes) -> EncodedBatch<'a> {
        let mut parsed = Vec::new();
        if let Ok(batch) = Batch::parse(bytes) {
            let mut records = batch.records(batch.record_section());
            while let (rest, Some(Ok(record))) = (records.rest(), records.next()) {
                let timestamp = record.timestamp(&batch.header);
                let bytes = &rest[..rest.len() - records.rest().len()];
                parsed.push(BatchRecord {
                    record,
                    timestamp,
                    bytes,
                });
            }
        }
        EncodedBatch {
            batch: bytes,
            records: parsed,
        }
    }

    fn get(&self, record_index: i32) -> &BatchRecord<'a> {
        &self.records[record_index.unsigned_abs() as usize]
    }

    pub(crate) fn encoded_size(&self, record_index: i32) -> usize {
        self.get(record_index).bytes.len()
    }

    /// The bytes of a record that count against the limit of a queue.
    pub(crate) fn body_bytes(&self, record_index: i32) -> i64 {
        DispatchInfo::from_record(&self.get(record_index).record).body_bytes
    }

    fn record_bytes(&self, record_index: i32) -> Bytes {
        self.batch.slice_ref(self.get(record_index).bytes)
    }

    /// Builds a batch of as many of these records as fit in `bytes_max`, but at least one. Returns
    /// it with the number of its records. If all records are requested and fit, the existing
    /// encoding is shared.
    pub(crate) fn build_sub_batch(
        &self,
        record_indexes: &[i32],
        bytes_max: usize,
    ) -> Result<(Bytes, usize)> {
        if record_indexes.len() == self.records.len() && self.batch.len() <= bytes_max {
            return Ok((self.batch.clone(), record_indexes.len()));
        }

        let mut batch = BatchBuilder::new(Codec::None);
        let mut count = 0;
        for (
            offset_delta,
            BatchRecord {
                record,
                timestamp,
                bytes,
            },
        ) in (0..).zip(record_indexes.iter().map(|index| self.get(*index)))
        {
            if count > 0 && batch.size_estimate() + bytes.len() > bytes_max {
                break;
            }
            batch.push_record(
                *timestamp,
                &Record {
                    offset_delta,
                    ..*record
                },
            );
            count += 1;
        }
        Ok((
            batch.build().map_err(|error| Kind::TooLarge.error(error))?,
            count,
        ))
    }
}

/// Reserves capacity in a queue that rejects messages at its limit. Removes the records that do not
/// fit from `record_indexes`. Returns their indexes, and the reservation for the others.
async fn reject_overflow(
    queue_manager: &Arc<QueueManager>,
    write_flow: Option<&WriteFlow>,
    queue: &Arc<Queue>,
    records: &EncodedBatch<'_>,
    record_indexes: &mut Vec<i32>,
) -> Result<(Vec<i32>, Option<CapacityReservation>)> {
    let sizes = record_indexes
        .iter()
        .map(|index| records.body_bytes(*index))
        .collect();
    let reservation = match write_flow {
        Some(flow) => {
            queue_manager
                .reserve_capacity_in_flow(flow, queue, sizes)
                .await?
        }
        None => queue_manager.reserve_capacity(queue, sizes).await?,
    };
    let mut fits = reservation.message_fits.iter();
    let rejected = record_indexes
        .extract_if(.., |_| fits.next() != Some(&true))
        .collect();
    Ok((rejected, Some(reservation)))
}

/// Appends the records with these indexes to one partition of a queue, in order. Returns those that
/// are not stored, with the errors. It stops after a batch whose outcome is unknown, so that the
/// order holds.
///
/// `write_flow` is the client's, which waits while a disk is full; the node's own messages have
/// none. `delayed_indexes` is sorted.
async fn append_to_partition(
    queue_manager: &QueueManager,
    write_flow: Option<&WriteFlow>,
    queue: &Queue,
    partition: i32,
    records: &EncodedBatch<'_>,
    mut record_indexes: &[i32],
    delayed_indexes: &[i32],
) -> Vec<(Vec<i32>, Error)> {
    let internal_client = &queue_manager.internal_client;
    let mut failures = Vec::new();
    let Some(topic) = queue_manager
        .node()
        .image()
        .topic_by_id(queue.topic)
        .cloned()
    else {
        return vec![(
            record_indexes.to_vec(),
            Kind::NoTopic.error("The topic was deleted."),
        )];
    };

    let bytes_max = queue_manager.batch_bytes_max(&topic);
    let is_delayed = |index: &i32| delayed_indexes.binary_search(index).is_ok();
    // How many records are still to be appended one by one. That follows a rejected batch, because
    // only a few of its records may be invalid.
    let mut singles_left = 0_usize;
    while let Some(has_delay) = record_indexes.first().map(is_delayed) {
        let count_max = if singles_left > 0 {
            1
        } else {
            record_indexes.len()
        };
        singles_left = singles_left.saturating_sub(1);
        // A batch has either only delayed records, or none.
        let mut count = record_indexes
            .iter()
            .take(count_max)
            .take_while(|index| is_delayed(index) == has_delay)
            .count();
        let append_batch = async {
            if has_delay {
                Box::pin(queue_manager.enable_delayed_delivery(queue, &topic)).await?;
            }

            let batch;
            (batch, count) = records.build_sub_batch(&record_indexes[..count], bytes_max)?;
            let producer = &internal_client.producer;
            let topic_partition = (&*topic, partition);
            match write_flow {
                Some(write_flow) => {
                    write_flow
                        .append(
                            producer,
                            topic_partition,
                            batch,
                            gateway::Delivery::from_delayed(has_delay),
                        )
                        .await
                }
                None => {
                    producer
                        .append(
                            topic_partition,
                            batch,
                            gateway::Delivery::from_delayed(has_delay),
                            internal_client.router.deadlines_after(CALL_TIME_MAX),
                        )
                        .await
                }
            }
        };

        if let Err(error) = append_batch.await {
            if count > 1 && error.is(Kind::Invalid) {
                singles_left = count;
                continue;
            }
            count = if MissCause::from_error(&error) == MissCause::Unknown {
                record_indexes.len()
            } else {
                count
            };
            failures.push((record_indexes[..count].to_vec(), error));
        }
        record_indexes = &record_indexes[count..];
    }
    failures
}

impl QueueManager {
    /// The size of the largest batch that a topic accepts.
    pub(crate) fn batch_bytes_max(&self, topic: &TopicImage) -> usize {
        let local_topic = self
            .internal_client
            .replicas
            .topic(broker::TopicRef::Id(topic.id));
        local_topic
            .map(|topic| topic.config())
            .map_or(PACKED_BYTES_MAX, |config| config.log.batch_bytes_max())
    }

    /// Turns `delivery.delay` on for the topic of a queue, before its first delayed message. That
    /// cannot be undone, so it fails for a topic that the queue does not own.
    pub(crate) async fn enable_delayed_delivery(
        &self,
        queue: &Queue,
        topic: &TopicImage,
    ) -> Result<()> {
        let replicas = &self.internal_client.replicas;
        if replicas
            .topic(broker::TopicRef::Id(topic.id))
            .is_ok_and(|topic| topic.config().delivery_delay)
        {
            return Ok(());
        }
        Kind::Conflict.ensure(
            queue.owns_topic,
            format_args!(
                "delayed messages need delivery.delay=true on topic {}",
                topic.name
            ),
        )?;
        Ok(replicas.enable_delivery_delay(&topic.name).await?)
    }
}
