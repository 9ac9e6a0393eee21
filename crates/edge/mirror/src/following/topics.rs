//! Creates the source's new topics and partitions here.

use std::collections::BTreeSet;

use broker::{CreateTopic, Image};
use client::{Isolation, OffsetSpec, Topic, TopicPartition};
use gateway::admin::{self, AdminRequest};
use metadata::mirrors::{Adoption, MirrorChange};

use super::round::{ErrorAsText, Round, all, offsets};
use super::settings;
use crate::limits::SOURCE_WAIT;
use crate::patterns;
use crate::request::MirrorRequest;

/// Creates the chosen topics and partitions that are new at the source. Returns a problem for each topic that cannot be copied.
pub(super) async fn follow(round: &Round<'_>) -> Vec<String> {
    let (topics, image) = match round.source.cluster.topics().await {
        Ok(topics) => (topics, round.image()),
        Err(error) => return vec![error.to_string()],
    };

    // Ask after listing the topics, so that every listed topic of a queue is in this set.
    let of_queues = match queue_topics(round).await {
        Ok(of_queues) => of_queues,
        Err(problem) => return vec![problem],
    };
    let mut problems = Vec::new();
    let mut adopting = Vec::new();
    let mut acls = None;
    for theirs in topics.iter().filter(|it| !it.is_internal && !it.partitions.is_empty()) {
        let known = image.topic(&theirs.name);
        let mirrored = known.and_then(|it| Some((it, it.mirror.as_ref()?)));
        match mirrored {
            // Its partitions stop by themselves if the source has another topic with that name.
            Some((ours, it)) if it.mirror == round.name => {
                if it.is_of(theirs.id.unwrap_or_default()) && theirs.partitions.len() > ours.partitions.len() {
                    adopting.push(adopt(round, theirs));
                }
            }
            _ if !patterns::has_topic(&round.mirror.choice, &theirs.name) || of_queues.contains(&*theirs.name) => {}
            // A standby may have declared the same stream queue. That is reported elsewhere, and no promotion waits for it.
            _ if has_own_stream(&image, &theirs.name) => {}
            Some((_, other)) => problems.push(format!("the topic {} belongs to the mirror {}; exclude it", theirs.name, other.mirror)),
            _ if known.is_some() => problems.push(format!(
                "the topic {} is not copied, because this cluster has one with that name; delete or exclude it",
                theirs.name
            )),
            _ => match require_denials(round, &theirs.name, &mut acls).await {
                Ok(()) => adopting.push(adopt(round, theirs)),
                Err(problem) => problems.push(problem),
            },
        }
    }

    problems.extend(all(adopting).await.into_iter().filter_map(Result::err));
    problems
}

fn has_own_stream(image: &Image, topic: &str) -> bool {
    let queue = image.topic(topic).and_then(|it| image.topology().queue_of(it.id));
    queue.is_some_and(|it| it.owns_topic && it.rules.is_stream())
}

/// Names the chosen topics that a mirror passes over: stream queues that exist here too, and what it never copies but was given by name.
pub(super) async fn passed_over(round: &Round<'_>, names: &[&str]) -> Vec<String> {
    let choice = &round.mirror.choice;
    let image = round.image();
    let of_queues = queue_topics(round).await.unwrap_or_default();
    let reason = |name: &str| {
        let is_named =
            choice.topics.iter().any(|it| it == name) && !patterns::matches(&choice.excluded, name);
        if is_named && name.starts_with("__") {
            Some("it is internal")
        } else if is_named && of_queues.contains(name) {
            Some("it belongs to an AMQP queue, whose copy would not know the settled messages")
        } else if patterns::has_topic(choice, name) && has_own_stream(&image, name) {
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
            Some(format!("the topic {name} is not copied, because {}", reason(name)?))
        })
        .collect()
}

/// Copies the source's ACLs before a new topic that somebody here could read. `acls` keeps the outcome for the round.
async fn require_denials(
    round: &Round<'_>,
    topic: &str,
    acls: &mut Option<Result<Vec<String>, String>>,
) -> Result<(), String> {
    let security = &round.mirrors.node().config().security;
    let is_allowed = round
        .image()
        .policy()
        .acls()
        .covering(broker::access::Resource::topic(topic))
        .any(|acl| acl.allows);
    if !security.is_enforced || !(is_allowed || security.allows_without_acl) {
        return Ok(());
    }

    if acls.is_none() {
        *acls = Some(super::rules::follow(round, false).await);
    }
    match acls {
        Some(Err(problem)) => Err(format!("the topic {topic} waits, because {problem}")),
        _ => Ok(()),
    }
}

/// Asks a Walser source which of its topics belong to queues. Those are not mirrored, because a copy would not know which messages are
/// settled.
async fn queue_topics(round: &Round<'_>) -> Result<BTreeSet<String>, String> {
    let node = round.source.cluster.any().await.text()?;
    if node.versions().feature(wire::WALSER).is_none() {
        return Ok(BTreeSet::new());
    }
    let answer = node.ask_node(MirrorRequest::QueueTopics.encode(), SOURCE_WAIT).await.text()?;
    admin::read(&answer)
        .map_err(|it| format!("the source does not name its queues: {}", it.message))
}

/// Creates the local copy of a source topic, or adds its new partitions, with the source's settings, log starts and leader epochs.
async fn adopt(round: &Round<'_>, theirs: &Topic) -> Result<(), String> {
    let adopting = async {
        let (settings, configs) = settings::read(round, &theirs.name).await?;
        let place = |it: &client::Partition| TopicPartition::new(theirs.name.clone(), it.id);
        let places = Vec::from_iter(theirs.partitions.iter().map(place));
        let starts = offsets(
            &round.source.cluster,
            places.into_iter(),
            OffsetSpec::Earliest,
            Isolation::ReadUncommitted,
        )
        .await;

        // A start or an epoch that is unknown now becomes 0. The partition's leader corrects it later.
        let partitions = Vec::from_iter(theirs.partitions.iter().map(|it| {
            (starts.get(&place(it)).map_or(0, |it| it.0), it.leader_epoch.map_or(0, |it| it.0))
        }));
        let request = CreateTopic {
            name: theirs.name.to_string(),
            partitions: i32::try_from(partitions.len()).ok(),
            configs,
            ..CreateTopic::default()
        };

        let topic = round.mirrors.remote.replicas.new_topic(request).text()?;
        let adoption =
            Adoption { topic, source_id: theirs.id.unwrap_or_default(), settings, partitions };
        round.change(MirrorChange::Adopt(Box::new(adoption))).await
    };
    adopting.await.map_err(|error| format!("the topic {} is not copied: {error}", theirs.name))
}
