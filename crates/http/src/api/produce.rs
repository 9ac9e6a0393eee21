//! Appends records, and answers when all in-sync replicas have them.
//!
//! A request is checked as a whole before anything is sent. The records of a partition keep their order, and none
//! is sent after one has failed. A change of leader stores nothing twice. With an `Idempotency-Key`, neither does
//! a repetition of the request.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use broker::config::TopicConfig;
use broker::{CreateTopic, TopicImage};
use bytes::Bytes;
use forms::record::{Draft, Headers};
use gateway::IdempotencyKey;
use records::{BatchBuilder, Codec, Timestamp, TimestampType};
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::batches::Layout;
use super::encoding::SchemaChoice;
use super::topics;
use crate::call::Call;
use crate::error::{Result, internal, invalid};
use crate::exchange::{Input, Json, query};
use crate::limits::RECORDS_MAX;
use crate::operation::Operation;
use crate::reading::record::{Header, Time, decode};

/// The longest `Idempotency-Key`.
const KEY_BYTES_MAX: usize = 255;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewRecords {
    #[serde(deserialize_with = "bounded")]
    #[schemars(with = "Vec<NewRecord>")]
    records: Vec<Draft>,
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
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    partition: Option<i32>,
    timestamp: Option<i64>,
    /// NAME:VALUE. May be repeated.
    #[schemars(default)]
    header: Vec<String>,
}

