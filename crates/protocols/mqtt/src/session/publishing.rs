//! Packs the messages of one client into batches, and appends them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use broker::access::QuotaKind;
use broker::config::BrokerConfig;
use broker::groups::delay::DELIVER_AT;
use broker::security::{Author, Destination};
use broker::topology::SHARED_EXCHANGE;
use broker::{Image, TopicImage, TopicRef};
use futures_util::future::join_all;
use gateway::limits::{CALL_TIME_MAX, PACKED_BYTES_MAX};
use gateway::{Flow, Kind, PartitionId, RecoveryCheck, Result};
use messages::EXCHANGE;
use records::stamps::AUTHOR;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use registry::Mark;

use super::Session;
use crate::driver::client::ShardClient;
use crate::driver::exchange::SharedName;
use crate::limits::COPIES_BYTES_MAX;
use crate::machine::{Message, PackedBatch};
use crate::record;
use crate::special::split_delay;

/// The number of producer epochs. Each outbox is an epoch of its session's producer id, so the partition recognizes a repeated one, and
/// refuses an older one.
const EPOCHS: u64 = i16::MAX as u64;
/// How many open batches are searched linearly. Most rounds have one batch, but copies for queues can make thousands.
const SEARCHED_MAX: usize = 16;

/// Collects messages, in one batch for each partition.
pub struct Packer<'a> {
    config: Arc<BrokerConfig>,
    image: Arc<Image>,
    publisher: (&'a str, IpAddr),
    batches: Batches<'a>,
}

struct Batches<'a> {
    remote: &'a ShardClient,
    client: &'a str,
    now: Timestamp,
    open: Vec<OpenBatch>,
    /// The indexes of the batches after the first [`SEARCHED_MAX`].
    further: BTreeMap<PartitionId, usize>,
    bytes: usize,
}

/// The batch for one partition, while it takes messages.
struct OpenBatch {
    partition: PartitionId,
    batch: BatchBuilder,
    bytes_max: usize,
    ids: Vec<u16>,
    is_delayed: bool,
    /// Set if the topic demands schemas. All payloads of the batch then have this form.
    form: Option<PayloadForm>,
}

/// What a topic that demands schemas checks of each payload.
#[derive(Clone, Copy, PartialEq)]
struct PayloadForm {
    is_empty: bool,
    /// The schema that the payload names.
    schema: Option<Mark>,
}

impl PayloadForm {
    fn of(message: &Message) -> PayloadForm {
        let schema = Mark::split(&message.payload).map(|(mark, _)| mark);
        PayloadForm { is_empty: message.payload.is_empty(), schema }
    }
}

/// The indexes of the batches that have a message.
pub struct BatchIndexes {
    /// The batch for its own topic.
    pub own: usize,
    /// The batches for the queues that `amq.topic` routes it to.
    pub copies: Box<[usize]>,
}

/// Whether a topic takes delayed messages.
fn has_delays(remote: &ShardClient, topic: &TopicImage) -> bool {
    remote.replicas.topic(TopicRef::Id(topic.id)).is_ok_and(|it| it.config().delivery_delay)
}

