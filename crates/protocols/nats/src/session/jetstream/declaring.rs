//! Creates, updates and deletes streams. Each is a topic, so it needs the permissions of one.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use broker::admin::{AdminOperation, Administration, ChangePlan, ExecutionMode, value_change};
use broker::streams::{STREAMS_MAX, StreamChange, StreamDeclaration};
use broker::{CreateTopic, SubmitMode, TopicError};
use gateway::{InternalClient, Kind, reject_internal_topic, retry_while_unavailable, unavailable};
use serde_json::{Value, json};
use streams::errors::{DENIED, STREAM_EXISTS, STREAMS_EXHAUSTED, SUBJECTS_OVERLAP};
use streams::{Compression, Storage, StreamConfig};

use super::request::{ApiRequest, ApiResult, to_api_error};
use crate::driver::jetstream::requests::replica_count;
use crate::driver::signal::Identity;

/// The largest `nats.max.payload.bytes`, with room for a subject and the framing.
const BATCH_BYTES_MAX: &str = "9437184";
/// Removed messages leave the disk with their segment, or when that is rewritten.
const SEGMENT_BYTES: &str = "67108864";

/// The admin operation that creates or updates a stream.
struct DeclareStream {
    internal_client: Arc<InternalClient>,
    change: StreamChange,
}

impl AdminOperation for DeclareStream {
    const IS_CHARGED: bool = true;
    type Output = ();
    type Error = TopicError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        let action = if self.change.replaces.is_some() {
            Action::AlterConfigs
        } else {
            Action::Create
        };
        vec![(action, Resource::topic(&self.change.topic.name))]
    }

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        let StreamChange {
            topic,
            config,
            replaces,
            ..
        } = &self.change;
        let old = replaces.as_ref().map(|old| &old.config);
        let name = if old.is_some() {
            "UpdateStream"
        } else {
            "CreateStream"
        };
        ChangePlan {
            mutations: usize::from(old.is_none()),
            ..ChangePlan::new(
                name,
                format!("stream {}", topic.name),
                vec![value_change("config", old, Some(config))],
            )
        }
    }

    async fn apply_all(
        operations: Vec<Self>,
        _: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), TopicError>> {
        let mut results = Vec::new();
        for DeclareStream {
            internal_client,
            change,
        } in operations
        {
            results.push(internal_client.replicas.declare_stream(change, mode).await);
        }
        results
    }
}

