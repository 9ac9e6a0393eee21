//! The offsets of queues, and those that groups commit.
//!
//! Clients commit each queue by itself, and with every pull. A connection notes these commits, and stores them together.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::member_list::{self, Commit};
use gateway::{Kind, TopicAndPartition};

use crate::agent::RocketAgent;
use crate::driver::rpc::Bounds;
use crate::remoting::call::{Call, Topic, group_name};
use crate::remoting::client::Client;
use crate::remoting::frame::Frame;
use crate::remoting::limits::SMALL_QUEUE_BYTES;
use crate::remoting::refusal::{Code, Refusal, Result};

/// The offsets in one request to a coordinator.
pub(crate) const COMMITS_MAX: usize = 1_000;

fn found(offset: i64) -> Frame {
    Frame::default().with("offset", offset)
}

pub(crate) async fn bounds(
    call: &Call,
    topic: &Topic,
    place: &TopicAndPartition,
) -> Result<Bounds> {
    match topic.image {
        Some(_) => Ok(call.agent.bounds(place, call.time_left()).await?),
        None => Ok(Bounds::default()),
    }
}

pub(crate) async fn start(call: &Call) -> Result<Frame> {
    let (topic, place) = call.queue(Action::Describe)?;
    Ok(found(bounds(call, &topic, &place).await?.start))
}

pub(crate) async fn end(call: &Call) -> Result<Frame> {
    let (topic, place) = call.queue(Action::Describe)?;
    Ok(found(bounds(call, &topic, &place).await?.end))
}

pub(crate) async fn at_time(call: &Call) -> Result<Frame> {
    let (topic, place) = call.queue(Action::Describe)?;
    let time = call.number("timestamp")?;
    Ok(found(if topic.image.is_some() {
        call.agent.offset_at(&place, time, call.time_left()).await?
    } else {
        0
    }))
}

/// Answers with a group's committed offset in a queue. Without one, a retry topic or a small new queue is read from 0.
pub(crate) async fn committed(call: &Call) -> Result<Frame> {
    let group = call.group(call.text("consumerGroup")?, Action::Describe)?;
    let (topic, place) = call.queue(Action::Describe)?;
    if topic.image.is_none() {
        return Ok(found(0));
    }

    store_for(call, &group).await?;
    let starts_at_time = {
        let mut state = call.client.state.lock();
        // The client learns of a move from this answer.
        if let Some(cursor) = state.cursors.get_mut(&(group.clone(), place.clone())) {
            cursor.moved = None;
        }
        state.groups.get(&group).is_some_and(|it| it.starts_at_time)
    };
    if let Some(offset) =
        call.agent.committed_pull_offset(&group, place.clone(), call.time_left()).await?
    {
        return Ok(found(offset));
    }

    // A new group reads a small queue from its start. Programs rely on this: their producer creates the topic, and their consumer finds it
    // some seconds later.
    let may_start_early =
        !starts_at_time && call.request.fields.get("setZeroIfNotFound") != Some("false");
    let is_small = |it: Bounds| it.start == 0 && it.bytes < SMALL_QUEUE_BYTES;
    let starts_early =
        topic.is_retry || (may_start_early && is_small(bounds(call, &topic, &place).await?));
    Code::NotFound.unless(starts_early, "the group has no offset in this queue").map(|()| found(0))
}

/// Notes a commit in the connection's cursor. [`store`] sends it to the coordinator later.
pub(crate) fn note_commit(call: &Call) -> Result<()> {
    let group = call.group(call.text("consumerGroup")?, Action::Read)?;
    let (_, place) = call.queue(Action::Read)?;
    let offset = call.number("commitOffset")?;
    call.agent.require_pulling(&group, &place.0)?;
    call.client.with_cursor(&call.agent, &group, &place, |cursor| cursor.commit(offset))
}

/// Answers a commit once it is stored.
pub(crate) async fn confirm(call: &Call) -> Result<Frame> {
    store_for(call, &group_name(call.text("consumerGroup")?)?).await.map(|()| Frame::default())
}

/// Stores all offsets that a connection has noted. Fails only if those of `group` were not stored.
pub(crate) async fn store_for(call: &Call, group: &str) -> Result<()> {
    store(&call.client, call.time_left()).await.remove(group).map_or(Ok(()), Err)
}

