//! Deletes the oldest records of a topic.

use client::Isolation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

use super::topics::refuse_internal;
use crate::call::Call;
use crate::error::{Code, Result, check, invalid};
use crate::exchange::Json;
use crate::nodes::{END, START, incomplete, insist};
use crate::reading::cursor::{self, Origin};

/// How long a leader waits for its followers.
const REPLICAS_WAIT_MS: i32 = 10_000;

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

pub(crate) async fn trim(call: Call, Json(trim): Json<Trim>) -> Result<Json<Trimmed>> {
    let topic = call.topic()?;
    refuse_internal(&topic.name)?;
    let before = match &trim.before {
        Place::Offset(offset) => Origin::Offset((*offset).try_into().unwrap_or(i64::MAX)),
        Place::Text(text) if text != "newest" => Origin::parse("before", Some(text))?,
        Place::Text(_) => return Err(invalid("To delete all records, give 'end'.")),
    };
    if matches!(before, Origin::Lookup(ms) if ms > call.broker().env().clock.wall_ms()) {
        return Err(invalid("That time is in the future. To delete all records, give 'end'."));
    }
    let here = call.broker().topic(broker::TopicRef::Id(topic.id));
    if here.is_ok_and(|it| !it.config().log.cleanup.delete) {
        return Err(Code::Conflict
            .says("The topic is only compacted. To trim it, add delete to its cleanup.policy."));
    }
    let numbers = cursor::partitions(&topic, trim.partition)?;
    let look_up = |at| call.app.nodes.offsets(&topic, &numbers, at, Isolation::ReadUncommitted);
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
        let (mut trimmed, mut outcome) = (Vec::new(), Ok(()));
        for it in partitions.iter().filter(|it| it.new_start > it.start) {
            match insist(|| delete(&call, it)).await {
                Ok(()) => trimmed.push(it.partition.to_string()),
                // The other partitions would wait as long.
                Err(error) if error.code != Code::Conflict => {
                    outcome = Err(error);
                    break;
                }
                refused => outcome = outcome.and(refused),
            }
        }
        if let Err(error) = &mut outcome
            && !trimmed.is_empty()
        {
            error.message += &format!(" These partitions are trimmed: {}.", trimmed.join(", "));
        }
        call.app.surveyor.note_change(call.broker(), true);
        call.audit("DeleteRecords", &topic.name, outcome)?;
    }
    Ok(Json(Trimmed { dry_run: trim.dry_run, partitions }))
}

async fn delete(call: &Call, plan: &TrimmedPartition) -> Result<()> {
    let (topic, nodes, number) = (call.topic()?, &call.app.nodes, plan.partition);
    let partitions =
        vec![DeleteRecordsPartition { partition_index: number, offset: plan.new_start }];
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic { name: (&*topic.name).into(), partitions }],
        timeout_ms: REPLICAS_WAIT_MS,
    };
    let response = nodes.ask(nodes.leader(topic.id, number)?, &request).await?;
    let answer =
        response.topics.first().and_then(|it| it.partitions.first()).ok_or_else(incomplete)?;
    match ErrorCode::from_wire(answer.error_code) {
        ErrorCode::PolicyViolation => Err(Code::Conflict.says(format!(
            "Partition {number} keeps its records: one of them still waits for its delivery."
        ))),
        _ => check(answer.error_code, None),
    }
}
