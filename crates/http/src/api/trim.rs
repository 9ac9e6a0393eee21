//! Deletes the oldest records of a topic.

use client::Isolation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::topics::reject_internal_topic;
use crate::call::Call;
use crate::error::{Code, Result, invalid};
use crate::exchange::Json;
use crate::reading::cursor::{self, StartPosition};
use gateway::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};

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

/// Deletes the records before an offset or a time (DeleteRecords), unless the request is a dry run.
/// Returns each partition's old and new log start offset.
pub(crate) async fn trim_topic(call: Call, Json(request): Json<Trim>) -> Result<Json<Trimmed>> {
    let topic = call.path_topic()?;
    reject_internal_topic(&topic.name)?;
    let before = match &request.before {
        Place::Offset(offset) => StartPosition::Offset((*offset).try_into().unwrap_or(i64::MAX)),
        Place::Text(text) if text != "newest" => StartPosition::parse("before", Some(text))?,
        Place::Text(_) => return Err(invalid("To delete all records, give 'end'.")),
    };
    if matches!(before, StartPosition::Timestamp(ms) if ms > call.gateway().env().clock.wall_ms()) {
        return Err(invalid(
            "That time is in the future. To delete all records, give 'end'.",
        ));
    }

    let config = call.gateway().topic_config(topic.id);
    if config.is_some_and(|config| !config.log.cleanup.delete) {
        return Err(Code::Conflict.with_message(
            "The topic is only compacted. To trim it, add delete to its cleanup.policy.",
        ));
    }

    let partition_indexes = cursor::partition_indexes(&topic, request.partition)?;
    let list_offsets = |timestamp| {
        call.agent.list_offsets(
            &topic,
            &partition_indexes,
            timestamp,
            Isolation::ReadUncommitted,
        )
    };
    let (starts, mut ends) = match before {
        StartPosition::Timestamp(timestamp) => (
            list_offsets(EARLIEST_TIMESTAMP).await?,
            list_offsets(timestamp).await?,
        ),
        StartPosition::Offset(_) => (
            list_offsets(EARLIEST_TIMESTAMP).await?,
            list_offsets(LATEST_TIMESTAMP).await?,
        ),
    };

    if let StartPosition::Offset(offset) = before {
        if ends.values().all(|end| *end < offset) {
            return Err(invalid(format!(
                "Offset {offset} is past the end. For a time, give a date, and for all records 'end'."
            )));
        }
        ends.values_mut().for_each(|end| *end = offset.min(*end));
    }

    let plan = starts
        .into_iter()
        .zip(ends.into_values())
        .map(|((partition, start), end)| TrimmedPartition {
            partition,
            start,
            new_start: end.max(start),
        });
    let partitions: Vec<_> = plan.collect();
    if !request.dry_run {
        // Also an empty range is sent, because followers may still lack an earlier trim.
        let ranges = partitions
            .iter()
            .map(|trimmed| (trimmed.partition, trimmed.start..trimmed.new_start));
        call.agent.delete_records(&topic, ranges.collect()).await?;
    }
    Ok(Json(Trimmed {
        dry_run: request.dry_run,
        partitions,
    }))
}
