//! Moves the offsets of a group without members, and shows them before and after.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::access::{Action, Resource};
use client::{GroupKind, Isolation, TopicPartition};
use monitor::Extent;
use records::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::error::{Code, Result, invalid};
use crate::exchange::Json;
use crate::reading::cursor;
use crate::reading::record::Time;
use gateway::{CommittedOffsets, Kind};
use gateway::{END, Offsets, START};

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

/// Works out a group's new offsets, and commits them unless the request is a dry run. The group must have no members for that.
pub(crate) async fn reset(call: Call, Json(reset): Json<Reset>) -> Result<Json<OffsetChanges>> {
    let name = call.name("group");
    let (kind, members, mut committed) = match call.agent.describe_group(name).await {
        Ok((group, committed, _)) => (group.kind, group.members_with_positions(), committed),
        Err(error) if error.is(Kind::NotFound) && reset.topic.is_some() => {
            (GroupKind::Classic, 0, CommittedOffsets::new())
        }
        Err(error) => return Err(error.into()),
    };

    super::groups::count_lags(&call, &mut committed).await;
    let mut changes = Vec::new();
    for (topic, partitions) in reset.select(&call, &committed)? {
        changes.extend(reset.plan(&call, topic, &partitions, &committed).await?);
    }

    let cursors =
        changes.iter().map(|change| (change.topic.to_string(), change.partition, change.after));
    let lags = insight::lags::count(&call.agent, cursors.collect()).await;
    for (change, lag) in changes.iter_mut().zip(lags) {
        change.lag_after = lag.unwrap_or(change.lag_after);
    }

    if !reset.dry_run {
        if members > 0 {
            return Err(Code::Conflict.says(
                "The group has members, which would overwrite the offsets. Stop them first.",
            ));
        }
        let offsets: Vec<_> = changes
            .iter()
            .map(|it| (TopicPartition::new(it.topic.clone(), it.partition), Offset(it.after)))
            .collect();
        call.agent.reset_group(name, kind, &offsets).await?;
    }
    Ok(Json(OffsetChanges { dry_run: reset.dry_run, members, changes }))
}

impl Reset {
    /// The partitions to move. The caller must be allowed to read their topics.
    fn select<'a>(
        &'a self,
        call: &Call,
        committed: &'a CommittedOffsets,
    ) -> Result<BTreeMap<&'a str, Vec<i32>>> {
        let mut selected = BTreeMap::<_, Vec<_>>::new();
        if let Some(topic) = self.topic.as_deref() {
            call.require(Action::Read, Resource::topic(topic))?;
            selected.insert(topic, cursor::partitions(&*call.topic_named(topic)?, self.partition)?);
        } else if self.partition.is_some() {
            return Err(invalid("A partition needs its topic."));
        } else {
            for place in committed.keys() {
                call.require(Action::Read, Resource::topic(&place.topic))?;
                selected.entry(&*place.topic).or_default().push(place.partition);
            }
        }
        if selected.is_empty() {
            Err(invalid("The group has no offsets yet. Name a topic."))
        } else {
            Ok(selected)
        }
    }

    /// Works out the new offset in each of these partitions, within the bounds of its log. A shift skips partitions without an offset.
    async fn plan(
        &self,
        call: &Call,
        topic: &str,
        partitions: &[i32],
        committed: &CommittedOffsets,
    ) -> Result<Vec<OffsetChange>> {
        let value = || match &self.value {
            Some(time) if self.to == ResetTarget::Time => time.ms(),
            Some(Time::Number(number)) => Ok(*number),
            Some(Time::Text(_)) => Err(invalid("An offset and a shift must be numbers.")),
            None => Err(invalid("An offset, a time and a shift need a value.")),
        };

        let topic = call.topic_named(topic)?;
        let look_up = |at| call.agent.offsets(&topic, partitions, at, Isolation::ReadUncommitted);
        let timed =
            if self.to == ResetTarget::Time { look_up(value()?).await? } else { Offsets::new() };
        let starts = look_up(START).await?;
        let ends = look_up(END).await?;

        let mut changes = Vec::new();
        for ((partition, start), end) in starts.into_iter().zip(ends.into_values()) {
            let place = TopicPartition::new(topic.name.clone(), partition);
            let (before, lag) = committed.get(&place).copied().unwrap_or_default();
            let wanted = match (self.to, before) {
                (ResetTarget::Start, _) => start,
                (ResetTarget::End, _) => end,
                (ResetTarget::Offset, _) => value()?,
                (ResetTarget::Time, _) => timed.get(&partition).copied().unwrap_or(end),
                (ResetTarget::Shift, Some(before)) => before.saturating_add(value()?),
                (ResetTarget::Shift, None) => continue,
            };

            let after = wanted.max(start).min(end);
            let extent = Extent { start, end, ..Extent::default() };
            let lag_before = lag.or(before.map(|it| extent.lag(it)));
            changes.push(OffsetChange {
                topic: place.topic,
                partition,
                before,
                after,
                lag_before,
                lag_after: extent.lag(after),
            });
        }
        Ok(changes)
    }
}