#[derive(Clone, Serialize, JsonSchema)]
pub(crate) struct Stored {
    partition: i32,
    offset: i64,
    timestamp: i64,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum Receipt {
    Stored(Stored),
    Failed { error: String },
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Receipts {
    /// In the order of the request.
    records: Vec<Receipt>,
}

/// Deserializes a list of records. Fails as soon as it exceeds `RECORDS_MAX`, before the rest takes memory.
fn bounded<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Vec<Draft>, D::Error> {
    struct Records;
    impl<'de> Visitor<'de> for Records {
        type Value = Vec<Draft>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of at most {RECORDS_MAX} records")
        }

        fn visit_seq<A: SeqAccess<'de>>(
            self,
            mut list: A,
        ) -> std::result::Result<Self::Value, A::Error> {
            let mut records = Vec::new();
            while let Some(record) = list.next_element()? {
                records.push(record);
                if records.len() > RECORDS_MAX {
                    broker::refusals::note(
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

impl Input for Draft {
    /// Builds one record whose value is the request's body. The URL's parameters give its key, partition, timestamp and headers.
    fn read(head: &Parts, body: Bytes) -> Result<Draft> {
        let mut fields = Fields::default();
        for (name, value) in query::<Vec<(String, String)>>(head)? {
            let no_number = |_| invalid(format!("The {name} must be a whole number."));
            match name.as_str() {
                "key" => fields.key = Some(value),
                "key_base64" => fields.key_base64 = Some(value),
                "partition" => fields.partition = Some(value.parse().map_err(no_number)?),
                "timestamp" => fields.timestamp = Some(value.parse().map_err(no_number)?),
                "header" => fields.header.push(value),
                _ => {
                    return Err(invalid(format!(
                        "'{name}' is not one of key, key_base64, partition, timestamp and header."
                    )));
                }
            }
        }

        let mut headers = Headers::default();
        for header in &fields.header {
            let (name, value) = header
                .split_once(':')
                .ok_or_else(|| invalid("A header has the form NAME:VALUE."))?;
            headers.push(name, Some(value.as_bytes())).map_err(invalid)?;
        }

        Ok(Draft {
            headers,
            key: decode("key", fields.key, fields.key_base64)?,
            value: Some(body.into()),
            partition: fields.partition,
            timestamp: fields.timestamp,
            ..Draft::default()
        })
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_query(Fields::json_schema);
        operation.takes_bytes();
    }
}

pub(crate) async fn one(call: Call, draft: Draft) -> Result<Json<Stored>> {
    append(&call, vec![draft])
        .await?
        .pop()
        .ok_or_else(|| internal("the record has no outcome"))?
        .map(Json)
}

/// Appends the records of a JSON body. Answers 207 if only some were stored, and with the first error if none was.
pub(crate) async fn many(
    call: Call,
    Json(new): Json<NewRecords>,
) -> Result<(StatusCode, Receipts)> {
    let drafts = match ([new.key_schema, new.value_schema], call.app.registry) {
        ([None, None], _) => new.records,
        (choices, Some(registry)) => registry.encode(&call, new.records, choices).await?,
        (_, None) => return Err(invalid("This node is built without the feature 'registry'.")),
    };

    let outcomes = append(&call, drafts).await?;
    let status = match outcomes.iter().find_map(|it| it.as_ref().err()) {
        None => StatusCode::OK,
        Some(first) if outcomes.iter().all(Result::is_err) => return Err(first.clone()),
        Some(_) => StatusCode::MULTI_STATUS,
    };
    let receipt = |outcome: Result<_>| {
        outcome.map_or_else(|it| Receipt::Failed { error: it.message }, Receipt::Stored)
    };
    Ok((status, Receipts { records: outcomes.into_iter().map(receipt).collect() }))
}

/// The topic in the path. Creates it if it is missing and `auto.create.topics.enable` is set.
async fn topic_or_create(call: &Call) -> Result<Arc<TopicImage>> {
    let name = call.name("topic");
    topics::refuse_internal(name)?;
    match call.topic() {
        Err(_) if call.gateway().config().auto_create_topics_enable => {}
        found => return found,
    }
    let new = CreateTopic { name: name.to_owned(), ..Default::default() };
    Ok(call.agent.create_missing_topic(new).await?)
}

/// The value of the header `Idempotency-Key`, without quotes. Fails if it is empty, too long or repeated.
pub fn given_key(call: &Call) -> Result<Option<&[u8]>> {
    let mut keys = call.head.headers.get_all("idempotency-key").iter();
    let Some(key) = keys.next().map(|it| it.as_bytes().trim_ascii()) else { return Ok(None) };
    // The standard puts quotes around it, and most clients do not.
    let key = key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(key);
    if !(1..=KEY_BYTES_MAX).contains(&key.len()) || keys.next().is_some() {
        return Err(invalid(format!("Give one Idempotency-Key of 1 to {KEY_BYTES_MAX} bytes.")));
    }
    Ok(Some(key))
}

/// The request's idempotency key, if it has one, with a checksum of its records and their partitions.
fn idempotency_key(call: &Call, drafts: &[Draft]) -> Result<Option<IdempotencyKey>> {
    let Some(key) = given_key(call)? else { return Ok(None) };
    let partitions = drafts.iter().flat_map(|it| it.partition.unwrap_or(-1).to_be_bytes());
    let checksum = records::crc::crc32c(&batch_of(drafts.iter(), 0)?).to_be_bytes();
    let content = records::crc::crc32c(&partitions.chain(checksum).collect::<Vec<_>>());
    Ok(Some(call.agent.idempotency_key(key, content)))
}

/// Encodes records as one uncompressed batch, or as no bytes if there are none. Records without a timestamp get `now`.
fn batch_of<'a>(drafts: impl Iterator<Item = &'a Draft>, now: i64) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Codec::None);
    for draft in drafts {
        let time = Timestamp(draft.timestamp.unwrap_or(now));
        let headers = Vec::from_iter(draft.headers.iter());
        builder.push(time, draft.key.as_deref(), draft.value.as_deref(), &headers);
    }
    if builder.is_empty() { Ok(Bytes::new()) } else { builder.build().map_err(invalid) }
}

/// Gives the request's W3C trace context to the records that have none of their own.
fn add_trace_context(call: &Call, drafts: &mut [Draft]) -> Result<()> {
    let request = &call.head.headers;
    let Some(parent) = request.get(messages::TRACE_PARENT) else { return Ok(()) };
    let state =
        Vec::from_iter(request.get_all(messages::TRACE_STATE).iter().map(|it| it.as_bytes()))
            .join(&b',');

    for Draft { headers, .. } in drafts {
        if headers.iter().all(|(name, _)| name != messages::TRACE_PARENT) {
            headers.push(messages::TRACE_PARENT, Some(parent.as_bytes())).map_err(invalid)?;
            if !state.is_empty() {
                headers.push(messages::TRACE_STATE, Some(&state)).map_err(invalid)?;
            }
        }
    }
    Ok(())
}

/// Appends records to the topic in the path, and returns the outcome of each in the order of the request.
async fn append(call: &Call, mut drafts: Vec<Draft>) -> Result<Vec<Result<Stored>>> {
    // A retry has another span, so the trace context is no part of the key.
    let key = idempotency_key(call, &drafts)?;
    add_trace_context(call, &mut drafts)?;
    let topic = topic_or_create(call).await?;
    let config = call.gateway().wait_for_config(topic.id).await?;
    let remembered_ms = config.log.producer_id_expiration_ms;
    let mut layout = Layout::find(&call.agent, &topic, &drafts, key, remembered_ms).await?;
    let outcomes = store(call, (&topic, &config), &drafts, &layout).await?;

    // An earlier attempt may have had other batches, because the size limit was another.
    let is_refused = |outcome: &Result<Stored>| {
        outcome.as_ref().is_err_and(|error| error.code.status().is_client_error())
    };
    if outcomes.iter().any(is_refused) && layout.recall(&call.agent, &topic).await? {
        return store(call, (&topic, &config), &drafts, &layout).await;
    }
    Ok(outcomes)
}

/// Appends the batches of a layout, and returns the outcome of each record in the order of the request.
async fn store(
    call: &Call,
    (topic, config): (&TopicImage, &TopicConfig),
    drafts: &[Draft],
    layout: &Layout,
) -> Result<Vec<Result<Stored>>> {
    let bytes_max = config.log.max_message_bytes.min(config.log.segment_bytes) as usize;
    let is_append_time = config.log.timestamp_type == TimestampType::LogAppendTime;
    let now = call.gateway().env().clock.latest_ms();
    let mut by_partition = Vec::new();
    let mut encoded = Vec::new();
    for (&partition, records) in &layout.partitions {
        let batches = records.batches(drafts, bytes_max);
        let encode = |batch: &&[usize]| batch_of(batch.iter().map(|index| &drafts[*index]), now);
        encoded.push((partition, batches.iter().map(encode).collect::<Result<_>>()?));
        by_partition.push((partition, batches));
    }

    let done = call.agent.append(topic, encoded, layout.key.as_ref()).await?;
    let mut outcomes = Vec::new();
    for ((partition, batches), done) in by_partition.into_iter().zip(done) {
        for (batch, done) in batches.into_iter().zip(done) {
            // The time of a repeated batch is that of its first record.
            let has_one_time = is_append_time
                || batch.first().is_some_and(|index| drafts[*index].timestamp.is_none());
            for (delta, &index) in (0..).zip(batch) {
                let given_time = if is_append_time { None } else { drafts[index].timestamp };
                let stored = done.as_ref().map_err(|it| it.clone().into()).map(|done| Stored {
                    partition,
                    offset: done.offset + delta,
                    timestamp: given_time
                        .or(done.timestamp.filter(|_| has_one_time))
                        .unwrap_or(now),
                });
                outcomes.push((index, stored));
            }
        }
    }

    outcomes.sort_by_key(|it| it.0);
    Ok(outcomes.into_iter().map(|it| it.1).collect())
}
