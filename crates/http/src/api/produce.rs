//! Appends records, and responds when all in-sync replicas have them.
//!
//! A request is checked as a whole before anything is sent. The records of a partition keep their
//! order, and none is sent after one has failed. A change of leader stores nothing twice. With an
//! `Idempotency-Key`, neither does a repetition of the request.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use broker::config::TopicConfig;
use broker::{CreateTopic, TopicImage};
use bytes::Bytes;
use forms::record::{Headers, RecordInput};
use gateway::IdempotencyKey;
use records::{BatchBuilder, Codec, Timestamp, TimestampType};
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::batches::PartitionAssignment;
use super::encoding::SchemaChoice;
use super::topics;
use crate::call::Call;
use crate::error::{Result, internal, invalid};
use crate::exchange::{Input, Json, parse_query};
use crate::limits::RECORDS_MAX;
use crate::operation::Operation;
use crate::reading::record::{Header, Time, from_text_or_base64};

/// The longest `Idempotency-Key`.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewRecords {
    #[serde(deserialize_with = "bounded")]
    #[schemars(with = "Vec<NewRecord>")]
    records: Vec<RecordInput>,
    /// Encodes the JSON of each key by a schema.
    key_schema: Option<SchemaChoice>,
    /// Encodes the JSON of each value by a schema. `{}` is the latest version of TOPIC-value.
    value_schema: Option<SchemaChoice>,
}

/// A record to append. A record as returned by this API or by `walser topic consume -o json` is also accepted.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "describes what `Draft` reads")]
struct NewRecord {
    /// A string is stored as its text, and any other JSON as it was sent.
    key: Option<Value>,
    key_base64: Option<String>,
    key_hex: Option<String>,
    /// Like the key. A record without a value is a tombstone.
    value: Option<Value>,
    value_base64: Option<String>,
    value_hex: Option<String>,
    headers: Option<NewHeaders>,
    /// By default, the key chooses the partition as in the Java client.
    partition: Option<i32>,
    timestamp: Option<Time>,
}

#[derive(JsonSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "describes what `Draft` reads")]
enum NewHeaders {
    List(Vec<Header>),
    Object(BTreeMap<String, Value>),
}

#[derive(Default, JsonSchema)]
struct RecordParams {
    key: Option<String>,
    key_base64: Option<String>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    /// NAME:VALUE. May be repeated.
    #[schemars(default)]
    header: Vec<String>,
}

#[derive(Clone, Serialize, JsonSchema)]
#[schemars(rename = "Stored")]
pub(crate) struct RecordMetadata {
    partition: i32,
    offset: i64,
    timestamp: i64,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Receipt {
    Stored(RecordMetadata),
    Failed { error: String },
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Receipts {
    /// In the order of the request.
    records: Vec<Receipt>,
}

/// Deserializes a list of records. Fails as soon as it exceeds `RECORDS_MAX`, before the rest takes
/// memory.
fn bounded<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Vec<RecordInput>, D::Error> {
    struct Records;
    impl<'de> Visitor<'de> for Records {
        type Value = Vec<RecordInput>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {RECORDS_MAX} records")
        }

        /// Collects the records of a JSON array. Beyond `RECORDS_MAX` it fails, and counts that as
        /// a rejected request.
        fn visit_seq<A: SeqAccess<'de>>(
            self,
            mut list: A,
        ) -> std::result::Result<Self::Value, A::Error> {
            let mut records = Vec::new();
            while let Some(record) = list.next_element()? {
                records.push(record);
                if records.len() > RECORDS_MAX {
                    broker::refusals::record_limit_hit(
                        "http",
                        &format_args!("A request has at most {RECORDS_MAX} records."),
                    );
                    return Err(de::Error::invalid_length(records.len(), &self));
                }
            }
            Ok(records)
        }
    }
    input.deserialize_seq(Records)
}

impl Input for RecordInput {
    /// Builds one record whose value is the request's body. The URL's parameters give its key,
    /// partition, timestamp and headers.
    fn read(head: &Parts, body: Bytes) -> Result<RecordInput> {
        let mut params = RecordParams::default();
        for (name, value) in parse_query::<Vec<(String, String)>>(head)? {
            let not_a_number = |_| invalid(format!("The {name} must be a whole number."));
            match name.as_str() {
                "key" => params.key = Some(value),
                "key_base64" => params.key_base64 = Some(value),
                "partition" => params.partition = Some(value.parse().map_err(not_a_number)?),
                "timestamp" => params.timestamp = Some(value.parse().map_err(not_a_number)?),
                "header" => params.header.push(value),
                _ => {
                    return Err(invalid(format!(
                        "'{name}' is not one of key, key_base64, partition, timestamp and header."
                    )));
                }
            }
        }

        let mut headers = Headers::default();
        for header in &params.header {
            let (name, value) = header
                .split_once(':')
                .ok_or_else(|| invalid("A header has the form NAME:VALUE."))?;
            headers
                .push(name, Some(value.as_bytes()))
                .map_err(invalid)?;
        }

        Ok(RecordInput {
            headers,
            key: from_text_or_base64("key", params.key, params.key_base64)?,
            value: Some(body.into()),
            partition: params.partition,
            timestamp: params.timestamp,
            ..RecordInput::default()
        })
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_query(RecordParams::json_schema);
        operation.takes_bytes();
    }
}

