//! The node's side of the restore of topics. A command may repeat each request. Only a super user may send one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::access::Action;
use broker::append::acknowledged;
use broker::{CreateTopic, Replicas, TopicId, TopicRef};
use gateway::admin::{AdminRequest, json};
use gateway::{Agent, Kind, Result, unavailable};
use metadata::Operation;
use metadata::mirrors::{Adoption, Choice, Mirror, MirrorChange, Mirroring, Stage};
use records::Offset;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::reader::after;

const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(15);

/// A step of `walser backup restore --topics`.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    pub(super) mirror: String,
    pub(super) step: Step,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Creates the mirror, with the options of its command as a note for people.
    Begin(String),
    Create(NewTopic),
    /// The answer is the acknowledged end of the log.
    Append(Append),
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
    /// The topic of the AMQP queue that an operator will copy the records to. It needs the same denying ACLs.
    pub(super) queue_topic: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Append {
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
        json(&self.answer(&agent).await)
    }
}

impl RestoreRequest {
    /// Carries out one step of a restore. Only `Append` returns a value: the acknowledged log end offset.
    #[env::boxed]
    async fn answer(self, agent: &Agent) -> Result<Option<i64>> {
        agent.require_for_cluster(Action::Alter)?;
        agent.require_super_user(
            "A restore writes records past all checks, so only a super user can make one.",
        )?;
        let replicas = &agent.gateway().remote().replicas;
        let image = replicas.node.image();

        let name = &self.mirror;
        let mirror = image.mirror(name);
        Kind::Conflict.unless(
            mirror.is_none_or(Mirror::is_restore),
            format_args!("The mirror '{name}' is in the way."),
        )?;

        let changed = match self.step {
            Step::Begin(_) if mirror.is_some() => Ok(()),
            Step::Begin(options) => {
                let mirror = Mirror {
                    source: String::new(),
                    cluster_id: options,
                    choice: Choice::default(),
                    stage: Stage::Paused,
                    acls: BTreeSet::new(),
                };
                change(replicas, name, MirrorChange::Create(Box::new(mirror), Vec::new())).await
            }
            Step::Create(topic)
                if image.topics_of_mirror(name).any(|it| *it.name == topic.name) =>
            {
                Ok(())
            }
            Step::Create(topic) => {
                let subject = format!("{:.249}", topic.name);
                agent.audit("RestoreTopic", &subject, create(replicas, name, topic).await)
            }
            Step::Append(request) => {
                return append(replicas, name, request).await.map(|end| Some(end.0));
            }
            Step::Discard(topic) if !image.is_restoring(topic) => Ok(()),
            Step::Discard(topic) => {
                match replicas.delete_topics(vec![topic], &broker::Intent::Apply).await.pop() {
                    Some(Err(refusal)) => Err(unavailable(refusal)),
                    _ => Ok(()),
                }
            }
            Step::Open => change(replicas, name, MirrorChange::Enter(Stage::Opening)).await,
            Step::End if mirror.is_none() => Ok(()),
            Step::End => change(replicas, name, MirrorChange::Delete).await,
        };
        changed.map(|()| None)
    }
}

async fn change(replicas: &Replicas, mirror: &str, change: MirrorChange) -> Result<()> {
    let operation = Operation::Mirror(Mirroring::Of(mirror.to_owned(), change));
    replicas.node.note(operation).await?.map_err(|refusal| Kind::Conflict.because(refusal))
}

/// Creates a topic as part of the restore's mirror, after extending the denying ACLs of its source topics to it.
async fn create(replicas: &Replicas, mirror: &str, topic: NewTopic) -> Result<()> {
    let NewTopic { name, configs, replication_factor, partitions, sources, queue_topic } = topic;
    Kind::Invalid
        .unless(!broker::is_internal(&name), "An internal topic cannot be restored by itself.")?;
    let requested = CreateTopic {
        name,
        partitions: i32::try_from(partitions.len()).ok(),
        replication_factor,
        configs,
        ..CreateTopic::default()
    };
    let topic = replicas.new_topic(requested).map_err(|error| Kind::Invalid.because(error))?;

    for source in &sources {
        replicas.node.protect_copies(source, &topic.name).await?;
        if let Some(queue_topic) = queue_topic.as_ref().filter(|it| *it != source) {
            replicas.node.protect_copies(source, queue_topic).await?;
        }
    }
    let adoption =
        Adoption { topic, source_id: Uuid::nil(), settings: BTreeMap::new(), partitions };
    change(replicas, mirror, MirrorChange::Adopt(Box::new(adoption))).await
}

/// Appends those of the request's batches that the log lacks, with their offsets. Waits for the in-sync replicas, and returns the log
/// end offset.
async fn append(replicas: &Replicas, mirror: &str, request: Append) -> Result<Offset> {
    let partition = replicas.topic(TopicRef::Id(request.topic))?.partition(request.partition)?;
    let epoch = partition.leader_epoch();
    let image = replicas.node.image();
    let is_own = image
        .topic_by_id(request.topic)
        .and_then(|it| it.mirror.as_ref())
        .is_some_and(|it| it.mirror == mirror);
    let is_filling = image.is_restoring(request.topic);
    Kind::Conflict.unless(is_own && is_filling, "The topic was opened or deleted meanwhile.")?;
    Kind::Unavailable.unless(
        partition.is_mirror() && !replicas.node.is_cut_off(),
        "The partition has another leader.",
    )?;

    let leader = partition.clone();
    let appending = replicas.cold_reads.run(move || -> Result<Offset> {
        let end = leader.log().map_err(unavailable)?.log_end();
        Kind::Conflict.unless(end.0 >= request.from, "The partition has lost restored records.")?;

        let all =
            STANDARD.decode(&request.batches).map_err(|error| Kind::Invalid.because(error))?;
        let new = after(&all.into(), end);
        if new.is_empty() {
            return Ok(end);
        }
        Kind::Invalid.unless(
            records::batches(&new).flatten().all(|it| it.header.leader_epoch < epoch),
            "A batch has too high a leader epoch.",
        )?;
        // The batches of a mirror may use the disk's reserve, which the producers of other topics rely on.
        Kind::Unavailable.unless(!leader.storage().dir.is_full(), "The leader's disk is full.")?;
        Ok(leader.append_mirrored(&new, epoch)?.info.log_end)
    });
    let end = appending.await.map_err(unavailable)??;

    let outcome =
        env::clock::timeout(ACKNOWLEDGED_WITHIN, acknowledged(&partition, end, epoch)).await;
    outcome
        .ok_or_else(|| unavailable("Too few replicas are in sync."))?
        .map(|()| end)
        .map_err(unavailable)
}
