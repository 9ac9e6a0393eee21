//! Deletes the oldest records of a topic.

use client::Isolation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::topics::refuse_internal;
use crate::call::Call;
use crate::error::{Code, Result, invalid};
use crate::exchange::Json;
use crate::reading::cursor::{self, Origin};
use gateway::{END, START};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trim {
    /// The first record to keep: an offset, a date or `@MILLISECONDS`. `end` keeps none.
    before: Place,
    partition: Option<i32>,
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "an offset, a date or \"end\"")]
enum Place {
    Offset(u64),
    Text(String),
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Trimmed {
    dry_run: bool,
    partitions: Vec<TrimmedPartition>,
}

#[derive(Serialize, JsonSchema)]
struct TrimmedPartition {
    partition: i32,
    start: i64,
    new_start: i64,
}

/// Deletes the records before an offset or a time, unless the request is a dry run. Returns each partition's old and new start.
pub(crate) async fn trim(call: Call, Json(trim): Json<Trim>) -> Result<Json<Trimmed>> {
    let topic = call.topic()?;
    refuse_internal(&topic.name)?;
    let before = match &trim.before {
        Place::Offset(offset) => Origin::Offset((*offset).try_into().unwrap_or(i64::MAX)),
        Place::Text(text) if text != "newest" => Origin::parse("before", Some(text))?,
        Place::Text(_) => return Err(invalid("To delete all records, give 'end'.")),
    };
    if matches!(before, Origin::Lookup(ms) if ms > call.gateway().env().clock.wall_ms()) {
        return Err(invalid("That time is in the future. To delete all records, give 'end'."));
    }

    let here = call.gateway().topic_config(topic.id);
    if here.is_some_and(|it| !it.log.cleanup.delete) {
        return Err(Code::Conflict
            .says("The topic is only compacted. To trim it, add delete to its cleanup.policy."));
    }

    let numbers = cursor::partitions(&topic, trim.partition)?;
    let look_up = |at| call.agent.offsets(&topic, &numbers, at, Isolation::ReadUncommitted);
    let (starts, mut ends) = match before {
        Origin::Lookup(at) => (look_up(START).await?, look_up(at).await?),
        Origin::Offset(_) => (look_up(START).await?, look_up(END).await?),
    };

    if let Origin::Offset(offset) = before {
        if ends.values().all(|end| *end < offset) {
            return Err(invalid(format!(
                "Offset {offset} is past the end. For a time, give a date, and for all records 'end'."
            )));
        }
        ends.values_mut().for_each(|end| *end = offset.min(*end));
    }

    let plan = starts.into_iter().zip(ends.into_values()).map(|((partition, start), end)| {
        TrimmedPartition { partition, start, new_start: end.max(start) }
    });
    let partitions: Vec<_> = plan.collect();
    if !trim.dry_run {
        let moved = partitions.iter().filter(|it| it.new_start > it.start);
        call.agent
            .trim(&topic, &moved.map(|it| (it.partition, it.new_start)).collect::<Vec<_>>())
            .await?;
    }
    Ok(Json(Trimmed { dry_run: trim.dry_run, partitions }))
}