/// Appends the request's body as one record to the topic in the path.
pub(crate) async fn produce_record(
    call: Call,
    record: RecordInput,
) -> Result<Json<RecordMetadata>> {
    append_records(&call, vec![record])
        .await?
        .pop()
        .ok_or_else(|| internal("the record has no outcome"))?
        .map(Json)
}

/// Appends the records of a JSON body, after encoding them by their schemas if the request names
/// any. Responds with 207 if only some were stored, and with the first error if none was.
pub(crate) async fn produce_records(
    call: Call,
    Json(request): Json<NewRecords>,
) -> Result<(StatusCode, Receipts)> {
    let records = match (
        [request.key_schema, request.value_schema],
        call.app.registry,
    ) {
        ([None, None], _) => request.records,
        (schemas, Some(registry)) => registry.encode(&call, request.records, schemas).await?,
        (_, None) => {
            return Err(invalid(
                "This node is built without the feature 'registry'.",
            ));
        }
    };

    let outcomes = append_records(&call, records).await?;
    let status = match outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
        None => StatusCode::OK,
        Some(first_error) if outcomes.iter().all(Result::is_err) => return Err(first_error.clone()),
        Some(_) => StatusCode::MULTI_STATUS,
    };
    let to_receipt = |outcome: Result<_>| {
        outcome.map_or_else(
            |error| Receipt::Failed {
                error: error.message,
            },
            Receipt::Stored,
        )
    };
    Ok((
        status,
        Receipts {
            records: outcomes.into_iter().map(to_receipt).collect(),
        },
    ))
}

/// The topic in the path. Creates it if it is missing and `auto.create.topics.enable` is set.
async fn topic_or_create(call: &Call) -> Result<Arc<TopicImage>> {
    let name = call.path_param("topic");
    topics::reject_internal_topic(name)?;
    match call.path_topic() {
        Err(_) if call.gateway().config().auto_create_topics_enable => {}
        result => return result,
    }
    let request = CreateTopic {
        name: name.to_owned(),
        ..Default::default()
    };
    Ok(call.agent.get_or_create_topic(request).await?)
}

/// The value of the header `Idempotency-Key`, without quotes. Fails if it is empty, too long or
/// repeated.
pub fn idempotency_key_header(call: &Call) -> Result<Option<&[u8]>> {
    let mut keys = call.head.headers.get_all("idempotency-key").iter();
    let Some(key) = keys.next().map(|value| value.as_bytes().trim_ascii()) else {
        return Ok(None);
    };
    // The standard puts quotes around it, and most clients do not.
    let key = key
        .strip_prefix(b"\"")
        .and_then(|key| key.strip_suffix(b"\""))
        .unwrap_or(key);
    if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) || keys.next().is_some() {
        return Err(invalid(format!(
            "Give one Idempotency-Key of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes."
        )));
    }
    Ok(Some(key))
}

/// The request's idempotency key, if it has one, bound to a checksum of its records and their
/// partitions.
fn idempotency_key(call: &Call, records: &[RecordInput]) -> Result<Option<IdempotencyKey>> {
    let Some(key) = idempotency_key_header(call)? else {
        return Ok(None);
    };
    let partitions = records
        .iter()
        .flat_map(|record| record.partition.unwrap_or(-1).to_be_bytes());
    // A fixed default timestamp, so that a retry has the same checksum.
    let checksum = records::crc::crc32c(&encode_batch(records.iter(), 0)?).to_be_bytes();
    let content_checksum = records::crc::crc32c(&partitions.chain(checksum).collect::<Vec<_>>());
    Ok(Some(call.agent.idempotency_key(key, content_checksum)))
}

/// Encodes records as one uncompressed batch, or as no bytes if there are none. Records without a
/// timestamp get `now`.
fn encode_batch<'a>(records: impl Iterator<Item = &'a RecordInput>, now: i64) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Codec::None);
    for record in records {
        let timestamp = Timestamp(record.timestamp.unwrap_or(now));
        let headers = Vec::from_iter(record.headers.iter());
        builder.push(
            timestamp,
            record.key.as_deref(),
            record.value.as_deref(),
            &headers,
        );
    }
    if builder.is_empty() {
        Ok(Bytes::new())
    } else {
        builder.build().map_err(invalid)
    }
}

