//! Creates the source's new topics and partitions here.

use std::collections::BTreeSet;

use broker::{CreateTopic, Image};
use client::{Isolation, OffsetSpec, Topic, TopicPartition};
use gateway::admin::{self, AdminRequest};
use metadata::mirrors::{Adoption, MirrorChange};

use super::settings;
use super::sync_context::{
    ErrorAsText, SyncContext, SyncKind, list_offsets_once, run_concurrently,
};
use crate::limits::SOURCE_WAIT;
use crate::patterns;
use crate::request::MirrorRequest;

/// Creates the topics and partitions that the mirror selects and that are new at the source.
/// Returns a problem for each topic that cannot be copied.
pub(super) async fn sync_topics(sync: &SyncContext<'_>) -> Vec<String> {
    let (topics, image) = match sync.source.cluster.topics().await {
        Ok(topics) => (topics, sync.image()),
        Err(error) => return vec![error.to_string()],
    };

    // Ask after listing the topics, so that every listed topic of a queue is in this set.
    let queue_topic_names = match source_queue_topics(sync).await {
        Ok(queue_topic_names) => queue_topic_names,
        Err(problem) => return vec![problem],
    };
    let mut problems = Vec::new();
    let mut creations = Vec::new();
    let mut acl_sync_result = None;
    for source_topic in topics
        .iter()
        .filter(|topic| !topic.is_internal && !topic.partitions.is_empty())
    {
        let existing = image.topic(&source_topic.name);
        let mirrored = existing.and_then(|topic| Some((topic, topic.mirror.as_ref()?)));
        match mirrored {
            // Its partitions stop by themselves if the source has another topic with that name.
            Some((local_topic, state)) if state.mirror == sync.mirror_name => {
                if state.is_copy_of(source_topic.id.unwrap_or_default()) && source_topic.partitions.len() > local_topic.partitions.len() {
                    creations.push(create_mirrored_topic(sync, source_topic));
                }
            }
            _ if !patterns::selects_topic(&sync.mirror.choice, &source_topic.name) || queue_topic_names.contains(&*source_topic.name) => {}
            // A standby may have declared the same stream queue. That is reported elsewhere, and no
            // promotion waits for it.
            _ if has_local_stream_queue(&image, &source_topic.name) => {}
            Some((_, other)) => problems.push(format!("the topic {} belongs to the mirror {}; exclude it", source_topic.name, other.mirror)),
            _ if existing.is_some() => problems.push(format!(
                "the topic {} is not copied, because this cluster has one with that name; delete or exclude it",
                source_topic.name
            )),
            _ => match sync_acls_before_creating(sync, &source_topic.name, &mut acl_sync_result).await {
                Ok(()) => creations.push(create_mirrored_topic(sync, source_topic)),
                Err(problem) => problems.push(problem),
            },
        }
    }

    problems.extend(
        run_concurrently(creations)
            .await
            .into_iter()
            .filter_map(Result::err),
    );
    problems
}

/// Whether a stream queue owns this topic, which follows no mirror.
fn has_local_stream_queue(image: &Image, topic: &str) -> bool {
    let queue = image
        .topic(topic)
        .filter(|topic| !topic.is_read_only())
        .and_then(|topic| image.topology().queue_of(topic.id));
    queue.is_some_and(|queue| queue.owns_topic && queue.arguments.is_stream())
}

/// Explains why a mirror skips some of the source's topics in `names` although its patterns select
/// them. Internal topics and those of AMQP queues are only mentioned if a pattern is their exact
/// name.
pub(super) async fn describe_skipped_topics(sync: &SyncContext<'_>, names: &[&str]) -> Vec<String> {
    let choice = &sync.mirror.choice;
    let image = sync.image();
    let queue_topic_names = source_queue_topics(sync).await.unwrap_or_default();
    let reason = |name: &str| {
        let is_named = choice.topics.iter().any(|pattern| pattern == name)
            && !patterns::matches(&choice.excluded, name);
        if is_named && name.starts_with("__") {
            Some("it is internal")
        } else if is_named && queue_topic_names.contains(name) {
            Some(
                "it belongs to an AMQP queue or a JetStream stream, whose copy would not know the settled messages",
            )
        } else if patterns::selects_topic(choice, name) && has_local_stream_queue(&image, name) {
            Some(
                "this cluster has a stream queue with that name; delete it, and declare it again once the copy exists",
            )
        } else {
            None
        }
    };
    names
        .iter()
        .filter_map(|name| {
            Some(format!(
                "the topic {name} is not copied, because {}",
                reason(name)?
            ))
        })
        .collect()
}

