//! `walser message find|trace`. A node looks a key or an id up in the topic's index. Any other
//! search is a scan, which the time index narrows.

mod indexed;

use broker::access::TRACE_TOPIC;
use client::{ConsumedRecord, ConsumerOptions, Isolation, TopicPartition};
use gateway::finding::SearchTerm;
use messages::{
    ID_HEADER, KEY_HEADER, ORIGINAL_ID_HEADER, TAG_HEADER, derived_id, without_checksum,
};
use serde_json::{Map, Value, json};

use super::decoded::Decoder;
use super::decoded::parts::{DecodedRecord, RecordDocument};
use super::dlq::preview_bytes;
use super::ranges::{RangeReader, resolve_ranges};
use super::topics::require_topic;
use super::{connect, record_json};
use crate::cli::{
    FindMessagesArgs, MessageVerb, OutputFormat, Position, SearchRangeArgs, TopicSelector,
    TraceMessageArgs,
};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows};

const TRACE_EVENTS_MAX: usize = 10_000;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: MessageVerb) -> Result<(), Failure> {
    match verb {
        MessageVerb::Find(args) => find(&args).await,
        MessageVerb::Trace(args) => trace(&args).await,
        MessageVerb::Drops(args) => super::insight::list_drops(args).await,
    }
}

/// Searches a topic for the messages that have the given key, tag and id, and prints them.
async fn find(args: &FindMessagesArgs) -> Result<(), Failure> {
    let is_match = |record: &ConsumedRecord| {
        let has_header =
            |name, expected: &str| header_values(record, name).any(|value| value == expected);
        args.key
            .as_ref()
            .is_none_or(|key| has_key(record, key) || has_header(KEY_HEADER, key))
            && args
                .tag
                .as_ref()
                .is_none_or(|tag| has_header(TAG_HEADER, tag))
            && args.id.as_ref().is_none_or(|expected| {
                [expected, without_checksum(expected)].contains(&&*message_id(record))
            })
    };

    let mut decoder = Decoder::new(&args.span.connection, &args.decode)?;
    let mut rows = Rows::new(&["partition", "offset", "time", "id", "tag", "keys", "value"]);
    let key = || args.key.clone().map(|key| SearchTerm::Key(key.into()));
    let term = args.id.clone().map(SearchTerm::Id).or_else(key);
    for record in search_topic(&args.target, &args.span, term, args.max, is_match).await? {
        let decoded = decoder.decode(&record).await?;
        if args.span.connection.output == OutputFormat::Json {
            let line = serde_json::to_string(&message_document(&record, decoded));
            output::print(&(line.map_err(std::io::Error::from)? + "\n"))?;
            continue;
        }

        let record = decoded.apply_to(&record);
        let key = record
            .key
            .as_deref()
            .and_then(|key| str::from_utf8(key).ok());
        let keys: Vec<_> = key
            .into_iter()
            .chain(header_values(&record, KEY_HEADER))
            .collect();
        rows.push([
            json!(record.partition),
            json!(record.offset.0),
            time_json(&record),
            preview_text(&message_id(&record)),
            header_values(&record, TAG_HEADER)
                .last()
                .map_or(Value::Null, preview_text),
            preview_text(&keys.join(" ")),
            preview_bytes(record.value.as_ref()),
        ]);
    }

    if !rows.is_empty() {
        output::print(&rows.to_table())?;
    }
    Ok(())
}

/// Prints the recorded events of a message from the trace topic. Shows the message's present state
/// instead with `--now` or `--topic`, or if no events can be read and no time range is given.
async fn trace(args: &TraceMessageArgs) -> Result<(), Failure> {
    if args.now || args.topic.is_some() {
        return super::insight::trace_current_state(args).await;
    }

    let target = TopicSelector {
        topic: TRACE_TOPIC.to_owned(),
        partition: None,
    };
    let term = Some(SearchTerm::Key(args.id.clone().into()));
    let result = search_topic(&target, &args.span, term, TRACE_EVENTS_MAX, |record| {
        has_key(record, &args.id)
    })
    .await;
    let events = match result {
        Err(failure)
            if matches!(failure.kind, FailureKind::NotFound | FailureKind::Denied)
                && args.span.from.or(args.span.until).is_none() =>
        {
            return super::insight::trace_current_state(args).await;
        }
        Err(mut failure) if failure.kind == FailureKind::Denied => {
            failure
                .messages
                .push("--now needs only the permission to read the message's topic".to_owned());
            return Err(failure);
        }
        result => result?,
    };

    const COLUMNS: [&str; 8] = [
        "time",
        "event",
        "topic",
        "partition",
        "offset",
        "group",
        "attempt",
        "client",
    ];
    let mut rows = Rows::new(&COLUMNS);
    for record in events {
        let event: Value =
            serde_json::from_slice(record.value.as_deref().unwrap_or_default()).unwrap_or_default();
        rows.push(COLUMNS.map(|name| {
            if name == "time" {
                time_json(&record)
            } else {
                event[name].clone()
            }
        }));
    }
    Ok(rows.print(args.span.connection.output)?)
}