/// Gives the request's W3C trace context to the records that have none of their own.
fn add_trace_context(call: &Call, records: &mut [RecordInput]) -> Result<()> {
    let request_headers = &call.head.headers;
    let Some(parent) = request_headers.get(messages::TRACE_PARENT) else {
        return Ok(());
    };
    let state = Vec::from_iter(
        request_headers
            .get_all(messages::TRACE_STATE)
            .iter()
            .map(|value| value.as_bytes()),
    )
    .join(&b',');

    for RecordInput { headers, .. } in records {
        if headers
            .iter()
            .all(|(name, _)| name != messages::TRACE_PARENT)
        {
            headers
                .push(messages::TRACE_PARENT, Some(parent.as_bytes()))
                .map_err(invalid)?;
            if !state.is_empty() {
                headers
                    .push(messages::TRACE_STATE, Some(&state))
                    .map_err(invalid)?;
            }
        }
    }
    Ok(())
}

/// Appends records to the topic in the path, and returns the outcome of each in the order of the
/// request. With an `Idempotency-Key`, a retry stores nothing twice.
async fn append_records(
    call: &Call,
    mut records: Vec<RecordInput>,
) -> Result<Vec<Result<RecordMetadata>>> {
    // A retry has another span, so the trace context is no part of the key.
    let key = idempotency_key(call, &records)?;
    add_trace_context(call, &mut records)?;
    let topic = topic_or_create(call).await?;
    let config = call.gateway().wait_for_config(topic.id).await?;
    let dedup_window_ms = config.log.producer_id_expiration_ms;
    let mut assignment =
        PartitionAssignment::resolve(&call.agent, &topic, &records, key, dedup_window_ms).await?;
    let outcomes = append_batches(call, (&topic, &config), &records, &assignment).await?;

    // An earlier attempt with this key may have formed other batches under another size limit,
    // which makes these fail. Then its batches are repeated.
    let is_rejected = |outcome: &Result<RecordMetadata>| {
        outcome
            .as_ref()
            .is_err_and(|error| error.code.status().is_client_error())
    };
    if outcomes.iter().any(is_rejected) {
        let was_attempted = assignment.load_stored_batches(&call.agent, &topic).await?;
        if was_attempted {
            return append_batches(call, (&topic, &config), &records, &assignment).await;
        }
    }
    Ok(outcomes)
}

/// Encodes the records into batches for the partitions of `assignment`, appends those, and returns
/// the offset and timestamp or the error of each record, in the order of the request.
async fn append_batches(
    call: &Call,
    (topic, config): (&TopicImage, &TopicConfig),
    records: &[RecordInput],
    assignment: &PartitionAssignment,
) -> Result<Vec<Result<RecordMetadata>>> {
    let bytes_max = config.log.batch_bytes_max();
    let is_append_time = config.log.timestamp_type == TimestampType::LogAppendTime;
    let now = call.gateway().env().clock.latest_ms();
    let mut by_partition = Vec::new();
    let mut encoded = Vec::new();
    for (&partition, partition_records) in &assignment.partitions {
        let batches = partition_records.split_into_batches(records, bytes_max);
        let encode =
            |batch: &&[usize]| encode_batch(batch.iter().map(|index| &records[*index]), now);
        encoded.push((
            partition,
            batches.iter().map(encode).collect::<Result<_>>()?,
        ));
        by_partition.push((partition, batches));
    }

    let results = call
        .agent
        .append(topic, encoded, assignment.key.as_ref())
        .await?;
    let mut outcomes = Vec::new();
    for ((partition, batches), batch_results) in by_partition.into_iter().zip(results) {
        for (batch, batch_result) in batches.into_iter().zip(batch_results) {
            // The time of a repeated batch is that of its first record.
            let has_broker_time = is_append_time
                || batch
                    .first()
                    .is_some_and(|index| records[*index].timestamp.is_none());
            for (offset_delta, &index) in (0..).zip(batch) {
                let client_time = if is_append_time {
                    None
                } else {
                    records[index].timestamp
                };
                let outcome = batch_result
                    .as_ref()
                    .map_err(|error| error.clone().into())
                    .map(|appended| RecordMetadata {
                        partition,
                        offset: appended.offset + offset_delta,
                        timestamp: client_time
                            .or(appended.timestamp.filter(|_| has_broker_time))
                            .unwrap_or(now),
                    });
                outcomes.push((index, outcome));
            }
        }
    }

    outcomes.sort_by_key(|(index, _)| *index);
    Ok(outcomes.into_iter().map(|(_, outcome)| outcome).collect())
}