/// Stores the offsets that a connection has noted, and returns the failures. After a transient failure, the offsets stay noted.
pub(crate) async fn store(client: &Client, within: Duration) -> HashMap<Arc<str>, Refusal> {
    let until = client.directory.now() + within;
    let mut failures = HashMap::new();
    for (group, UnstoredOffsets { agent, commits: noted }) in take_unstored(client) {
        let mut all = Vec::with_capacity(noted.len());
        for commit in noted {
            if Box::pin(is_from_before_recovery(client, &agent, &group, &commit, within)).await {
                failures.insert(
                    group.clone(),
                    Code::Busy.because("the queue was recovered; pull from it first"),
                );
            } else {
                all.push(commit);
            }
        }

        for commits in all.chunks(COMMITS_MAX) {
            let within = until.saturating_sub(client.directory.now());
            let request = member_list::Call::Commit(commits.to_vec());
            let Err(error) = agent.call_member_list(&group, request, within).await else {
                continue;
            };

            if matches!(error.kind, Kind::Unavailable | Kind::TimedOut | Kind::Busy) {
                mark_unstored(client, &group, commits);
            }
            failures.insert(group.clone(), error.into());
        }
    }
    failures
}

/// Makes the next [`store`] send the offsets of these queues again.
fn mark_unstored(client: &Client, group: &Arc<str>, commits: &[Commit]) {
    let mut state = client.state.lock();
    for commit in commits {
        if let Some(cursor) = state.cursors.get_mut(&(group.clone(), commit.queue.clone())) {
            cursor.is_stored = false;
        }
    }
    state.has_unstored = true;
}

/// Whether a commit may be from before a recovery of its partition, and would make the group skip the records written since. A new
/// connection can commit before its first pull, which is what moves the client back.
async fn is_from_before_recovery(
    client: &Client,
    agent: &RocketAgent,
    group: &Arc<str>,
    commit: &Commit,
    within: Duration,
) -> bool {
    let Commit { queue, offset, .. } = commit;
    let (name, number) = queue;
    let Some(topic) = client.directory.gateway.image().topic(name).cloned() else {
        return false;
    };

    let recovery = agent.last_recovery(topic.id, *number);
    let key = (group.clone(), queue.clone());
    if recovery == 0
        || client.state.lock().cursors.get(&key).is_some_and(|it| it.checked_recovery >= recovery)
    {
        return false;
    }

    let Ok(truncations) = truncation_offsets(agent, &topic, *number).await else { return true };
    let Ok(stored) = agent.committed_pull_offset(group, queue.clone(), within).await else {
        return true;
    };
    stored.is_some_and(|stored| truncations.iter().any(|it| (stored..*offset).contains(it)))
}

/// The offsets at which a partition's log was truncated by its first recovery and by its last.
pub(super) async fn truncation_offsets(
    agent: &RocketAgent,
    topic: &broker::TopicImage,
    number: i32,
) -> Result<[i64; 2]> {
    let last = agent.last_recovery(topic.id, number) - 1;
    let first =
        topic.partition(number).and_then(|it| it.safety.undated_epoch()).map_or(last, |it| it.0);
    Ok([
        agent.end_of_epoch(topic, number, first).await?,
        agent.end_of_epoch(topic, number, last).await?,
    ])
}

/// The offsets of one group that a connection has yet to store.
struct UnstoredOffsets {
    agent: Arc<RocketAgent>,
    commits: Vec<Commit>,
}

/// Takes the offsets to store, by group, and marks their cursors as stored.
fn take_unstored(client: &Client) -> HashMap<Arc<str>, UnstoredOffsets> {
    let mut state = client.state.lock();
    let image = client.directory.gateway.image();
    let mut groups = HashMap::new();
    if !std::mem::take(&mut state.has_unstored) {
        return groups;
    }

    for ((group, queue), cursor) in &mut state.cursors {
        if cursor.is_stored {
            continue;
        }
        cursor.is_stored = true;

        let Some(topic) = cursor.topic.and_then(|id| image.topic_by_id(id)) else { continue };
        let Some(offset) = cursor.committed else { continue };
        let commit = Commit { queue: queue.clone(), topic_id: topic.id.0.into_bytes(), offset };
        let unstored = groups.entry(group.clone()).or_insert_with(|| UnstoredOffsets {
            agent: cursor.agent.clone(),
            commits: Vec::new(),
        });
        unstored.commits.push(commit);
    }
    groups
}
