//! Packs the messages of one client into batches, and appends them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use broker::access::QuotaKind;
use broker::config::BrokerConfig;
use broker::groups::delay::DELIVER_AT;
use broker::security::{Destination, RecordAuthor};
use broker::topology::SHARED_EXCHANGE;
use broker::{Image, TopicImage, TopicRef};
use futures_util::future::join_all;
use gateway::limits::{CALL_TIME_MAX, PACKED_BYTES_MAX};
use gateway::{Kind, PartitionId, RecoveryCheck, Result, WriteFlow};
use messages::EXCHANGE_HEADER;
use records::stamps::AUTHOR_HEADER;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use registry::SchemaId;

use super::Session;
use crate::driver::client::ShardClient;
use crate::driver::exchange::ExchangeTopic;
use crate::limits::COPIES_BYTES_MAX;
use crate::machine::{Message, PackedBatch};
use crate::record;
use crate::special::split_delay;

/// The number of producer epochs. Each outbox is an epoch of its session's producer id, so the
/// partition recognizes a repeated one, and refuses an older one.
const PRODUCER_EPOCH_COUNT: u64 = i16::MAX as u64;
/// How many open batches are searched linearly. Most batchers have one batch, but copies for queues
/// can make thousands.
const LINEAR_SEARCH_MAX: usize = 16;

/// Collects messages, in one batch for each partition.
pub struct RecordBatcher<'a> {
    config: Arc<BrokerConfig>,
    image: Arc<Image>,
    publisher: (&'a str, IpAddr),
    batches: Batches<'a>,
}

struct Batches<'a> {
    shard_client: &'a ShardClient,
    client_id: &'a str,
    now: Timestamp,
    open: Vec<OpenBatch>,
    /// The indexes of the batches after the first [`LINEAR_SEARCH_MAX`].
    overflow_indexes: BTreeMap<PartitionId, usize>,
    bytes: usize,
}

/// The batch for one partition, while it takes messages.
struct OpenBatch {
    partition: PartitionId,
    batch: BatchBuilder,
    bytes_max: usize,
    packet_ids: Vec<u16>,
    timing: DeliveryTiming,
    /// Set if the topic demands schemas. All payloads of the batch then have this form.
    payload_form: Option<PayloadForm>,
}

/// When the messages of a batch are delivered.
#[derive(Clone, Copy, PartialEq)]
enum DeliveryTiming {
    Immediate,
    Delayed,
}

/// What a topic that demands schemas checks of each payload.
#[derive(Clone, Copy, PartialEq)]
struct PayloadForm {
    is_empty: bool,
    /// The schema that the payload names.
    schema: Option<SchemaId>,
}

impl PayloadForm {
    fn of(message: &Message) -> PayloadForm {
        let schema = SchemaId::split_prefix(&message.payload).map(|(schema_id, _)| schema_id);
        PayloadForm {
            is_empty: message.payload.is_empty(),
            schema,
        }
    }
}

/// The indexes of the batches that have a message.
pub struct BatchIndexes {
    /// The batch for its own topic.
    pub primary: usize,
    /// The batches for the queues that `amq.topic` routes it to.
    pub copies: Box<[usize]>,
}

/// Whether a topic takes delayed messages.
fn allows_delays(shard_client: &ShardClient, topic: &TopicImage) -> bool {
    shard_client
        .replicas
        .topic(TopicRef::Id(topic.id))
        .is_ok_and(|topic| topic.config().delivery_delay)
}

