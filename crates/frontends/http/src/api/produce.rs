//! Appends records, and answers when all in-sync replicas have them.
//!
//! A request is checked as a whole before anything is sent. The records of a partition keep their order, and none
//! is sent after one has failed. A batch is sent again when its leader changes, which can store it twice.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::request::Parts;
use broker::access::QuotaKind;
use broker::{CreateTopic, TopicImage, TopicRef};
use bytes::Bytes;
use forms::record::{Draft, Headers};
use futures_util::{StreamExt, stream};
use records::{BatchBuilder, Codec, Timestamp};
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::topics;
use crate::call::Call;
use crate::error::{Code, Result, check, invalid, no_such};
use crate::exchange::{Input, Json, query};
use crate::limits::RECORDS_MAX;
use crate::nodes::{incomplete, insist};
use crate::openapi::Operation;
use crate::reading::record::{Header, Time, decode};

/// Partitions that one request writes at a time.
const PARALLEL_MAX: usize = 8;

/// How long a leader waits for its followers. Longer than the retries last, so a timeout repeats nothing.
const REPLICAS_WAIT_MS: i32 = 10_000;

/// Upper limits on what the format adds to a batch, a record and a header.
const OVERHEAD: (usize, usize, usize) = (61, 36, 10);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewRecords {
    #[serde(deserialize_with = "bounded")]
    #[schemars(with = "Vec<NewRecord>")]
    records: Vec<Draft>,
}

/// It may also be a record as it was read, here or by `walser topic consume -o json`.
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

/// Stops at the limit, before the rest takes memory.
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
                    return Err(de::Error::invalid_length(records.len(), &self));
                }
            }
            Ok(records)
        }
    }
    input.deserialize_seq(Records)
}

impl Input for Draft {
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

fn size_max(draft: &Draft) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = draft.headers.iter().map(|it| OVERHEAD.2 + it.0.len() + len(it.1)).sum();
    OVERHEAD.1 + len(draft.key.as_deref()) + len(draft.value.as_deref()) + headers
}

pub(crate) async fn one(call: Call, draft: Draft) -> Result<Json<Stored>> {
    append(&call, vec![draft]).await?.pop().ok_or_else(incomplete)?.map(Json)
}

pub(crate) async fn many(
    call: Call,
    Json(new): Json<NewRecords>,
) -> Result<(StatusCode, Receipts)> {
    let outcomes = append(&call, new.records).await?;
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

async fn topic_or_create(call: &Call) -> Result<Arc<TopicImage>> {
    let name = call.name("topic");
    topics::refuse_internal(name)?;
    match call.topic() {
        Err(_) if call.broker().config().auto_create_topics_enable => {}
        found => return found,
    }
    match Box::pin(topics::add(call, CreateTopic { name: name.to_owned(), ..Default::default() }))
        .await
    {
        // Another request has created it, and this node may not have heard of that yet.
        Err(error) if error.code == Code::Conflict => {
            insist(|| {
                std::future::ready(call.topic().map_err(|it| Code::Unavailable.says(it.message)))
            })
            .await
        }
        outcome => outcome,
    }
}

/// Records of one partition, each with its place in the request.
type Batch = Vec<(usize, Draft)>;

async fn append(call: &Call, drafts: Vec<Draft>) -> Result<Vec<Result<Stored>>> {
    let (topic, broker) = (topic_or_create(call).await?, call.broker());
    let config = broker.topic(TopicRef::Id(topic.id)).map(|it| it.config());
    let bytes_max =
        config.map_or(0, |it| it.log.max_message_bytes.min(it.log.segment_bytes)) as usize;
    // Records without a key stay together, and so in order.
    let shared_key = broker.env().random.id();
    let (mut lanes, mut bytes) = (BTreeMap::<i32, (Vec<Batch>, usize)>::new(), 0);
    for (at, draft) in drafts.into_iter().enumerate() {
        let by_key = || {
            client::partition_for_key(
                draft.key.as_deref().unwrap_or(&shared_key),
                topic.partitions.len(),
            )
        };
        let (partition, size) = (draft.partition.unwrap_or_else(by_key), size_max(&draft));
        topic.partition(partition).ok_or_else(|| no_such("partition", partition))?;
        if draft.timestamp.is_some_and(|it| it < -i64::from(draft.is_copy)) {
            return Err(invalid("A timestamp cannot be negative."));
        }
        let (batches, filled) = lanes.entry(partition).or_default();
        match batches.last_mut().filter(|_| *filled + size <= bytes_max) {
            Some(batch) => batch.push((at, draft)),
            None => {
                batches.push(vec![(at, draft)]);
                *filled = OVERHEAD.0;
            }
        }
        *filled += size;
        bytes += size;
    }
    call.charge(QuotaKind::Produce, bytes).await;
    let lanes: Vec<_> = lanes
        .into_iter()
        .map(|(partition, it)| append_in_order(call, &topic, partition, it.0))
        .collect();
    let mut outcomes = stream::iter(lanes).buffer_unordered(PARALLEL_MAX).concat().await;
    outcomes.sort_by_key(|it| it.0);
    Ok(outcomes.into_iter().map(|it| it.1).collect())
}

async fn append_in_order(
    call: &Call,
    topic: &TopicImage,
    partition: i32,
    batches: Vec<Batch>,
) -> Vec<(usize, Result<Stored>)> {
    let (now, mut outcomes, mut sent) =
        (call.broker().env().clock.wall_ms(), Vec::new(), Ok((0, None)));
    for batch in batches {
        if sent.is_ok() {
            sent = Box::pin(send(call, topic, partition, &batch, now)).await;
        }
        for (delta, (at, draft)) in (0..).zip(batch) {
            let stored = sent.clone().map(|(base, time)| Stored {
                partition,
                offset: base + delta,
                timestamp: time.or(draft.timestamp).unwrap_or(now),
            });
            outcomes.push((at, stored));
        }
    }
    outcomes
}

/// Returns the first offset, and the timestamp if the leader has set it.
async fn send(
    call: &Call,
    topic: &TopicImage,
    index: i32,
    batch: &Batch,
    now: i64,
) -> Result<(i64, Option<i64>)> {
    let mut builder = BatchBuilder::new(Codec::None);
    for (_, draft) in batch {
        let headers: Vec<_> = draft.headers.iter().collect();
        builder.push(
            Timestamp(draft.timestamp.unwrap_or(now)),
            draft.key.as_deref(),
            draft.value.as_deref(),
            &headers,
        );
    }
    let partition_data =
        vec![PartitionProduceData { index, records: Some(builder.build().map_err(invalid)?) }];
    let topic_data = vec![TopicProduceData {
        name: (&*topic.name).into(),
        topic_id: topic.id.0,
        partition_data,
    }];
    let request = &ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: REPLICAS_WAIT_MS,
        topic_data,
    };
    let attempt = || async move {
        let response = call.app.nodes.ask(call.app.nodes.leader(topic.id, index)?, request).await?;
        let answer = response
            .responses
            .first()
            .and_then(|it| it.partition_responses.first())
            .ok_or_else(incomplete)?;
        check(answer.error_code, answer.error_message.as_deref())?;
        Ok((answer.base_offset, Some(answer.log_append_time_ms).filter(|it| *it >= 0)))
    };
    insist(attempt).await
}
