//! The offsets of queues, and those that groups commit.
//!
//! Clients commit each queue by itself, and with every pull. A connection buffers these commits,
//! and flushes them together.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::groups::member_list::{self, Commit};
use gateway::{Kind, TopicAndPartition};

use crate::agent::RocketAgent;
use crate::driver::rpc::PartitionBounds;
use crate::remoting::call::{AuthorizedTopic, Call, to_broker_group_name};
use crate::remoting::client::Client;
use crate::remoting::error::{Code, RemotingError, Result};
use crate::remoting::frame::Frame;
use crate::remoting::limits::SMALL_QUEUE_BYTES;

/// The offsets in one request to a coordinator.
pub(crate) const COMMITS_MAX: usize = 1_000;

fn offset_response(offset: i64) -> Frame {
    Frame::default().with("offset", offset)
}

/// Returns the offset range and size of a partition. A retry topic that does not exist yet counts
/// as empty.
pub(crate) async fn bounds_or_empty(
    call: &Call,
    topic: &AuthorizedTopic,
    topic_partition: &TopicAndPartition,
) -> Result<PartitionBounds> {
    match topic.image {
        Some(_) => Ok(call
            .agent
            .partition_bounds(topic_partition, call.time_left())
            .await?),
        None => Ok(PartitionBounds::default()),
    }
}

pub(crate) async fn min_offset(call: &Call) -> Result<Frame> {
    let (topic, topic_partition) = call.authorized_partition(Action::Describe)?;
    Ok(offset_response(
        bounds_or_empty(call, &topic, &topic_partition).await?.start,
    ))
}

pub(crate) async fn max_offset(call: &Call) -> Result<Frame> {
    let (topic, topic_partition) = call.authorized_partition(Action::Describe)?;
    Ok(offset_response(
        bounds_or_empty(call, &topic, &topic_partition).await?.end,
    ))
}

/// Responds with a partition's first offset at or after a timestamp. For a retry topic that does
/// not exist yet, that is 0.
pub(crate) async fn offset_for_timestamp(call: &Call) -> Result<Frame> {
    let (topic, topic_partition) = call.authorized_partition(Action::Describe)?;
    let timestamp = call.parse_field("timestamp")?;
    Ok(offset_response(if topic.image.is_some() {
        call.agent
            .offset_for_timestamp(&topic_partition, timestamp, call.time_left())
            .await?
    } else {
        0
    }))
}

/// Responds with a group's committed offset in a queue (a partition). Without one, a retry topic or
/// a small new queue is read from 0.
pub(crate) async fn query_committed_offset(call: &Call) -> Result<Frame> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Describe)?;
    let (topic, topic_partition) = call.authorized_partition(Action::Describe)?;
    // This is a retry topic that does not exist yet.
    if topic.image.is_none() {
        return Ok(offset_response(0));
    }

    // The response has to include this connection's buffered commits.
    flush_for_group(call, &group).await?;
    let starts_from_timestamp = {
        let mut state = call.client.state.lock();
        // The client learns of an offset reset from this response.
        if let Some(cursor) = state
            .cursors
            .get_mut(&(group.clone(), topic_partition.clone()))
        {
            cursor.pending_reset = None;
        }
        state
            .groups
            .get(&group)
            .is_some_and(|membership| membership.starts_from_timestamp)
    };
    if let Some(offset) = call
        .agent
        .committed_pull_offset(&group, topic_partition.clone(), call.time_left())
        .await?
    {
        return Ok(offset_response(offset));
    }

    // A new group reads a small queue from its start. Programs rely on this: their producer creates
    // the topic, and their consumer finds it some seconds later.
    let may_start_at_zero =
        !starts_from_timestamp && call.request.fields.get("setZeroIfNotFound") != Some("false");
    let is_small = |range: PartitionBounds| range.start == 0 && range.bytes < SMALL_QUEUE_BYTES;
    let starts_at_zero = topic.is_retry
        || (may_start_at_zero && is_small(bounds_or_empty(call, &topic, &topic_partition).await?));
    Code::NotFound
        .ensure(starts_at_zero, "the group has no offset in this queue")
        .map(|()| offset_response(0))
}

/// Buffers an offset commit in the connection's cursor. [`flush_commits`] sends it to the
/// coordinator later.
pub(crate) fn buffer_commit(call: &Call) -> Result<()> {
    let group = call.authorized_group(call.required_field("consumerGroup")?, Action::Read)?;
    let (_, topic_partition) = call.authorized_partition(Action::Read)?;
    let offset = call.parse_field("commitOffset")?;
    call.agent.authorize_pull(&group, &topic_partition.0)?;
    call.client
        .with_cursor(&call.agent, &group, &topic_partition, |cursor| {
            cursor.commit(offset);
        })
}

/// Responds to a commit once it is flushed to the coordinator.
pub(crate) async fn complete_commit(call: &Call) -> Result<Frame> {
    flush_for_group(
        call,
        &to_broker_group_name(call.required_field("consumerGroup")?)?,
    )
    .await
    .map(|()| Frame::default())
}

/// Flushes all offset commits that a connection has buffered. Fails only if those of `group` were
/// not stored.
pub(crate) async fn flush_for_group(call: &Call, group: &str) -> Result<()> {
    flush_commits(&call.client, call.time_left())
        .await
        .remove(group)
        .map_or(Ok(()), Err)
}