impl RecordBatcher<'_> {
    /// The id of the client that publishes.
    pub(crate) fn client_id(&self) -> &str {
        self.publisher.0
    }

    /// Adds a message with a valid name, which its publisher may write. `packet_id` is its packet
    /// id for [`PackedBatch::ids`], if it has QoS 2.
    ///
    /// Returns `None` if it has to wait for the next batcher. After [`Kind::NoTopic`], the caller
    /// has to call [`ShardClient::prepare_topic`].
    pub fn add(
        &mut self,
        message: &Message,
        packet_id: Option<u16>,
    ) -> Result<Option<BatchIndexes>> {
        let RecordBatcher {
            config,
            image,
            publisher,
            batches,
        } = self;
        let (delay_seconds, mqtt_topic) = split_delay(&message.name)?;
        let author =
            (delay_seconds > 0 && !batches.shard_client.guard.is_auth_disabled()).then(|| {
                let (principal, _) = *publisher;
                let user = principal
                    .strip_prefix("User:")
                    .and_then(|mqtt_topic| image.policy().user_id(mqtt_topic));
                RecordAuthor::new(
                    *publisher,
                    user,
                    Destination::Mqtt {
                        client: batches.client_id,
                        name: mqtt_topic,
                    },
                )
                .encode()
            });
        let author_bytes = author
            .as_ref()
            .map_or(0, |author| AUTHOR_HEADER.len() + author.len());
        let size = record::size_of(message) + batches.client_id.len() + author_bytes;
        let topic_mapping = config.mqtt.rule_for(mqtt_topic);
        let amqp_routing_key = config.mqtt.routing_key_of(mqtt_topic);
        let exchange_topic = ExchangeTopic {
            guard: &batches.shard_client.guard,
            name: mqtt_topic,
            topic: &topic_mapping.topic,
        };
        let queues = amqp_routing_key
            .iter()
            .flat_map(|key| exchange_topic.queues(image.topology(), key, *publisher));

        // Leave out a queue on a mapped topic, which would give MQTT's subscribers the copy too.
        let is_unmapped = |topic: &&Arc<TopicImage>| {
            config
                .mqtt
                .mapping_rules()
                .all(|mapping| mapping.topic != topic.name)
        };
        let queues = Vec::from_iter(
            queues
                .filter_map(|queue| image.topic_by_id(queue.topic))
                .filter(is_unmapped),
        );
        Kind::TooLarge.ensure(
            size * queues.len() <= COPIES_BYTES_MAX,
            format_args!("The copies of a message for the queues of amq.topic have at most {COPIES_BYTES_MAX} bytes together."),
        )?;
        if batches.bytes > 0 && batches.bytes + size * (1 + queues.len()) > PACKED_BYTES_MAX {
            return Ok(None);
        }

        let topic = image
            .topic(&topic_mapping.topic)
            .ok_or_else(|| Kind::NoTopic.error("The topic does not exist."))?;
        if delay_seconds > 0 {
            batches.shard_client.check_delay(config, mqtt_topic)?;
            Kind::NoTopic.ensure(
                allows_delays(batches.shard_client, topic),
                "The topic takes no delayed messages yet.",
            )?;
        }

        let key = record::key_of(topic_mapping, mqtt_topic);
        let routing_key = amqp_routing_key.as_deref().unwrap_or_default().as_bytes();
        let timing = if delay_seconds > 0 {
            DeliveryTiming::Delayed
        } else {
            DeliveryTiming::Immediate
        };
        let Some(primary) = batches.select_batch(topic, key, message, size, timing) else {
            return Ok(None);
        };

        let copies = queues.into_iter().map(|queue| {
            batches.select_batch(queue, routing_key, message, size, DeliveryTiming::Immediate)
        });
        let Some(copies) = copies.collect::<Option<Box<[usize]>>>() else {
            return Ok(None);
        };
        for index in &copies {
            batches.push(
                *index,
                routing_key,
                message,
                &[(EXCHANGE_HEADER, SHARED_EXCHANGE)],
            );
        }

        if delay_seconds == 0 {
            batches.push(primary, key, message, &[]);
        } else {
            let delay_ms = 1_000 * i64::from(delay_seconds);
            let delayed = Message {
                expires_ms: message.expires_ms.map(|expires_ms| expires_ms + delay_ms),
                ..message.clone()
            };
            let due = batches.now.plus_ms(delay_ms).0.to_string();
            let mut headers = vec![(DELIVER_AT, &*due)];
            headers.extend(author.as_deref().map(|author| (AUTHOR_HEADER, author)));
            batches.push(primary, key, &delayed, &headers);
        }

        batches.open[primary].packet_ids.extend(packet_id);
        Ok(Some(BatchIndexes { primary, copies }))
    }

    /// Builds the record batches.
    ///
    /// `outbox` is set for QoS 2 messages that are saved with their session, and may be appended
    /// again after a failover. It has the session, and how many such sets the session has had. The
    /// producer id and epoch are derived from both, so that the partition discards the duplicates.
    pub fn finish(self, outbox: Option<(&Session, u64)>) -> Result<Vec<PackedBatch>> {
        let finish = |OpenBatch {
                          partition,
                          mut batch,
                          packet_ids: ids,
                          ..
                      }| {
            if let Some((session, outbox_number)) = outbox {
                // The number is the producer epoch, and its overflow goes into the producer id.
                // After an unclean recovery, the session repeats numbers, so it needs another id
                // too. `for_gateway` discards the lowest three bits.
                let id_offset = ((outbox_number / PRODUCER_EPOCH_COUNT) << 32)
                    .wrapping_add(u64::from(session.recovery_epoch) << 3);
                let id =
                    ProducerId::for_gateway(session.first_holder_token.wrapping_add(id_offset));
                batch = batch.producer(
                    id,
                    ProducerEpoch(
                        (outbox_number % PRODUCER_EPOCH_COUNT)
                            .try_into()
                            .unwrap_or(0),
                    ),
                    0,
                );
            }
            Ok(PackedBatch {
                partition,
                batch: batch.build().map_err(|error| Kind::TooLarge.error(error))?,
                ids,
            })
        };
        // Only the last batches can be empty: their message has had to wait.
        self.batches
            .open
            .into_iter()
            .take_while(|open_batch| !open_batch.batch.is_empty())
            .map(finish)
            .collect()
    }
}

