//! Moves the offsets of a group without members, and shows them before and after.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use client::{GroupKind, Isolation, TopicPartition};
use monitor::PartitionOffsets;
use records::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::error::{Code, Result, invalid};
use crate::exchange::Json;
use crate::reading::cursor;
use crate::reading::record::Time;
use gateway::{CommittedOffsets, Kind};
use gateway::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, Offsets};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reset {
    to: ResetTarget,
    /// The offset, the time or the distance. The result stays between start and end.
    value: Option<Time>,
    /// By default, all topics in which the group has offsets. With a topic, a missing group is created.
    topic: Option<String>,
    partition: Option<i32>,
    #[serde(default)]
    dry_run: bool,
}

#[derive(Clone, Copy, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum ResetTarget {
    Start,
    End,
    Offset,
    Time,
    Shift,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct OffsetChanges {
    dry_run: bool,
    /// A group with members allows only a dry run.
    members: usize,
    changes: Vec<OffsetChange>,
}

#[derive(Serialize, JsonSchema)]
struct OffsetChange {
    topic: Arc<str>,
    partition: i32,
    before: Option<i64>,
    after: i64,
    lag_before: Option<i64>,
    lag_after: i64,
}

/// Works out new offsets for the group in the path, and commits them unless the request is a dry
/// run. The group must have no members for that. Returns each offset and lag before and after.
pub(crate) async fn reset_offsets(
    call: Call,
    Json(request): Json<Reset>,
) -> Result<Json<OffsetChanges>> {
    let name = call.path_param("group");
    let (kind, members, mut committed) = match call.agent.describe_group(name).await {
        Ok((group, committed, _)) => (group.kind, group.members_with_positions(), committed),
        // With a topic, the reset creates a missing group.
        Err(error) if error.is(Kind::NotFound) && request.topic.is_some() => {
            (GroupKind::Classic, 0, CommittedOffsets::new())
        }
        Err(error) => return Err(error.into()),
    };

    super::groups::count_lags_in_messages(&call, &mut committed).await;
    let mut changes = Vec::new();
    for (topic, partitions) in request.select_partitions(&call, &committed)? {
        changes.extend(
            request
                .plan_changes(&call, topic, &partitions, &committed)
                .await?,
        );
    }

    // The planned lag counts offsets. The leaders' count of messages replaces it where they
    // respond.
    let positions = changes
        .iter()
        .map(|change| (change.topic.to_string(), change.partition, change.after));
    let lags = insight::lags::count_messages(&call.agent, positions.collect()).await;
    for (change, lag) in changes.iter_mut().zip(lags) {
        change.lag_after = lag.unwrap_or(change.lag_after);
    }

    if !request.dry_run {
        if members > 0 {
            return Err(Code::Conflict.with_message(
                "The group has members, which would overwrite the offsets. Stop them first.",
            ));
        }
        let offsets: Vec<_> = changes
            .iter()
            .map(|change| {
                (
                    TopicPartition::new(change.topic.clone(), change.partition),
                    Offset(change.after),
                )
            })
            .collect();
        call.agent.reset_group_offsets(name, kind, offsets).await?;
    }
    Ok(Json(OffsetChanges {
        dry_run: request.dry_run,
        members,
        changes,
    }))
}

impl Reset {
    /// The partitions whose offsets to reset, by topic: those that the request names, or else all
    /// in which the group has committed. The caller must be allowed to read their topics.
    fn select_partitions<'a>(
        &'a self,
        call: &Call,
        committed: &'a CommittedOffsets,
    ) -> Result<BTreeMap<&'a str, Vec<i32>>> {
        let mut selected = BTreeMap::<_, Vec<_>>::new();
        if let Some(topic) = self.topic.as_deref() {
            call.require(Action::Read, Resource::topic(topic))?;
            selected.insert(
                topic,
                cursor::partition_indexes(&*call.find_topic(topic)?, self.partition)?,
            );
        } else if self.partition.is_some() {
            return Err(invalid("A partition needs its topic."));
        } else {
            for topic_partition in committed.keys() {
                call.require(Action::Read, Resource::topic(&topic_partition.topic))?;
                selected
                    .entry(&*topic_partition.topic)
                    .or_default()
                    .push(topic_partition.partition);
            }
        }
        if selected.is_empty() {
            Err(invalid("The group has no offsets yet. Name a topic."))
        } else {
            Ok(selected)
        }
    }

    /// Works out the new offset in each of these partitions, within the bounds of its log. A shift
    /// skips partitions without a committed offset.
    async fn plan_changes(
        &self,
        call: &Call,
        topic: &str,
        partitions: &[i32],
        committed: &CommittedOffsets,
    ) -> Result<Vec<OffsetChange>> {
        let value = || match &self.value {
            Some(time) if self.to == ResetTarget::Time => time.to_millis(),
            Some(Time::Number(number)) => Ok(*number),
            Some(Time::Text(_)) => Err(invalid("An offset and a shift must be numbers.")),
            None => Err(invalid("An offset, a time and a shift need a value.")),
        };

        let topic = call.find_topic(topic)?;
        let list_offsets = |timestamp| {
            call.agent
                .list_offsets(&topic, partitions, timestamp, Isolation::ReadUncommitted)
        };
        let offsets_at_time = if self.to == ResetTarget::Time {
            list_offsets(value()?).await?
        } else {
            Offsets::new()
        };
        let starts = list_offsets(EARLIEST_TIMESTAMP).await?;
        let ends = list_offsets(LATEST_TIMESTAMP).await?;

        let mut changes = Vec::new();
        for ((partition, start), end) in starts.into_iter().zip(ends.into_values()) {
            let topic_partition = TopicPartition::new(topic.name.clone(), partition);
            let (before, lag) = committed.get(&topic_partition).copied().unwrap_or_default();
            let target = match self.to {
                ResetTarget::Start => client::ResetTarget::Start,
                ResetTarget::End => client::ResetTarget::End,
                ResetTarget::Offset => client::ResetTarget::Offset(value()?),
                ResetTarget::Time => {
                    client::ResetTarget::FirstAtTime(offsets_at_time.get(&partition).copied())
                }
                ResetTarget::Shift => client::ResetTarget::Shift(value()?),
            };
            let Some(planned) = target.plan(before, start..=end) else {
                continue;
            };

            let after = planned.offset;
            let offset_range = PartitionOffsets {
                start,
                end,
                ..PartitionOffsets::default()
            };
            let lag_before = lag.or(before.map(|offset| offset_range.lag(offset)));
            changes.push(OffsetChange {
                topic: topic_partition.topic,
                partition,
                before,
                after,
                lag_before,
                lag_after: offset_range.lag(after),
            });
        }
        Ok(changes)
    }
}