impl Packer<'_> {
    /// The id of the client that publishes.
    pub(crate) fn client_id(&self) -> &str {
        self.publisher.0
    }

    /// Adds a message with a valid name, which its publisher may write. `id` is its packet id for [`PackedBatch::ids`], if it has QoS 2.
    ///
    /// Returns `None` if it has to wait for the next packer. After [`Kind::NoTopic`], the caller has to call [`ShardClient::prepare`].
    pub fn add(&mut self, message: &Message, id: Option<u16>) -> Result<Option<BatchIndexes>> {
        let Packer { config, image, publisher, batches } = self;
        let (seconds, name) = split_delay(&message.name)?;
        let author = (seconds > 0 && !batches.remote.guard.is_open()).then(|| {
            let user = publisher.0.strip_prefix("User:").and_then(|it| image.policy().user_id(it));
            Author::new(*publisher, user, Destination::Mqtt { client: batches.client, name })
                .encode()
        });
        let author_bytes = author.as_ref().map_or(0, |author| AUTHOR.len() + author.len());
        let size = record::size_of(message) + batches.client.len() + author_bytes;
        let rule = config.mqtt.rule_for(name);
        let shared = config.mqtt.routing_key_of(name);
        let shared_name = SharedName { guard: &batches.remote.guard, name, topic: &rule.topic };
        let queues =
            shared.iter().flat_map(|key| shared_name.queues(image.topology(), key, *publisher));

        // Leave out a queue on a mapped topic, which would give MQTT's subscribers the copy too.
        let is_plain =
            |topic: &&Arc<TopicImage>| config.mqtt.rules().all(|it| it.topic != topic.name);
        let queues =
            Vec::from_iter(queues.filter_map(|it| image.topic_by_id(it.topic)).filter(is_plain));
        Kind::TooLarge.unless(
            size * queues.len() <= COPIES_BYTES_MAX,
            format_args!("The copies of a message for the queues of amq.topic have at most {COPIES_BYTES_MAX} bytes together."),
        )?;
        if batches.bytes > 0 && batches.bytes + size * (1 + queues.len()) > PACKED_BYTES_MAX {
            return Ok(None);
        }

        let topic = image
            .topic(&rule.topic)
            .ok_or_else(|| Kind::NoTopic.because("The topic does not exist."))?;
        if seconds > 0 {
            batches.remote.check_delay(config, name)?;
            Kind::NoTopic.unless(
                has_delays(batches.remote, topic),
                "The topic takes no delayed messages yet.",
            )?;
        }

        let key = record::key_of(rule, name);
        let routing_key = shared.as_deref().unwrap_or_default().as_bytes();
        let Some(own) = batches.place(topic, key, message, size, seconds > 0) else {
            return Ok(None);
        };

        let is_copy_delayed = false;
        let copies = queues
            .into_iter()
            .map(|it| batches.place(it, routing_key, message, size, is_copy_delayed));
        let Some(copies) = copies.collect::<Option<Box<[usize]>>>() else { return Ok(None) };
        for at in &copies {
            batches.push(*at, routing_key, message, &[(EXCHANGE, SHARED_EXCHANGE)]);
        }

        if seconds == 0 {
            batches.push(own, key, message, &[]);
        } else {
            let ms = 1_000 * i64::from(seconds);
            let later =
                Message { expires_ms: message.expires_ms.map(|it| it + ms), ..message.clone() };
            let due = batches.now.plus_ms(ms).0.to_string();
            let mut headers = vec![(DELIVER_AT, &*due)];
            headers.extend(author.as_deref().map(|author| (AUTHOR, author)));
            batches.push(own, key, &later, &headers);
        }

        batches.open[own].ids.extend(id);
        Ok(Some(BatchIndexes { own, copies }))
    }

    /// Builds the batches. Given a session and the number of its outbox, it makes them idempotent.
    pub fn finish(self, outbox: Option<(&Session, u64)>) -> Result<Vec<PackedBatch>> {
        let finish = |OpenBatch { partition, mut batch, ids, .. }| {
            if let Some((session, number)) = outbox {
                // A recovered session repeats numbers that the partition has seen, so it is another producer. An id drops three bits.
                let series =
                    ((number / EPOCHS) << 32).wrapping_add(u64::from(session.recovery) << 3);
                let id = ProducerId::of_gateway(session.birth.wrapping_add(series));
                batch =
                    batch.producer(id, ProducerEpoch((number % EPOCHS).try_into().unwrap_or(0)), 0);
            }
            Ok(PackedBatch {
                partition,
                batch: batch.build().map_err(|it| Kind::TooLarge.because(it))?,
                ids,
            })
        };
        // Only the last batches can be empty: their message has had to wait.
        self.batches.open.into_iter().take_while(|it| !it.batch.is_empty()).map(finish).collect()
    }
}