/// Returns up to `max` committed records of `target` within `search_range` that `is_match` accepts,
/// ordered by time. Fails if there are none.
///
/// With a `term`, which is a key or a message id, it tries the topic's key index before a scan. So
/// every record that `is_match` accepts must have that term.
async fn search_topic(
    target: &TopicSelector,
    search_range: &SearchRangeArgs,
    term: Option<SearchTerm>,
    max: usize,
    is_match: impl Fn(&ConsumedRecord) -> bool,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let cluster = connect(&search_range.connection).await?;
    let topic = require_topic(&cluster, &target.topic).await?;
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let selected = topic
        .partitions
        .iter()
        .filter(|partition| target.partition.is_none_or(|id| id == partition.id));
    let topic_partitions: Vec<_> = selected
        .map(|partition| TopicPartition::new(topic.name.clone(), partition.id))
        .collect();
    let positions =
        search_range.from.unwrap_or(Position::Start)..search_range.until.unwrap_or(Position::End);
    let ranges = resolve_ranges(
        &cluster,
        Isolation::ReadCommitted,
        &topic_partitions,
        positions,
    )
    .await?;
    let index_hits = match term {
        Some(term) => {
            indexed::search_index(&search_range.connection, &ranges, term, max, &is_match).await
        }
        None => None,
    };
    let needs_scan = index_hits.is_none();

    let mut hits = index_hits.unwrap_or_default();
    if needs_scan {
        let mut reader = RangeReader::new(&cluster, options);
        reader.assign(ranges).await?;
        while hits.len() <= max
            && let Some(records) = reader.next_records().await?
        {
            hits.extend(records.into_iter().filter(&is_match));
        }
    }

    if hits.is_empty() {
        return Err(Failure::not_found(
            "no message matches; delayed and uncommitted ones are not searched",
        ));
    }

    if hits.len() > max {
        eprintln!("there are more than {max} matches; the others are left out");
    }

    hits.sort_by_key(|record| record.timestamp);
    hits.truncate(max);
    Ok(hits)
}

/// The values of the record's headers with this name, as far as they are UTF-8.
fn header_values<'a>(record: &'a ConsumedRecord, name: &'a str) -> impl Iterator<Item = &'a str> {
    let headers = record
        .headers
        .iter()
        .filter(move |header| header.name == name);
    headers.filter_map(|header| str::from_utf8(header.value.as_deref()?).ok())
}

fn has_key(record: &ConsumedRecord, key: &str) -> bool {
    record.key.as_deref() == Some(key.as_bytes())
}

/// The message id of a record: the one in its headers, or else the one that is derived from its
/// partition, offset and time.
fn message_id(record: &ConsumedRecord) -> String {
    let derived = || {
        derived_id(
            &record.topic,
            record.partition,
            record.offset.0,
            record.timestamp.0,
        )
    };
    // A copied record has the id of its original in `ORIGINAL_ID_HEADER`.
    let stored = header_values(record, ID_HEADER).last().or_else(|| {
        header_values(record, ORIGINAL_ID_HEADER)
            .last()
            .map(without_checksum)
    });
    stored.map_or_else(derived, str::to_owned)
}

fn time_json(record: &ConsumedRecord) -> Value {
    json!(
        jiff::Timestamp::from_millisecond(record.timestamp.0)
            .ok()
            .map(|time| format!("{time:.3}"))
    )
}

fn preview_text(text: &str) -> Value {
    preview_bytes(Some(&text.to_owned().into()))
}

/// Builds the JSON document of a message: its position, id, key, value and headers, together with
/// their `decoded` form.
fn message_document(record: &ConsumedRecord, decoded: DecodedRecord) -> RecordDocument {
    let coordinates = [
        ("partition", record.partition.into()),
        ("offset", record.offset.0),
        ("timestamp", record.timestamp.0),
    ];
    let mut object =
        Map::from_iter(coordinates.map(|(name, value)| (name.to_owned(), json!(value))));
    object.insert("id".to_owned(), json!(message_id(record)));
    record_json::insert_bytes(&mut object, "key", record.key.as_deref());
    record_json::insert_bytes(&mut object, "value", record.value.as_deref());
    let headers = record
        .headers
        .iter()
        .map(|header| (header.name.as_str(), header.value.as_deref()));
    object.insert("headers".to_owned(), record_json::headers_json(headers));
    RecordDocument(object, decoded)
}