impl Batches<'_> {
    /// The index of the record batch that takes a message of `size` bytes, or `None` if the message
    /// has to wait until these batches are sent.
    ///
    /// A topic rejects whole batches. So messages share one only if the topic treats them alike:
    /// all delayed or none, and with the same schema.
    fn select_batch(
        &mut self,
        topic: &TopicImage,
        key: &[u8],
        message: &Message,
        size: usize,
        timing: DeliveryTiming,
    ) -> Option<usize> {
        let partition_index = match topic.partitions.len() {
            1 => 0,
            count => client::partition_for_key(key, count),
        };
        let partition = PartitionId::of(topic, partition_index);
        let index = match self.find(partition) {
            Some(index) => index,
            None => self.open_batch(topic, partition, message, timing),
        };

        let open = &self.open[index];
        let is_compatible = open.timing == timing
            && open
                .payload_form
                .is_none_or(|form| form == PayloadForm::of(message));
        let fits = open.batch.is_empty()
            || (is_compatible && open.batch.size_estimate() + size <= open.bytes_max);
        fits.then_some(index)
    }

    /// The index of a partition's batch.
    fn find(&self, partition: PartitionId) -> Option<usize> {
        let among_first = self
            .open
            .iter()
            .take(LINEAR_SEARCH_MAX)
            .position(|open_batch| open_batch.partition == partition);
        among_first.or_else(|| self.overflow_indexes.get(&partition).copied())
    }

    /// Begins an empty record batch for a partition, and returns its index. If the topic demands
    /// schemas, all later payloads must have the same schema as `first`.
    fn open_batch(
        &mut self,
        topic: &TopicImage,
        partition: PartitionId,
        first: &Message,
        timing: DeliveryTiming,
    ) -> usize {
        let index = self.open.len();
        // `find` searches only the first batches linearly.
        if index >= LINEAR_SEARCH_MAX {
            self.overflow_indexes.insert(partition, index);
        }
        broker::activity::record_topic_write(&topic.name);

        let config = self
            .shard_client
            .replicas
            .topic(TopicRef::Id(topic.id))
            .ok()
            .map(|topic| topic.config());
        // If the topic is gone, the limit is 0, so the batch takes only one message.
        let bytes_max = config
            .as_ref()
            .map_or(0, |config| config.log.batch_bytes_max());
        let demands_schema = config.is_some_and(|config| config.requires_value_schema);
        self.open.push(OpenBatch {
            partition,
            batch: BatchBuilder::new(Codec::None),
            bytes_max,
            packet_ids: Vec::new(),
            timing,
            payload_form: demands_schema.then(|| PayloadForm::of(first)),
        });
        index
    }

    /// Adds a message to the batch at an index. `extra_headers` has further headers.
    fn push(
        &mut self,
        index: usize,
        key: &[u8],
        message: &Message,
        extra_headers: &[(&str, &str)],
    ) {
        let batch = &mut self.open[index].batch;
        let before = batch.size_estimate();
        record::push(batch, self.now, key, message, self.client_id, extra_headers);
        self.bytes += batch.size_estimate() - before;
    }
}