impl Batches<'_> {
    /// The index of the batch that takes a message, or `None` if the message has to wait for the next packer. A topic refuses
    /// whole batches, so a message that it may refuse does not share one with others.
    fn place(
        &mut self,
        topic: &TopicImage,
        key: &[u8],
        message: &Message,
        size: usize,
        is_delayed: bool,
    ) -> Option<usize> {
        let number = match topic.partitions.len() {
            1 => 0,
            count => client::partition_for_key(key, count),
        };
        let partition = PartitionId::of(topic, number);
        let at = match self.find(partition) {
            Some(at) => at,
            None => self.begin(topic, partition, message, is_delayed),
        };

        let open = &self.open[at];
        let is_alike = open.is_delayed == is_delayed
            && open.form.is_none_or(|form| form == PayloadForm::of(message));
        let fits = open.batch.is_empty()
            || (is_alike && open.batch.size_estimate() + size <= open.bytes_max);
        fits.then_some(at)
    }

    /// The index of a partition's batch.
    fn find(&self, partition: PartitionId) -> Option<usize> {
        let among_first =
            self.open.iter().take(SEARCHED_MAX).position(|it| it.partition == partition);
        among_first.or_else(|| self.further.get(&partition).copied())
    }

    /// Begins an empty batch for messages like `first`, and returns its index.
    fn begin(
        &mut self,
        topic: &TopicImage,
        partition: PartitionId,
        first: &Message,
        is_delayed: bool,
    ) -> usize {
        let at = self.open.len();
        if at >= SEARCHED_MAX {
            self.further.insert(partition, at);
        }
        broker::activity::note_write(&topic.name);

        let config = self.remote.replicas.topic(TopicRef::Id(topic.id)).ok().map(|it| it.config());
        let bytes_max = config.as_ref().map_or(0, |config| {
            config.log.max_message_bytes.min(config.log.segment_bytes) as usize
        });
        let demands_schema = config.is_some_and(|it| it.demands_value_schema);
        self.open.push(OpenBatch {
            partition,
            batch: BatchBuilder::new(Codec::None),
            bytes_max,
            ids: Vec::new(),
            is_delayed,
            form: demands_schema.then(|| PayloadForm::of(first)),
        });
        at
    }

    /// Adds a message to the batch at an index. `more` has further headers.
    fn push(&mut self, at: usize, key: &[u8], message: &Message, more: &[(&str, &str)]) {
        let batch = &mut self.open[at].batch;
        let before = batch.size_estimate();
        record::push(batch, self.now, key, message, self.client, more);
        self.bytes += batch.size_estimate() - before;
    }
}

impl Session {
    /// An empty packer.
    #[must_use]
    pub fn packer(&self) -> Packer<'_> {
        self.remote().packer(self.agent.client(), self.agent.caller().who())
    }

    /// Makes the topic of a name ready, after a packer has asked for that.
    pub fn prepare<'a>(&self, name: &'a str) -> impl Future<Output = Result<()>> + Send + use<'a> {
        let remote = self.remote().clone();
        async move { remote.prepare(name).await }
    }

    /// Appends the batches of a [`Packer`], and waits for all in-sync replicas. Returns the outcome of each.
    pub fn append(
        &self,
        parcels: Vec<PackedBatch>,
        is_outbox: bool,
    ) -> impl Future<Output = Vec<Result<()>>> + Send + use<> {
        let agent = self.agent.clone();
        let flow = self.flow.clone();
        async move {
            let remote = &agent.fanout.remote;
            let mut appends = parcels.iter().map(|parcel| async {
                remote.unless_deleted(parcel, remote.append(&flow, parcel, is_outbox).await)?;
                Ok(RecoveryCheck::now(
                    remote.node(),
                    parcel.partition.topic_id(),
                    parcel.partition.number,
                ))
            });

            // Most clients publish one message at a time, and a join would allocate and move its future twice.
            let outcomes: Vec<Result<RecoveryCheck>> = if parcels.len() == 1
                && let Some(append) = appends.next()
            {
                vec![append.await]
            } else {
                join_all(Vec::from_iter(appends)).await
            };
            agent.pay(QuotaKind::Produce, parcels.iter().map(|it| it.batch.len()).sum()).await;
            outcomes.into_iter().map(|appended| appended?.confirm(remote.node())).collect()
        }
    }
}

