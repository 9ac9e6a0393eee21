//! Creates, grows and deletes topics.
//!
//! This module fills in defaults from the settings; the controller decides. An operation returns
//! once this node has opened or removed the partitions.

use std::collections::BTreeMap;

use metadata::internal::InternalTopic;
use metadata::{
    ControllerError, CreatedTopic, NewPartitions, NewTopic, NodeId, Operation, Outcome, Placement,
    TopicId, check_topic_name,
};

use crate::error::QuorumUnavailable;
use crate::limits::COPIES_MAX;
use crate::node::Node;
use crate::node::SubmitMode;
use crate::replicas::Replicas;
use config::{
    ConfigError, StateTopic, TopicConfig, is_from_other_kafka_release, is_without_effect,
    validate_topic_override,
};

pub use metadata::internal::{
    ACTORS_TOPIC, JETSTREAM_TOPIC, NOTIFY_TOPIC, OFFSETS_TOPIC, SCHEMAS_TOPIC, SESSIONS_TOPIC,
    SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC,
};

/// The partitions of [`JETSTREAM_TOPIC`], over which the streams spread their checkpoints.
const JETSTREAM_PARTITIONS: i32 = 8;

/// Whether a topic belongs to the broker, by its name as in Kafka.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    InternalTopic::from_name(name).is_some()
}

/// A topic to create, as a client requests it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CreateTopic {
    /// Its name.
    pub name: String,
    /// The number of partitions; `None` uses `num.partitions`.
    pub partitions: Option<i32>,
    /// The number of replicas; `None` uses `default.replication.factor`.
    pub replication_factor: Option<i16>,
    /// The replicas of each partition, instead of the two numbers. Empty if the cluster decides.
    pub assignments: BTreeMap<i32, Vec<i32>>,
    /// Its settings.
    pub configs: BTreeMap<String, String>,
}

/// A topic that gets more partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrowTopic {
    /// Its name.
    pub name: String,
    /// The new total number of partitions.
    pub total: i32,
    /// The replicas of the new partitions, in order. `None` if the cluster decides.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// Why a topic was not created, grown or deleted.