impl Session {
    /// An empty batcher for the messages of this session's client.
    #[must_use]
    pub fn record_batcher(&self) -> RecordBatcher<'_> {
        self.shard_client().record_batcher(
            self.agent.client_id(),
            self.agent.caller().principal_and_address(),
        )
    }

    /// Creates the Kafka topic that stores `mqtt_topic`, or enables delays on it.
    pub fn prepare_topic<'a>(
        &self,
        mqtt_topic: &'a str,
    ) -> impl Future<Output = Result<()>> + Send + use<'a> {
        let shard_client = self.shard_client().clone();
        async move { shard_client.prepare_topic(mqtt_topic).await }
    }

    /// Appends the batches of a [`RecordBatcher`], waits for all in-sync replicas, and charges the
    /// produce quota. Returns the outcome of each.
    ///
    /// `is_outbox` says that the batches are saved with the session, and have its producer id.
    pub fn append(
        &self,
        packed_batches: Vec<PackedBatch>,
        is_outbox: bool,
    ) -> impl Future<Output = Vec<Result<()>>> + Send + use<> {
        let agent = self.agent.clone();
        let flow = self.write_flow.clone();
        async move {
            let shard_client = &agent.fanout.shard_client;
            let mut appends = packed_batches.iter().map(|packed| async {
                shard_client.ignore_if_queue_deleted(
                    packed,
                    shard_client.append(&flow, packed, is_outbox).await,
                )?;
                Ok(RecoveryCheck::capture(
                    shard_client.node(),
                    packed.partition.topic_id(),
                    packed.partition.number,
                ))
            });

            // Most clients publish one message at a time, and a join would allocate and move its
            // future twice.
            let outcomes: Vec<Result<RecoveryCheck>> = if packed_batches.len() == 1
                && let Some(append) = appends.next()
            {
                vec![append.await]
            } else {
                join_all(Vec::from_iter(appends)).await
            };
            agent
                .charge_quota_and_wait(
                    QuotaKind::Produce,
                    packed_batches.iter().map(|packed| packed.batch.len()).sum(),
                )
                .await;
            // An unclean recovery during the quota's pause may have lost the records, so they must
            // not be acknowledged.
            outcomes
                .into_iter()
                .map(|appended| appended?.require_no_recovery_since(shard_client.node()))
                .collect()
        }
    }
}