impl ShardClient {
    /// An empty packer for the messages of a client id.
    pub(crate) fn packer<'a>(
        &'a self,
        client: &'a str,
        publisher: (&'a str, IpAddr),
    ) -> Packer<'a> {
        let config = self.node().config();
        let image = self.node().image();
        let now = Timestamp(self.stamp_ms());
        Packer {
            config,
            image,
            publisher,
            batches: Batches {
                remote: self,
                client,
                now,
                open: Vec::new(),
                further: BTreeMap::new(),
                bytes: 0,
            },
        }
    }

    /// Fails if messages with this name cannot be delayed. Delays cannot be switched off again, so Walser switches them on
    /// automatically only for MQTT's default topic.
    pub(crate) fn check_delay(&self, config: &BrokerConfig, name: &str) -> Result<()> {
        Kind::Invalid.unless(
            config.mqtt.routing_key_of(name).is_none(),
            "A name that is shared with amq.topic cannot be delayed.",
        )?;

        let rule = config.mqtt.rule_for(name);
        let topic_config =
            self.replicas.topic(TopicRef::Name(&rule.topic)).ok().map(|it| it.config());
        let is_default_topic = rule.prefix.is_empty()
            && topic_config.as_ref().is_none_or(|it| !it.log.cleanup.compact);
        Kind::Invalid.unless(
            is_default_topic || topic_config.is_some_and(|it| it.delivery_delay),
            format_args!("Delayed messages need delivery.delay=true on topic {}.", rule.topic),
        )
    }

    /// Creates the topic that stores an MQTT topic name, or enables delays on it if it exists. An operator has named it in a mapping, so
    /// the permission to publish is enough.
    pub(crate) async fn prepare(&self, name: &str) -> Result<()> {
        let config = self.node().config();
        let (seconds, name) = split_delay(name)?;
        let rule = config.mqtt.rule_for(name);
        let Some(topic) = self.node().image().topic(&rule.topic).cloned() else {
            return self.topic_of(rule).await.map(drop);
        };

        if seconds > 0 && rule.prefix.is_empty() {
            self.replicas.allow_delays(&topic.name).await?;
            self.spread_metadata().await;
            Kind::Unavailable
                .unless(has_delays(self, &topic), "The topic takes no delayed messages yet.")?;
        }
        Ok(())
    }

    /// Ignores the failure to append copies for a queue that has been deleted meanwhile.
    pub(crate) fn unless_deleted(&self, parcel: &PackedBatch, outcome: Result<()>) -> Result<()> {
        let is_gone = || self.node().image().topic_by_id(parcel.partition.topic_id()).is_none();
        match outcome {
            Err(_) if is_gone() && record::begins_with(&parcel.batch, EXCHANGE) => Ok(()),
            outcome => outcome,
        }
    }

    fn topic_for(&self, parcel: &PackedBatch) -> Result<Arc<TopicImage>> {
        let topic = self.node().image().topic_by_id(parcel.partition.topic_id()).cloned();
        topic.ok_or_else(|| Kind::NoTopic.because("The topic was deleted."))
    }

    /// Appends a batch through a connection's flow. An outbox batch keeps its own producer id, and any other gets that of the node.
    async fn append(&self, flow: &Flow, parcel: &PackedBatch, is_outbox: bool) -> Result<()> {
        let PackedBatch { partition, batch, .. } = parcel;
        let topic = self.topic_for(parcel)?;
        if is_outbox {
            flow.write((&topic.name, partition.number), |patience| {
                self.store(*partition, batch.clone(), patience)
            })
            .await?;
        } else {
            let is_delayed = record::begins_with(batch, DELIVER_AT);
            flow.append(&self.producer, (&topic, partition.number), batch.clone(), is_delayed)
                .await?;
        }
        Ok(())
    }

    /// Publishes one message in the name of a client.
    pub(crate) async fn publish(
        &self,
        message: &Message,
        client: &str,
        publisher: (&str, IpAddr),
    ) -> Result<()> {
        for parcel in &self.pack(message, client, publisher).await? {
            self.unless_deleted(parcel, self.append_parcel(parcel).await)?;
        }
        Ok(())
    }

    /// The batches for one message of a client. Creates their topic if it is missing.
    pub(crate) async fn pack(
        &self,
        message: &Message,
        client: &str,
        publisher: (&str, IpAddr),
    ) -> Result<Vec<PackedBatch>> {
        loop {
            let mut packer = self.packer(client, publisher);
            match packer.add(message, None) {
                Err(error) if error.is(Kind::NoTopic) => self.prepare(&message.name).await?,
                added => return added.and_then(|_| packer.finish(None)),
            }
        }
    }

    /// Appends a batch of [`ShardClient::pack`] once.
    pub(crate) async fn append_parcel(&self, parcel: &PackedBatch) -> Result<()> {
        let topic = self.topic_for(parcel)?;
        let is_delayed = record::begins_with(&parcel.batch, DELIVER_AT);
        let place = (&*topic, parcel.partition.number);
        let deadlines = self.router.within(CALL_TIME_MAX);
        self.producer.append(place, parcel.batch.clone(), is_delayed, deadlines).await.map(drop)
    }
}
