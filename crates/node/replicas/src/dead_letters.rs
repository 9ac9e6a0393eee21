//! Finds or creates dead-letter topics, and appends the dead letters that the node itself writes.

use std::sync::Arc;

use bytes::Bytes;
use metadata::ConfigResource;
use records::{Offset, Record};

use crate::append::wait_for_acks;
use crate::node::Node;
use crate::replicas::Replicas;
use crate::topic_table::{Topic, TopicRef};
use crate::topics::CreateTopic;

/// The setting with which a topic accepts dead letters.
const DEAD_LETTER_ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";

/// `max.message.bytes` of a dead-letter topic that is created because it is required: twice the
/// largest message that a front end with leases accepts.
const DEAD_LETTER_BYTES_MAX: usize = 8 << 20;

type DeadLetterError = Box<dyn std::error::Error + Send + Sync>;

/// Checks that the topic `name` may be used as a dead-letter topic, and fails with the reason if
/// not. A missing topic passes, because it can still be created.
pub fn check_dead_letter_topic(node: &Node, name: &str) -> Result<(), String> {
    let config = node.config();
    let prefix = &config.dead_letter_topic_prefix;
    if !name.starts_with(prefix.as_str()) {
        return Err(format!(
            "the name of the dead-letter topic {name} has to begin with {prefix}"
        ));
    }

    let image = node.image();
    let Some(topic) = image.topic(name) else {
        return Ok(());
    };
    let overrides = image.config(&ConfigResource::Topic(name.to_owned()));
    let is_enabled = |key| {
        overrides
            .and_then(|settings| settings.get(key))
            .is_some_and(|value| value == "true")
    };

    // An exclusive or AMQP-only queue is rejected, because the user who declared it may lack the
    // permission to read the dead letters.
    let queue = image.topology().queue_of(topic.id);
    if queue.is_some_and(|queue| queue.declaration.owner.is_some() || is_enabled(config::AMQP_ONLY))
    {
        return Err(format!(
            "the topic {name} belongs to an AMQP queue alone; choose another name"
        ));
    }
    if !is_enabled(DEAD_LETTER_ENABLE_KEY) {
        return Err(format!(
            "set {DEAD_LETTER_ENABLE_KEY}=true on the topic {name}"
        ));
    }
    Ok(())
}

/// How many offsets one request searches for the dead letters that an earlier attempt has written.
/// A longer search takes several requests, so that none outlasts its deadline.
const DUPLICATE_SEARCH_OFFSETS: i64 = 100_000;

/// Where in a partition an earlier attempt may already have written some of the dead letters.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub enum DuplicateSearch {
    /// Those from this offset on.
    Since(i64),
    /// Any of the recent ones, because another node has tried before.
    Recent,
}

/// Requests the high watermark of a partition of a dead-letter topic.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct DeadLetterEndOffset {
    topic: metadata::TopicId,
    partition: i32,
}

link::request!(DeadLetterEndOffset, "letters.end", Read, Data => Result<i64, String>);

/// Appends those dead letters of a batch that its partition lacks.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct AppendDeadLetters {
    topic: metadata::TopicId,
    partition: i32,
    batch: Bytes,
    duplicate_search: DuplicateSearch,
}

// The response is the request with which the search continues, if it has not reached the end.
link::request!(AppendDeadLetters, "letters.append", IdempotentWrite, Data => Result<Option<AppendDeadLetters>, String>);

/// When a missing dead-letter topic is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterTopicCreation {
    /// The caller's protocol needs the topic. It gets a size limit that fits every message.
    Always,
    /// Only if the settings allow it.
    IfConfigured,
}

impl Replicas {
    /// Returns the topic `name` if it accepts dead letters. Creates a missing one as `creation`
    /// says.
    #[env::boxed]
    pub async fn dead_letter_topic(
        &self,
        name: &str,
        creation: DeadLetterTopicCreation,
    ) -> Result<Arc<Topic>, DeadLetterError> {
        let is_required = creation == DeadLetterTopicCreation::Always;
        let config = self.node.config();
        check_dead_letter_topic(&self.node, name)?;

        if (is_required || config.dead_letter_auto_create)
            && self.node.image().topic(name).is_none()
        {
            let size_limit = is_required.then(|| {
                (
                    "max.message.bytes".to_owned(),
                    DEAD_LETTER_BYTES_MAX.to_string(),
                )
            });
            let configs = size_limit
                .into_iter()
                .chain([(DEAD_LETTER_ENABLE_KEY.to_owned(), "true".to_owned())])
                .collect();
            let topic = CreateTopic {
                name: name.to_owned(),
                configs,
                ..CreateTopic::default()
            };
            self.create_topics(vec![topic], &crate::node::SubmitMode::Apply)
                .await
                .pop()
                .transpose()?;
        }

        match self.topic(TopicRef::Name(name)) {
            Ok(topic) if topic.config().dead_letter_enabled && !topic.internal => Ok(topic),
            Ok(_) => Err(format!("set {DEAD_LETTER_ENABLE_KEY}=true on the topic {name}").into()),
            Err(_) => {
                Err(format!("create the topic {name} with {DEAD_LETTER_ENABLE_KEY}=true").into())
            }
        }
    }