impl ShardClient {
    /// An empty batcher, which collects the messages of `client_id` into one record batch per
    /// partition. `publisher` is the client's principal and address.
    pub(crate) fn record_batcher<'a>(
        &'a self,
        client_id: &'a str,
        publisher: (&'a str, IpAddr),
    ) -> RecordBatcher<'a> {
        let config = self.node().config();
        let image = self.node().image();
        let now = Timestamp(self.message_timestamp_ms());
        RecordBatcher {
            config,
            image,
            publisher,
            batches: Batches {
                shard_client: self,
                client_id,
                now,
                open: Vec::new(),
                overflow_indexes: BTreeMap::new(),
                bytes: 0,
            },
        }
    }

    /// Fails if messages with this name cannot be delayed. Delays cannot be switched off again, so
    /// Walser switches them on automatically only for MQTT's default topic.
    pub(crate) fn check_delay(&self, config: &BrokerConfig, mqtt_topic: &str) -> Result<()> {
        Kind::Invalid.ensure(
            config.mqtt.routing_key_of(mqtt_topic).is_none(),
            "A name that is shared with amq.topic cannot be delayed.",
        )?;

        let mapping = config.mqtt.rule_for(mqtt_topic);
        let topic_config = self
            .replicas
            .topic(TopicRef::Name(&mapping.topic))
            .ok()
            .map(|topic| topic.config());
        // The mapping with the empty prefix names the default topic.
        let is_default_topic = mapping.prefix.is_empty()
            && topic_config
                .as_ref()
                .is_none_or(|config| !config.log.cleanup.compact);
        Kind::Invalid.ensure(
            is_default_topic || topic_config.is_some_and(|config| config.delivery_delay),
            format_args!(
                "Delayed messages need delivery.delay=true on topic {}.",
                mapping.topic
            ),
        )
    }

    /// Creates the topic that stores an MQTT topic name, or enables delays on it if it exists. An
    /// operator has named it in a mapping, so the permission to publish is enough.
    pub(crate) async fn prepare_topic(&self, mqtt_topic: &str) -> Result<()> {
        let config = self.node().config();
        let (delay_seconds, mqtt_topic) = split_delay(mqtt_topic)?;
        let mapping = config.mqtt.rule_for(mqtt_topic);
        let Some(topic) = self.node().image().topic(&mapping.topic).cloned() else {
            return self.ensure_mapped_topic(mapping).await.map(drop);
        };

        // Delays are enabled automatically only on the default topic, whose mapping has the empty
        // prefix.
        if delay_seconds > 0 && mapping.prefix.is_empty() {
            self.replicas.enable_delivery_delay(&topic.name).await?;
            self.wait_for_metadata_propagation().await;
            Kind::Unavailable.ensure(
                allows_delays(self, &topic),
                "The topic takes no delayed messages yet.",
            )?;
        }
        Ok(())
    }

    /// Turns a failed append into a success if the batch has copies for an AMQP queue whose topic
    /// has been deleted meanwhile. Such copies begin with the exchange header.
    pub(crate) fn ignore_if_queue_deleted(
        &self,
        packed: &PackedBatch,
        outcome: Result<()>,
    ) -> Result<()> {
        let is_gone = || {
            self.node()
                .image()
                .topic_by_id(packed.partition.topic_id())
                .is_none()
        };
        match outcome {
            Err(_) if is_gone() && record::has_first_header(&packed.batch, EXCHANGE_HEADER) => {
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn topic_for(&self, packed: &PackedBatch) -> Result<Arc<TopicImage>> {
        let topic = self
            .node()
            .image()
            .topic_by_id(packed.partition.topic_id())
            .cloned();
        topic.ok_or_else(|| Kind::NoTopic.error("The topic was deleted."))
    }

    /// Appends a record batch through a connection's `flow`, which waits while the partition's disk
    /// is full.
    ///
    /// `is_outbox` marks a batch of QoS 2 messages that is saved with its session. It keeps the
    /// session's producer id, so that it is deduplicated after a failover. Any other batch gets the
    /// node's producer id.
    async fn append(&self, flow: &WriteFlow, packed: &PackedBatch, is_outbox: bool) -> Result<()> {
        let PackedBatch {
            partition, batch, ..
        } = packed;
        let topic = self.topic_for(packed)?;
        if is_outbox {
            flow.write((&topic.name, partition.number), |deadlines| {
                self.append_with_producer_id(*partition, batch.clone(), deadlines)
            })
            .await?;
        } else {
            let is_delayed = record::has_first_header(batch, DELIVER_AT);
            flow.append(
                &self.producer,
                (&topic, partition.number),
                batch.clone(),
                gateway::Delivery::from_delayed(is_delayed),
            )
            .await?;
        }
        Ok(())
    }

    /// Publishes one message in the name of a client.
    pub(crate) async fn publish(
        &self,
        message: &Message,
        client_id: &str,
        publisher: (&str, IpAddr),
    ) -> Result<()> {
        for packed in &self.build_batches(message, client_id, publisher).await? {
            self.ignore_if_queue_deleted(packed, self.append_built_batch(packed).await)?;
        }
        Ok(())
    }

    /// Builds the record batches for one message: one for its topic, and one for each AMQP queue
    /// that gets a copy. Creates the topic if it is missing.
    pub(crate) async fn build_batches(
        &self,
        message: &Message,
        client_id: &str,
        publisher: (&str, IpAddr),
    ) -> Result<Vec<PackedBatch>> {
        loop {
            let mut batcher = self.record_batcher(client_id, publisher);
            match batcher.add(message, None) {
                Err(error) if error.is(Kind::NoTopic) => self.prepare_topic(&message.name).await?,
                added => return added.and_then(|_| batcher.finish(None)),
            }
        }
    }

    /// Appends a batch of [`ShardClient::build_batches`] with the node's idempotent producer.
    pub(crate) async fn append_built_batch(&self, packed: &PackedBatch) -> Result<()> {
        let topic = self.topic_for(packed)?;
        let is_delayed = record::has_first_header(&packed.batch, DELIVER_AT);
        let topic_partition = (&*topic, packed.partition.number);
        let deadlines = self.router.deadlines_after(CALL_TIME_MAX);
        self.producer
            .append(
                topic_partition,
                packed.batch.clone(),
                gateway::Delivery::from_delayed(is_delayed),
                deadlines,
            )
            .await
            .map(drop)
    }
}
