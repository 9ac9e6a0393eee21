//! The node's side of the restore of topics. A command may repeat each request. Only a super user
//! may send one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::access::Action;
use broker::append::wait_for_acks;
use broker::{CreateTopic, Replicas, TopicId, TopicRef};
use gateway::admin::{AdminRequest, encode_response};
use gateway::{Agent, Kind, Result, unavailable};
use metadata::Operation;
use metadata::mirrors::{Adoption, Choice, Mirror, MirrorChange, MirrorOperation, MirrorStage};
use records::Offset;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::reader::batches_from_offset;

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

/// A step of `walser backup restore --topics`.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    pub(super) mirror: String,
    pub(super) step: RestoreStep,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RestoreStep {
    /// Creates the mirror, with the options of its command as a note for people.
    Begin(String),
    Create(NewTopic),
    /// The response is the acknowledged log end offset.
    Append(AppendRequest),
    /// Deletes a topic that cannot be filled.
    Discard(TopicId),
    Open,
    /// Deletes the mirror.
    End,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NewTopic {
    pub(super) name: String,
    pub(super) configs: BTreeMap<String, String>,
    pub(super) replication_factor: Option<i16>,
    /// The first offset and the last leader epoch of each partition.
    pub(super) partitions: Vec<(i64, i32)>,
    /// The topics that its records come from. Their denying ACLs apply to the new topic too.
    pub(super) sources: BTreeSet<String>,
    /// The topic of the AMQP queue that an operator will copy the records to. It needs the same
    /// denying ACLs.
    pub(super) queue_topic: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AppendRequest {
    pub(super) topic: TopicId,
    pub(super) partition: i32,
    /// The log has to reach this offset already.
    pub(super) from: i64,
    /// In base64. The log may have some of them.
    pub(super) batches: String,
}

impl AdminRequest for RestoreRequest {
    const NAME: &'static str = "restore";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&self.execute_step(&agent).await)
    }
}

impl RestoreRequest {
    /// Carries out one step of a topic restore on this node. The restored topics belong to a paused
    /// mirror without a source, which keeps them read-only until the `Open` step. The client may
    /// repeat a step.
    ///
    /// Only `AppendRequest` returns a value: the acknowledged log end offset.
    #[env::boxed]
    async fn execute_step(self, agent: &Agent) -> Result<Option<i64>> {
        agent.require_cluster_permission(Action::Alter)?;
        agent.require_super_user(
            "A restore writes records past all checks, so only a super user can make one.",
        )?;
        let replicas = &agent.gateway().internal_client().replicas;
        let image = replicas.node.image();

        let mirror_name = &self.mirror;
        let mirror = image.mirror(mirror_name);
        Kind::Conflict.ensure(
            mirror.is_none_or(Mirror::is_restore),
            format_args!("The mirror '{mirror_name}' is in the way."),
        )?;

        let result = match self.step {
            RestoreStep::Begin(_) if mirror.is_some() => Ok(()),
            RestoreStep::Begin(options) => {
                let mirror = Mirror {
                    source: String::new(),
                    // A restore has no source cluster, so this field carries its command line for
                    // operators.
                    cluster_id: options,
                    choice: Choice::default(),
                    stage: MirrorStage::Paused,
                    acls: BTreeSet::new(),
                };
                change_mirror(
                    agent,
                    mirror_name,
                    MirrorChange::Create(Box::new(mirror), Vec::new()),
                )
                .await
            }
            RestoreStep::Create(topic)
                if image
                    .topics_of_mirror(mirror_name)
                    .any(|existing| *existing.name == topic.name) =>
            {
                Ok(())
            }
            RestoreStep::Create(topic) => {
                let subject = format!("{:.249}", topic.name);
                agent.audit(
                    "RestoreTopic",
                    &subject,
                    create_restored_topic(agent, mirror_name, topic).await,
                )
            }
            RestoreStep::Append(request) => {
                return append_restored_batches(replicas, mirror_name, request)
                    .await
                    .map(|end| Some(end.0));
            }
            RestoreStep::Discard(topic) if !image.is_restoring(topic) => Ok(()),
            RestoreStep::Discard(topic) => {
                match replicas
                    .delete_topics(vec![topic], &agent.submit_mode())
                    .await
                    .pop()
                {
                    Some(Err(error)) => Err(unavailable(error)),
                    _ => Ok(()),
                }
            }
            RestoreStep::Open => {
                change_mirror(
                    agent,
                    mirror_name,
                    MirrorChange::EnterStage(MirrorStage::Opening),
                )
                .await
            }
            RestoreStep::End if mirror.is_none() => Ok(()),
            RestoreStep::End => change_mirror(agent, mirror_name, MirrorChange::Delete).await,
        };
        result.map(|()| None)
    }
}

async fn change_mirror(agent: &Agent, mirror: &str, change: MirrorChange) -> Result<()> {
    let operation = Operation::Mirror(MirrorOperation::Change(mirror.to_owned(), change));
    agent
        .gateway()
        .internal_client()
        .node()
        .submit_update(agent.submit_mode().wrap(operation))
        .await?
        .map_err(|error| Kind::Conflict.error(error))
}

/// Creates a topic for a restore. The topic belongs to `mirror`, a paused replication link that
/// keeps it read-only until the restore ends.
///
/// First applies the deny ACLs of `sources`, the topics that the records come from, to the new
/// topic. It does the same for `queue_topic`, the AMQP queue that an operator will copy them to. So
/// the restore exposes no records.
async fn create_restored_topic(agent: &Agent, mirror: &str, topic: NewTopic) -> Result<()> {
    let replicas = &agent.gateway().internal_client().replicas;
    let NewTopic {
        name,
        configs,
        replication_factor,
        partitions,
        sources,
        queue_topic,
    } = topic;
    Kind::Invalid.ensure(
        !broker::is_internal(&name),
        "An internal topic cannot be restored by itself.",
    )?;
    let requested = CreateTopic {
        name,
        partitions: i32::try_from(partitions.len()).ok(),
        replication_factor,
        configs,
        ..CreateTopic::default()
    };
    let topic = replicas
        .resolve_new_topic(requested)
        .map_err(|error| Kind::Invalid.error(error))?;

    for source in &sources {
        replicas.node.protect_copies(source, &topic.name).await?;
        if let Some(queue_topic) = queue_topic
            .as_ref()
            .filter(|queue_topic| *queue_topic != source)
        {
            replicas.node.protect_copies(source, queue_topic).await?;
        }
    }
    // There is no source cluster, so there is no source topic id.
    let adoption = Adoption {
        topic,
        source_id: Uuid::nil(),
        settings: BTreeMap::new(),
        partitions,
    };
    change_mirror(agent, mirror, MirrorChange::AdoptTopic(Box::new(adoption))).await
}

/// Appends those of the request's batches that the log lacks, with their original offsets. The
/// topic must still belong to `mirror`, the paused mirror of this restore. Waits for the in-sync
/// replicas, and returns the log end offset.
async fn append_restored_batches(
    replicas: &Replicas,
    mirror: &str,
    request: AppendRequest,
) -> Result<Offset> {
    let partition = replicas
        .topic(TopicRef::Id(request.topic))?
        .leader_partition(request.partition)?;
    let epoch = partition.leader_epoch();
    let image = replicas.node.image();
    let belongs_to_restore = image
        .topic_by_id(request.topic)
        .and_then(|topic| topic.mirror.as_ref())
        .is_some_and(|state| state.mirror == mirror);
    let is_restoring = image.is_restoring(request.topic);
    Kind::Conflict.ensure(
        belongs_to_restore && is_restoring,
        "The topic was opened or deleted meanwhile.",
    )?;
    Kind::Unavailable.ensure(
        partition.is_mirror() && !replicas.node.is_cut_off_from_quorum(),
        "The partition has another leader.",
    )?;

    let leader = partition.clone();
    let append = replicas.cold_reads.run(move || -> Result<Offset> {
        let log_end = leader.log().map_err(unavailable)?.log_end();
        Kind::Conflict.ensure(
            log_end.0 >= request.from,
            "The partition has lost restored records.",
        )?;

        let bytes = STANDARD
            .decode(&request.batches)
            .map_err(|error| Kind::Invalid.error(error))?;
        let new_batches = batches_from_offset(&bytes.into(), log_end);
        if new_batches.is_empty() {
            return Ok(log_end);
        }
        Kind::Invalid.ensure(
            records::batches(&new_batches)
                .flatten()
                .all(|batch| batch.header.leader_epoch < epoch),
            "A batch has too high a leader epoch.",
        )?;
        // The batches of a mirror may use the disk's reserve, which the producers of other topics
        // rely on.
        Kind::Unavailable.ensure(
            !leader.storage().dir.is_full(),
            "The leader's disk is full.",
        )?;
        Ok(leader.append_mirrored(&new_batches, epoch)?.info.log_end)
    });
    let log_end = append.await.map_err(unavailable)??;

    let outcome = env::clock::timeout(
        REPLICATION_TIMEOUT,
        wait_for_acks(&partition, log_end, epoch),
    )
    .await;
    outcome
        .ok_or_else(|| unavailable("Too few replicas are in sync."))?
        .map(|()| log_end)
        .map_err(unavailable)
}