    /// Fetches the high watermark of a partition of a dead-letter topic from its leader. Dead
    /// letters that are written after this call get at least that offset, so a retry can search for
    /// duplicates from there.
    #[env::boxed]
    pub async fn dead_letter_end_offset(
        &self,
        topic: &Topic,
        partition: i32,
    ) -> Result<i64, DeadLetterError> {
        let request = DeadLetterEndOffset {
            topic: topic.id,
            partition,
        };
        let timeout = self.node.config().share_write_timeout;
        Ok(self
            .node
            .link()
            .call(
                self.dead_letter_leader(topic, partition)?,
                &request,
                timeout,
            )
            .await??)
    }

    /// Has the leader of a dead-letter partition append those dead letters of `batch` that it does
    /// not have yet, and waits for all in-sync replicas. `duplicate_search` says where an earlier
    /// attempt may have written some of them.
    #[env::boxed]
    pub async fn write_dead_letters(
        &self,
        topic: &Topic,
        partition: i32,
        batch: Bytes,
        duplicate_search: DuplicateSearch,
    ) -> Result<(), DeadLetterError> {
        let mut next_request = Some(AppendDeadLetters {
            topic: topic.id,
            partition,
            batch,
            duplicate_search,
        });
        let timeout = self.node.config().share_write_timeout;
        while let Some(request) = next_request {
            let leader = self.dead_letter_leader(topic, partition)?;
            next_request = self.node.link().call(leader, &request, timeout).await??;
        }
        Ok(())
    }

    fn dead_letter_leader(
        &self,
        topic: &Topic,
        partition: i32,
    ) -> Result<metadata::NodeId, DeadLetterError> {
        let image = self.node.image();
        let leader = image
            .topic_by_id(topic.id)
            .and_then(|topic_image| topic_image.partition(partition)?.leader);
        Ok(leader.ok_or("the partition of the dead-letter topic has no leader")?)
    }

    /// Handles [`DeadLetterEndOffset`]. Returns the high watermark and not the log end: records
    /// above it may be truncated, so later dead letters can get their offsets.
    pub(crate) fn handle_dead_letter_end_offset(
        &self,
        request: &DeadLetterEndOffset,
    ) -> Result<i64, String> {
        let topic = self.topic(TopicRef::Id(request.topic));
        let partition = topic.and_then(|topic| topic.leader_partition(request.partition));
        partition
            .map(|partition| partition.high_watermark().0)
            .map_err(|error| error.to_string())
    }

    /// Handles [`AppendDeadLetters`] on the partition's leader: appends the dead letters that an
    /// earlier attempt has not written, and waits until all in-sync replicas have the whole batch.
    /// If the search is long, it does only the first part, and returns the request for the rest.
    pub(crate) async fn handle_append_dead_letters(
        self: Arc<Self>,
        request: AppendDeadLetters,
    ) -> Result<Option<AppendDeadLetters>, String> {
        let append_and_wait = async {
            let partition = self
                .topic(TopicRef::Id(request.topic))?
                .leader_partition(request.partition)?;
            let high_watermark = partition.high_watermark();
            let search_from = match request.duplicate_search {
                DuplicateSearch::Since(offset) => Offset(offset).max(partition.local_start()),
                DuplicateSearch::Recent => high_watermark - DUPLICATE_SEARCH_OFFSETS,
            };

            // What this part finds is below the high watermark, so it needs no wait for replicas.
            let part_end = search_from + DUPLICATE_SEARCH_OFFSETS;
            if part_end < high_watermark {
                let part = search_from..part_end;
                let missing = self
                    .remove_duplicates(partition, request.batch, part, dead_letter_identity)
                    .await?;
                return Ok(missing.map(|batch| AppendDeadLetters {
                    batch,
                    duplicate_search: DuplicateSearch::Since(part_end.0),
                    ..request
                }));
            }

            let epoch = partition.leader_epoch();
            let append = self.append_missing(
                partition.clone(),
                request.batch,
                search_from,
                dead_letter_identity,
            );
            let end = append.await?;
            wait_for_acks(&partition, end, epoch).await?;
            Ok::<_, DeadLetterError>(None)
        };
        append_and_wait.await.map_err(|error| error.to_string())
    }
}

/// A key that is equal for two dead letters of the same original record and group: the values of
/// the headers that name these. The cause is left out, because a new leader has to guess it.
fn dead_letter_identity(dead_letter: &Record<'_>) -> Vec<u8> {
    const IDENTITY_HEADERS: [&[u8]; 6] = [
        b"__dlq.errors.group",
        b"__dlq.errors.topic",
        b"__dlq.errors.topic.id",
        b"__dlq.errors.partition",
        b"__dlq.errors.offset",
        records::id::ORIGINAL_ID_HEADER.as_bytes(),
    ];
    let headers = dead_letter
        .headers
        .filter(|(name, _)| IDENTITY_HEADERS.contains(name));
    Vec::from_iter(headers.map(|(_, value)| value.unwrap_or_default())).join(&0)
}