/// The settings of a stream's topic that a request sets. An update leaves the others to operators.
fn topic_settings(config: &StreamConfig, old: Option<&StreamConfig>) -> BTreeMap<String, String> {
    let mut settings = Vec::new();
    if old.is_none() {
        settings.extend([
            ("max.message.bytes", BATCH_BYTES_MAX),
            ("segment.bytes", SEGMENT_BYTES),
        ]);
        settings.extend((config.storage == Storage::Memory).then_some(("durability", "relaxed")));
    }
    if config.compression != old.map_or(Compression::None, |old| old.compression) {
        let codec = if config.compression == Compression::S2 {
            "snappy"
        } else {
            "producer"
        };
        settings.push(("compression.type", codec));
    }
    settings
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

impl ApiRequest {
    /// Creates a stream. An identical one may exist.
    pub(super) async fn create_stream(&self, name: &str) -> ApiResult<Value> {
        let config = StreamConfig::parse(name, &self.message.payload)?;
        config.check_new()?;
        let gateway = self.agent.gateway();
        if gateway.image().topic(name).is_none() {
            STREAMS_EXHAUSTED.ensure(gateway.image().streams().len() < STREAMS_MAX)?;
            self.check_subjects(&config, &[])?;
            match self.declare(&config, None).await {
                // Another request was faster, and this node's metadata may lack its topic.
                Err(error) if error.is(Kind::Conflict) => {
                    let find = || std::future::ready(gateway.topic(name).map_err(unavailable));
                    retry_while_unavailable(find).await.map(drop)
                }
                outcome => outcome,
            }
            .map_err(to_api_error)?;
        }

        STREAM_EXISTS.ensure_because(
            gateway.image().streams().contains_key(name),
            "stream name already in use by a topic that is no stream",
        )?;
        let stream = self.visible_stream(name)?;
        STREAM_EXISTS.ensure(StreamConfig::from_json(&stream.config)? == config)?;
        self.agent.router.wait_for_metadata_propagation().await;

        let mut info = self.stream_info(name, stream.topic).await?;
        info["did_create"] = true.into();
        Ok(info)
    }

    pub(super) async fn update_stream(&self, name: &str) -> ApiResult<Value> {
        let config = StreamConfig::parse(name, &self.message.payload)?;
        let stream = self.visible_stream(name)?;
        let declared = StreamConfig::from_json(&stream.config)?;
        let mut old = declared.clone();
        if let Some(count) = replica_count(&self.agent.gateway().image(), stream.topic) {
            old.num_replicas = count;
        }

        if config != declared || config != old {
            config.check_update(&old)?;
            self.check_subjects(&config, &old.subjects)?;
            self.declare(&config, Some((&stream, &old)))
                .await
                .map_err(to_api_error)?;
            self.agent.router.wait_for_metadata_propagation().await;
        }
        self.stream_info(name, stream.topic).await
    }

    pub(super) async fn delete_stream(&self, name: &str) -> ApiResult<Value> {
        let stream = self.visible_stream(name)?;
        let topic = self
            .agent
            .gateway()
            .topic_by_id(stream.topic)
            .map_err(to_api_error)?;
        self.agent
            .delete_topic(&topic)
            .await
            .map_err(to_api_error)?;
        self.agent.router.wait_for_metadata_propagation().await;
        Ok(json!({"success": true}))
    }

    /// Checks the subjects that a stream does not have yet. The permissions on its topic will open
    /// them to others, so the client must be able to read and write them without those.
    fn check_subjects(&self, config: &StreamConfig, old: &[String]) -> ApiResult<()> {
        let gateway = self.agent.gateway();
        let image = gateway.image();
        let Identity { principal, address } = &*self.identity;
        let permits = |action, subject| {
            gateway
                .guard()
                .permits_whole_nats_filter((principal, *address), action, (subject, ""))
        };
        for subject in config
            .subjects
            .iter()
            .filter(|subject| !old.contains(subject))
        {
            DENIED.ensure_because(
                permits(Action::Read, subject) && permits(Action::Write, subject),
                format_args!(
                    "a stream needs the permissions 'read' and 'write' on the subject {subject}"
                ),
            )?;
            SUBJECTS_OVERLAP.ensure(image.stream_overlapping(subject, &config.name).is_none())?;
        }
        Ok(())
    }

    async fn declare(
        &self,
        config: &StreamConfig,
        old: Option<(&StreamDeclaration, &StreamConfig)>,
    ) -> gateway::Result<()> {
        reject_internal_topic(&config.name)?;
        self.agent.require_node_available()?;
        let internal_client = self.agent.router.internal_client().clone();
        let (replaces, old) = old.unzip();
        let topic = CreateTopic {
            name: config.name.clone(),
            partitions: Some(1),
            replication_factor: config.num_replicas.try_into().ok(),
            configs: topic_settings(config, old),
            ..CreateTopic::default()
        };

        let is_factor_changed = old.is_some_and(|old| old.num_replicas != config.num_replicas);
        let change = StreamChange {
            topic: internal_client
                .replicas
                .resolve_new_topic(topic)
                .map_err(TopicError::from)?,
            subjects: config.subjects.clone(),
            config: config.to_json(),
            now_ms: internal_client.now_ms(),
            replaces: replaces.cloned(),
            new_replication_factor: config
                .num_replicas
                .try_into()
                .ok()
                .filter(|_| is_factor_changed),
        };
        self.agent
            .execute(
                DeclareStream {
                    internal_client,
                    change,
                },
                ExecutionMode::Apply,
            )
            .await
    }
}
