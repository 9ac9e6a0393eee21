//! Packs the messages of one client into batches, and appends them.

use crate::agent::MqttAgent;
use std::sync::Arc;

use broker::access::{Action, QuotaKind};
use broker::config::{BrokerConfig, Rule};
use broker::{Image, TopicImage};
use futures_util::future::join_all;
use gateway::limits::{CALL_TIME_MAX, PACKED_BYTES_MAX};
use gateway::{Flow, Kind, PartitionId, Result};
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use registry::Mark;

use super::Session;
use crate::driver::client::ShardClient;
use crate::machine::{Message, Parcel};
use crate::record;

/// An outbox is an epoch of its session's producer id. So the partition knows a repeated one, and refuses an older one.
const EPOCHS: u64 = i16::MAX as u64;

/// Collects messages, in one batch for each partition.
pub struct Packer<'a> {
    agent: &'a MqttAgent,
    config: Arc<BrokerConfig>,
    image: Arc<Image>,
    now: Timestamp,
    open: Vec<Open>,
    bytes: usize,
}

struct Open {
    partition: PartitionId,
    batch: BatchBuilder,
    bytes_max: usize,
    ids: Vec<u16>,
    /// What the topic checks of each payload, if it demands schemas: whether it is empty, and the schema that it names.
    form: Option<(bool, Option<Mark>)>,
}

fn partition_of(topic: &TopicImage, key: &[u8]) -> i32 {
    match topic.partitions.len() {
        1 => 0,
        count => client::partition_for_key(key, count),
    }
}

impl Packer<'_> {
    /// Adds a message with a valid name. `id` is for [`Parcel::ids`]. Returns the place of its parcel, or `None` if it has
    /// to wait for the next packer. [`Kind::NoTopic`] asks for [`MqttAgent::create_topic_for`].
    pub fn add(&mut self, message: &Message, id: Option<u16>) -> Result<Option<usize>> {
        let (rule, client) = (self.config.mqtt.rule_for(&message.name), self.agent.client());
        let size = record::size_of(message) + client.len();
        if self.bytes > 0 && self.bytes + size > PACKED_BYTES_MAX {
            return Ok(None);
        }
        self.agent.require_name(Action::Write, &message.name, &rule.topic)?;
        let topic = self
            .image
            .topic(&rule.topic)
            .ok_or_else(|| Kind::NoTopic.because("The topic does not exist."))?;
        let key = record::key_of(rule, &message.name);
        let partition = PartitionId::of(topic, partition_of(topic, key));
        let form = || (message.payload.is_empty(), Mark::split(&message.payload).map(|it| it.0));
        let at = self.open.iter().position(|it| it.partition == partition).unwrap_or_else(|| {
            broker::activity::note_write(&topic.name);
            let config = self.agent.gateway().topic_config(topic.id);
            let bytes_max = config
                .as_ref()
                .map_or(0, |it| it.log.max_message_bytes.min(it.log.segment_bytes) as usize);
            self.open.push(Open {
                partition,
                batch: BatchBuilder::new(Codec::None),
                bytes_max,
                ids: Vec::new(),
                form: config.is_some_and(|it| it.demands_value_schema).then(form),
            });
            self.open.len() - 1
        });
        let open = &mut self.open[at];
        // A topic refuses whole batches. So a message that it may refuse goes without those that it may take.
        let is_too_large = open.batch.size_estimate() + size > open.bytes_max;
        if !open.batch.is_empty() && (is_too_large || open.form.is_some_and(|it| it != form())) {
            return Ok(None);
        }
        let before = open.batch.size_estimate();
        record::push(&mut open.batch, (self.now, key), message, client);
        open.ids.extend(id);
        self.bytes += open.batch.size_estimate() - before;
        Ok(Some(at))
    }

    /// The parcels. With the number of an outbox of a session, appending them again does no harm.
    pub fn finish(self, outbox: Option<(&Session, u64)>) -> Result<Vec<Parcel>> {
        let finish = |Open { partition, mut batch, ids, .. }| {
            if let Some((session, number)) = outbox {
                // A recovered session repeats numbers that the partition has seen, so it is another producer. An id drops three bits.
                let series =
                    ((number / EPOCHS) << 32).wrapping_add(u64::from(session.recovery) << 3);
                let id = ProducerId::of_gateway(session.birth.wrapping_add(series));
                batch =
                    batch.producer(id, ProducerEpoch((number % EPOCHS).try_into().unwrap_or(0)), 0);
            }
            Ok(Parcel {
                partition,
                batch: batch.build().map_err(|it| Kind::TooLarge.because(it))?,
                ids,
            })
        };
        self.open.into_iter().map(finish).collect()
    }
}

impl MqttAgent {
    /// An empty packer.
    #[must_use]
    pub fn packer(&self) -> Packer<'_> {
        let (config, image) = (self.gateway().config(), self.gateway().image());
        let now = Timestamp(self.gateway().env().clock.latest_ms());
        Packer { agent: self, config, image, now, open: Vec::new(), bytes: 0 }
    }

    /// Creates the topic of a name, unless it exists. An operator has named it, so the right to publish is enough.
    pub async fn create_topic_for(&self, name: &str) -> Result<()> {
        let config = self.gateway().config();
        let rule = config.mqtt.rule_for(name);
        self.require_name(Action::Write, name, &rule.topic)?;
        self.fanout.remote.topic_of(rule).await.map(drop)
    }
}

impl Session {
    /// Appends the parcels of a [`Packer`], and waits for all in-sync replicas. Returns the outcome of each.
    pub fn append(
        &self,
        parcels: Vec<Parcel>,
        is_outbox: bool,
    ) -> impl Future<Output = Vec<Result<()>>> + Send + use<> {
        let (agent, flow) = (self.agent.clone(), self.flow.clone());
        async move {
            let remote = &agent.fanout.remote;
            let appends = parcels.iter().map(|it| remote.append(&flow, it, is_outbox));
            let outcomes = join_all(Vec::from_iter(appends)).await;
            agent.pay(QuotaKind::Produce, parcels.iter().map(|it| it.batch.len()).sum()).await;
            outcomes
        }
    }
}

impl ShardClient {
    async fn append(&self, flow: &Flow, parcel: &Parcel, is_outbox: bool) -> Result<()> {
        let Parcel { partition, batch, .. } = parcel;
        let topic = self.node().image().topic_by_id(partition.topic_id()).cloned();
        let topic = topic.ok_or_else(|| Kind::NoTopic.because("The topic was deleted."))?;
        match is_outbox {
            true => {
                flow.write((&topic.name, partition.number), |it| {
                    self.store(*partition, batch.clone(), it)
                })
                .await
            }
            false => {
                flow.append(&self.producer, (&topic, partition.number), batch.clone(), false).await
            }
        }
        .map(drop)
    }

    /// Publishes one message in the name of a client.
    pub(crate) async fn publish(&self, rule: &Rule, message: &Message, client: &str) -> Result<()> {
        let (topic, key) = (self.topic_of(rule).await?, record::key_of(rule, &message.name));
        let mut batch = BatchBuilder::new(Codec::None);
        record::push(&mut batch, (Timestamp(self.stamp_ms()), key), message, client);
        let batch = batch.build().map_err(|it| Kind::TooLarge.because(it))?;
        let (place, patience) =
            ((&*topic, partition_of(&topic, key)), self.router.within(CALL_TIME_MAX));
        self.producer.append(place, batch, false, patience).await.map(drop)
    }
}