/// Copies the source cluster's ACLs before a mirrored topic is created, so that its deny ACLs are
/// in force first. That is skipped if nobody here could read the topic yet.
///
/// `acl_sync_result` caches the outcome, so that one sync serves all new topics.
async fn sync_acls_before_creating(
    sync: &SyncContext<'_>,
    topic: &str,
    acl_sync_result: &mut Option<Result<Vec<String>, String>>,
) -> Result<(), String> {
    let security = &sync.mirrors.node().config().security;
    let is_allowed = sync
        .image()
        .policy()
        .acls()
        .covering(broker::access::Resource::topic(topic))
        .any(|acl| acl.allows);
    if !security.enforces_acls || !(is_allowed || security.allows_without_acl) {
        return Ok(());
    }

    if acl_sync_result.is_none() {
        *acl_sync_result = Some(super::acls::sync_acls(sync, SyncKind::Periodic).await);
    }
    match acl_sync_result {
        Some(Err(problem)) => Err(format!("the topic {topic} waits, because {problem}")),
        _ => Ok(()),
    }
}

/// Asks a Walser source which of its topics belong to AMQP queues. Those are not mirrored, because
/// a copy would not know which messages are acknowledged.
async fn source_queue_topics(sync: &SyncContext<'_>) -> Result<BTreeSet<String>, String> {
    let node = sync.source.cluster.connect_to_any().await.err_to_string()?;
    if node.versions().feature(wire::WALSER).is_none() {
        return Ok(BTreeSet::new());
    }
    let response = node
        .send_node_request(MirrorRequest::QueueTopics.encode(), SOURCE_WAIT)
        .await
        .err_to_string()?;
    admin::decode_response(&response)
        .map_err(|error| format!("the source does not name its queues: {}", error.message))
}

/// Creates the local copy of a source topic, or adds its new partitions, with the source's
/// settings, log starts and leader epochs.
async fn create_mirrored_topic(sync: &SyncContext<'_>, source_topic: &Topic) -> Result<(), String> {
    let creating = async {
        let (settings, configs) = settings::read_source_configs(sync, &source_topic.name).await?;
        let to_topic_partition = |partition: &client::Partition| {
            TopicPartition::new(source_topic.name.clone(), partition.id)
        };
        let topic_partitions =
            Vec::from_iter(source_topic.partitions.iter().map(to_topic_partition));
        let starts = list_offsets_once(
            &sync.source.cluster,
            topic_partitions.into_iter(),
            OffsetSpec::Earliest,
            Isolation::ReadUncommitted,
        )
        .await;

        // A start or an epoch that is unknown now becomes 0. The partition's leader corrects it
        // later.
        let partitions = Vec::from_iter(source_topic.partitions.iter().map(|partition| {
            (
                starts
                    .get(&to_topic_partition(partition))
                    .map_or(0, |start| start.0),
                partition.leader_epoch.map_or(0, |epoch| epoch.0),
            )
        }));
        let request = CreateTopic {
            name: source_topic.name.to_string(),
            partitions: i32::try_from(partitions.len()).ok(),
            configs,
            ..CreateTopic::default()
        };

        let topic = sync
            .mirrors
            .internal_client
            .replicas
            .resolve_new_topic(request)
            .err_to_string()?;
        let adoption = Adoption {
            topic,
            source_id: source_topic.id.unwrap_or_default(),
            settings,
            partitions,
        };
        sync.submit_change(MirrorChange::AdoptTopic(Box::new(adoption)))
            .await
    };
    creating
        .await
        .map_err(|error| format!("the topic {} is not copied: {error}", source_topic.name))
}