/// Sends the offset commits that a connection has buffered to their coordinators, and returns the
/// errors by group. After a transient error, the offsets stay buffered. Commits that may predate a
/// log truncation are dropped.
pub(crate) async fn flush_commits(
    client: &Client,
    timeout: Duration,
) -> HashMap<Arc<str>, RemotingError> {
    let deadline = client.registry.now() + timeout;
    let mut failures = HashMap::new();
    for (
        group,
        UnflushedOffsets {
            agent,
            commits: buffered,
        },
    ) in take_unflushed(client)
    {
        let mut valid_commits = Vec::with_capacity(buffered.len());
        for commit in buffered {
            if Box::pin(may_predate_truncation(
                client, &agent, &group, &commit, timeout,
            ))
            .await
            {
                failures.insert(
                    group.clone(),
                    Code::Busy.with_message("the queue was recovered; pull from it first"),
                );
            } else {
                valid_commits.push(commit);
            }
        }

        for commits in valid_commits.chunks(COMMITS_MAX) {
            let timeout = deadline.saturating_sub(client.registry.now());
            let request = member_list::MemberListRequest::Commit(commits.to_vec());
            let Err(error) = agent.call_coordinator(&group, request, timeout).await else {
                continue;
            };

            if matches!(error.kind, Kind::Unavailable | Kind::TimedOut | Kind::Busy) {
                mark_unflushed(client, &group, commits);
            }
            failures.insert(group.clone(), error.into());
        }
    }
    failures
}

/// Makes the next [`flush_commits`] send the offsets of these queues again.
fn mark_unflushed(client: &Client, group: &Arc<str>, commits: &[Commit]) {
    let mut state = client.state.lock();
    for commit in commits {
        if let Some(cursor) = state
            .cursors
            .get_mut(&(group.clone(), commit.queue.clone()))
        {
            cursor.is_flushed = false;
        }
    }
    state.has_unflushed_offsets = true;
}

/// Whether an offset commit may be from before a truncation of its partition's log, as after an
/// unclean election. It would then make the group skip the records written since.
///
/// A pull detects that and moves the client back, but a new connection can commit before its first
/// pull. If a lookup fails, the result is true, to be safe.
async fn may_predate_truncation(
    client: &Client,
    agent: &RocketAgent,
    group: &Arc<str>,
    commit: &Commit,
    timeout: Duration,
) -> bool {
    let Commit { queue, offset, .. } = commit;
    let (topic_name, partition_index) = queue;
    let Some(topic) = client.registry.gateway.image().topic(topic_name).cloned() else {
        return false;
    };

    let truncation_epoch = agent.last_truncation_epoch(topic.id, *partition_index);
    let key = (group.clone(), queue.clone());
    // The log was never truncated, or a pull has already checked the client's position since.
    if truncation_epoch == 0
        || client
            .state
            .lock()
            .cursors
            .get(&key)
            .is_some_and(|cursor| cursor.checked_truncation_epoch >= truncation_epoch)
    {
        return false;
    }

    let Ok(truncations) = truncation_offsets(agent, &topic, *partition_index).await else {
        return true;
    };
    let Ok(stored_offset) = agent
        .committed_pull_offset(group, queue.clone(), timeout)
        .await
    else {
        return true;
    };
    // The commit is suspect if it would move the group's stored offset past a point of truncation.
    stored_offset.is_some_and(|stored_offset| {
        truncations
            .iter()
            .any(|truncation| (stored_offset..*offset).contains(truncation))
    })
}

/// Returns two offsets at which a partition's log was truncated: by its first unclean leader
/// election, and by its last. Each is the end offset of the leader epoch before that election.
pub(super) async fn truncation_offsets(
    agent: &RocketAgent,
    topic: &broker::TopicImage,
    partition_index: i32,
) -> Result<[i64; 2]> {
    let epoch_before_last = agent.last_truncation_epoch(topic.id, partition_index) - 1;
    // The metadata keeps the epoch before the first such election. If it has none, the last
    // election stands for both.
    let epoch_before_first = topic
        .partition(partition_index)
        .and_then(|partition| partition.election_state.assumed_offset_epoch())
        .map_or(epoch_before_last, |epoch| epoch.0);
    Ok([
        agent
            .end_offset_for_epoch(topic, partition_index, epoch_before_first)
            .await?,
        agent
            .end_offset_for_epoch(topic, partition_index, epoch_before_last)
            .await?,
    ])
}

/// The offset commits of one group that a connection has yet to flush.
struct UnflushedOffsets {
    agent: Arc<RocketAgent>,
    commits: Vec<Commit>,
}

/// Takes a connection's buffered offset commits, by group, and marks their cursors as flushed.
/// Commits for deleted topics are dropped.
fn take_unflushed(client: &Client) -> HashMap<Arc<str>, UnflushedOffsets> {
    let mut state = client.state.lock();
    let image = client.registry.gateway.image();
    let mut groups = HashMap::new();
    if !std::mem::take(&mut state.has_unflushed_offsets) {
        return groups;
    }

    for ((group, topic_partition), cursor) in &mut state.cursors {
        if cursor.is_flushed {
            continue;
        }
        cursor.is_flushed = true;

        let Some(topic) = cursor.topic_id.and_then(|id| image.topic_by_id(id)) else {
            continue;
        };
        let Some(offset) = cursor.committed else {
            continue;
        };
        let commit = Commit {
            queue: topic_partition.clone(),
            topic_id: topic.id.0.into_bytes(),
            offset,
        };
        let unflushed = groups
            .entry(group.clone())
            .or_insert_with(|| UnflushedOffsets {
                agent: cursor.agent.clone(),
                commits: Vec::new(),
            });
        unflushed.commits.push(commit);
    }
    groups
}