#[derive(Debug, thiserror::Error)]
pub enum TopicError {
    /// The controller has rejected the change.
    #[error(transparent)]
    Rejected(#[from] ControllerError),
    /// A setting is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// `delete.topic.enable` is off.
    #[error("Topic deletion is disabled.")]
    DeletionDisabled,
    /// The quorum does not respond.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

impl Replicas {
    /// Creates a topic for MQTT's messages. It has one partition, which keeps the order across MQTT
    /// topics, and a batch limit that fits the largest packet.
    pub async fn create_mqtt_topic(&self, name: &str) -> Vec<Result<CreatedTopic, TopicError>> {
        let config = self.node.config();
        let default_limit = config.topic_defaults.log.max_message_bytes;
        let limit = config
            .mqtt
            .raised_batch_bytes()
            .filter(|bytes| *bytes > default_limit);
        let limit = limit.map(|bytes| ("max.message.bytes".to_owned(), bytes.to_string()));
        let new_topic = CreateTopic {
            name: name.to_owned(),
            partitions: Some(1),
            configs: limit.into_iter().collect(),
            ..CreateTopic::default()
        };
        self.create_topics(vec![new_topic], &SubmitMode::Apply)
            .await
    }

    /// Creates topics independently of each other: checks each name and its settings, and submits
    /// the valid ones to the controller together. Returns a result for each topic, in order.
    #[env::boxed]
    pub async fn create_topics(
        &self,
        topics: Vec<CreateTopic>,
        mode: &SubmitMode,
    ) -> Vec<Result<CreatedTopic, TopicError>> {
        let mut local_results: Vec<Option<Result<CreatedTopic, TopicError>>> = Vec::new();
        let mut valid_topics = Vec::new();
        for topic in topics {
            let check_result = match self.check_new_name(&topic.name) {
                Ok(()) => self.resolve_new_topic(topic).map_err(TopicError::from),
                Err(rejection) => Err(rejection.into()),
            };
            match check_result {
                Ok(topic) => {
                    valid_topics.push(topic);
                    // `None` stands for the controller's result.
                    local_results.push(None);
                }
                Err(rejection) => local_results.push(Some(Err(rejection))),
            }
        }

        let controller_results = if valid_topics.is_empty() {
            Ok(Vec::new())
        } else {
            match self
                .node
                .submit(mode.wrap(Operation::CreateTopics {
                    topics: valid_topics,
                    directories: self.log_dirs.directory_loads(),
                }))
                .await
            {
                Ok(Outcome::TopicsCreated(controller_results)) => Ok(controller_results),
                Ok(other) => Err(QuorumUnavailable(format!("answered {other:?}"))),
                Err(error) => Err(error),
            }
        };
        merge_results(local_results, controller_results)
    }

    /// Creates a stream of JetStream with its topic, or updates one.
    #[env::boxed]
    pub async fn declare_stream(
        &self,
        change: metadata::streams::StreamChange,
        mode: &SubmitMode,
    ) -> Result<(), TopicError> {
        let operation = Operation::DeclareStream {
            change: Box::new(change),
            directories: self.log_dirs.directory_loads(),
        };
        Ok(self.node.submit_update(mode.wrap(operation)).await??)
    }

    /// Checks that a topic name is valid and not taken. That comes before the check of the
    /// settings, because a client that creates a topic to make sure that it exists looks for this
    /// error alone.
    pub fn check_new_name(&self, name: &str) -> Result<(), ControllerError> {
        check_topic_name(name)?;
        match self.node.image().topic(name) {
            Some(_) => Err(ControllerError::TopicExists {
                name: name.to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// Creates a topic on its first use: an internal one with the settings that its coordinator
    /// needs, any other with the defaults.
    #[env::boxed]
    pub async fn auto_create(&self, name: &str) -> Result<CreatedTopic, TopicError> {
        match self.auto_create_all(&[name.to_owned()]).await.pop() {
            Some(result) => result,
            None => Err(QuorumUnavailable("no answer".into()).into()),
        }
    }

    /// Like [`Replicas::auto_create`], for several topics. The results are in the order of the
    /// names.
    #[env::boxed]
    pub async fn auto_create_all(&self, names: &[String]) -> Vec<Result<CreatedTopic, TopicError>> {
        let topics = names
            .iter()
            .map(|name| self.auto_create_request(name))
            .collect();
        self.create_topics(topics, &SubmitMode::Apply).await
    }

    /// Describes a topic that is created on its first use. An internal topic gets its partition
    /// count and segment size from the broker's settings. Any other topic gets the defaults.
    fn auto_create_request(&self, name: &str) -> CreateTopic {
        let config = self.node.config();
        let (partitions, configs) = match name {
            OFFSETS_TOPIC => (
                config.offsets_topic_num_partitions,
                vec![(
                    "segment.bytes",
                    config.offsets_topic_segment_bytes.to_string(),
                )],
            ),
            TRANSACTION_STATE_TOPIC => state_topic_settings(config.transaction_state_topic),
            SHARE_STATE_TOPIC => state_topic_settings(config.share_state_topic),
            SESSIONS_TOPIC => (config.mqtt.state_partitions, Vec::new()),
            ACTORS_TOPIC => (config.nats.actor_partitions, Vec::new()),
            JETSTREAM_TOPIC => (JETSTREAM_PARTITIONS, Vec::new()),
            NOTIFY_TOPIC => (config.notify.partitions, Vec::new()),
            SCHEMAS_TOPIC => (1, Vec::new()),
            _ => {
                return CreateTopic {
                    name: name.to_owned(),
                    ..CreateTopic::default()
                };
            }
        };
        CreateTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            configs: configs
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect(),
            ..CreateTopic::default()
        }
    }

    /// Turns a client's request for a topic into what the controller needs: validates its settings,
    /// and fills in the default partition count and replication factor. Settings of Kafka that have
    /// no effect here are logged, and those of another release are left out.
    pub fn resolve_new_topic(&self, topic: CreateTopic) -> Result<NewTopic, ConfigError> {
        let config = self.node.config();
        let mut configs = BTreeMap::new();
        for (key, value) in topic.configs {
            if is_from_other_kafka_release(&key, Some(&value)) {
                warn_setting_without_effect(&topic.name, &key, &value);
                continue;
            }
            let value = validate_topic_override(&key, &value)?;
            if is_without_effect(&key, &value) {
                warn_setting_without_effect(&topic.name, &key, &value);
            }
            configs.insert(key, value);
        }

        // The controller adds these too. The check below needs them now.
        if let Some(internal_topic) = InternalTopic::from_name(&topic.name) {
            internal_topic.apply_defaults(&mut configs);
        }

        TopicConfig::resolve(&config, &configs)?;
        let internal = is_internal(&topic.name);
        let default_factor = if internal {
            None
        } else {
            config.default_replication_factor
        };
        let replication_factor = topic.replication_factor.or(default_factor);
        // Unless the creator or the settings fix the replication factor, it grows as brokers join.
        let fixed_factor = replication_factor.is_some() || !topic.assignments.is_empty();
        let placement = if topic.assignments.is_empty() {
            Placement::Spread {
                partitions: topic.partitions.unwrap_or(config.num_partitions),
                replication_factor: replication_factor
                    .unwrap_or_else(|| self.node.default_replication_factor()),
            }
        } else {
            let assignments = topic.assignments.into_iter();
            Placement::Manual(
                assignments
                    .map(|(partition, nodes)| (partition, to_node_ids(nodes)))
                    .collect(),
            )
        };
        Ok(NewTopic {
            name: topic.name,
            placement,
            configs,
            internal,
            has_fixed_replication_factor: fixed_factor,
        })
    }

    /// Adds partitions to topics, as `CreatePartitions` does. Returns a result for each topic, in
    /// order.
    #[env::boxed]
    pub async fn create_partitions(
        &self,
        topics: Vec<GrowTopic>,
        mode: &SubmitMode,
    ) -> Vec<Result<(), TopicError>> {
        // No topic is rejected locally.
        let local_results = topics.iter().map(|_| None).collect();
        let topics = topics
            .into_iter()
            .map(|topic| NewPartitions {
                name: topic.name,
                total: topic.total,
                assignments: topic
                    .assignments
                    .map(|assignments| assignments.into_iter().map(to_node_ids).collect()),
            })
            .collect();

        let controller_results = match self
            .node
            .submit(mode.wrap(Operation::CreatePartitions {
                now_ms: self.node.env.clock.wall_ms(),
                topics,
                directories: self.log_dirs.directory_loads(),
            }))
            .await
        {
            Ok(Outcome::PartitionsCreated(controller_results)) => Ok(controller_results),
            Ok(other) => Err(QuorumUnavailable(format!("answered {other:?}"))),
            Err(error) => Err(error),
        };
        merge_results(local_results, controller_results)
    }

    /// Deletes topics with their records. Returns a result for each id, in order, with the name of
    /// the deleted topic.
    #[env::boxed]
    pub async fn delete_topics(
        &self,
        ids: Vec<TopicId>,
        mode: &SubmitMode,
    ) -> Vec<Result<String, TopicError>> {
        if !self.node.config().delete_topic_enable {
            return ids
                .iter()
                .map(|_| Err(TopicError::DeletionDisabled))
                .collect();
        }
        let local_results = ids.iter().map(|_| None).collect();
        let controller_results = match self
            .node
            .submit(mode.wrap(Operation::DeleteTopics { ids }))
            .await
        {
            Ok(Outcome::TopicsDeleted(controller_results)) => Ok(controller_results),
            Ok(other) => Err(QuorumUnavailable(format!("answered {other:?}"))),
            Err(error) => Err(error),
        };
        merge_results(local_results, controller_results)
    }
}

/// The partition count and the settings that the broker's configuration gives a coordinator's
/// internal topic.
fn state_topic_settings(topic: StateTopic) -> (i32, Vec<(&'static str, String)>) {
    let min_in_sync = topic
        .min_isr
        .map(|min| ("min.insync.replicas", min.to_string()));
    let segments = ("segment.bytes", topic.segment_bytes.to_string());
    (
        topic.num_partitions,
        min_in_sync.into_iter().chain([segments]).collect(),
    )
}

/// Logs that a topic setting was accepted but has no effect.
pub fn warn_setting_without_effect(topic: &str, setting: &str, value: &str) {
    tracing::warn!(
        topic,
        setting,
        value,
        "this topic setting of Kafka has no effect here"
    );
}

/// Combines the results of a request for several topics. `local_results` has `None` for each topic
/// that went to the controller. Each of these gets the next of `controller_results`, or the error
/// of the whole submission.
fn merge_results<T>(
    local_results: Vec<Option<Result<T, TopicError>>>,
    controller_results: Result<Vec<Result<T, ControllerError>>, QuorumUnavailable>,
) -> Vec<Result<T, TopicError>> {
    let (mut controller_results, unavailable) = match controller_results {
        Ok(controller_results) => (
            controller_results.into_iter(),
            QuorumUnavailable("no answer".into()),
        ),
        Err(error) => (Vec::new().into_iter(), error),
    };
    local_results
        .into_iter()
        .map(|result| match result {
            Some(result) => result,
            None => match controller_results.next() {
                Some(controller_result) => controller_result.map_err(TopicError::from),
                None => Err(unavailable.clone().into()),
            },
        })
        .collect()
}

fn to_node_ids(nodes: Vec<i32>) -> Vec<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

impl Node {
    /// The number of replicas of a topic whose creator gave none. It grows as brokers join.
    #[must_use]
    pub fn default_replication_factor(&self) -> i16 {
        let alive = self
            .image()
            .brokers()
            .filter(|broker| !broker.fenced)
            .count();
        i16::try_from(alive.clamp(1, COPIES_MAX)).unwrap_or(1)
    }
}
