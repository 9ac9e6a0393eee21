//! `walser message find|trace`. A node looks a key or an id up in the topic's index. Any other search is a scan, which the
//! time index narrows.

mod indexed;

use broker::access::TRACE_TOPIC;
use client::{ConsumedRecord, ConsumerOptions, Isolation, TopicPartition};
use gateway::finding::Term;
use messages::{FIRST_ID, ID_HEADER, KEY_HEADER, TAG_HEADER, derived_id, without_checksum};
use serde_json::{Map, Value, json};

use super::decoded::Decoder;
use super::decoded::parts::{Decoded, Document};
use super::dlq::preview;
use super::ranges::{RangeReader, between};
use super::topics::existing;
use super::{connect, record_json};
use crate::cli::{
    FindMessagesArgs, MessageVerb, OutputFormat, Position, SpanArgs, TopicSelector,
    TraceMessageArgs,
};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows};

const EVENTS_MAX: usize = 10_000;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: MessageVerb) -> Result<(), Failure> {
    match verb {
        MessageVerb::Find(args) => find(&args).await,
        MessageVerb::Trace(args) => trace(&args).await,
        MessageVerb::Drops(args) => super::insight::drops(args).await,
    }
}

/// Searches a topic for the messages that have the given key, tag and id, and prints them.
async fn find(args: &FindMessagesArgs) -> Result<(), Failure> {
    let matches = |record: &ConsumedRecord| {
        let has = |name, wanted: &str| texts(record, name).any(|it| it == wanted);
        args.key.as_ref().is_none_or(|key| has_key(record, key) || has(KEY_HEADER, key))
            && args.tag.as_ref().is_none_or(|tag| has(TAG_HEADER, tag))
            && args
                .id
                .as_ref()
                .is_none_or(|wanted| [wanted, without_checksum(wanted)].contains(&&*id(record)))
    };

    let mut decoder = Decoder::new(&args.span.remote, &args.decode)?;
    let mut rows = Rows::new(&["partition", "offset", "time", "id", "tag", "keys", "value"]);
    let key = || args.key.clone().map(|key| Term::Key(key.into()));
    let term = args.id.clone().map(Term::Id).or_else(key);
    for record in search(&args.target, &args.span, term, args.max, matches).await? {
        let decoded = decoder.decode(&record).await?;
        if args.span.remote.output == OutputFormat::Json {
            let line = serde_json::to_string(&document(&record, decoded));
            output::print(&(line.map_err(std::io::Error::from)? + "\n"))?;
            continue;
        }

        let record = decoded.readable(&record);
        let key = record.key.as_deref().and_then(|key| str::from_utf8(key).ok());
        let keys: Vec<_> = key.into_iter().chain(texts(&record, KEY_HEADER)).collect();
        rows.push([
            json!(record.partition),
            json!(record.offset.0),
            time(&record),
            shown(&id(&record)),
            texts(&record, TAG_HEADER).last().map_or(Value::Null, shown),
            shown(&keys.join(" ")),
            preview(record.value.as_ref()),
        ]);
    }

    if !rows.is_empty() {
        output::print(&rows.table())?;
    }
    Ok(())
}

/// Prints the recorded events of a message from the trace topic. Shows the message's present state instead with `--now` or `--topic`, or
/// if no events can be read and no time span is given.
async fn trace(args: &TraceMessageArgs) -> Result<(), Failure> {
    if args.now || args.topic.is_some() {
        return super::insight::trace(args).await;
    }

    let target = TopicSelector { topic: TRACE_TOPIC.to_owned(), partition: None };
    let term = Some(Term::Key(args.id.clone().into()));
    let found =
        search(&target, &args.span, term, EVENTS_MAX, |record| has_key(record, &args.id)).await;
    let events = match found {
        Err(failure)
            if matches!(failure.meaning, ExitMeaning::NotFound | ExitMeaning::Denied)
                && args.span.from.or(args.span.until).is_none() =>
        {
            return super::insight::trace(args).await;
        }
        Err(mut failure) if failure.meaning == ExitMeaning::Denied => {
            failure
                .lines
                .push("--now needs only the permission to read the message's topic".to_owned());
            return Err(failure);
        }
        found => found?,
    };

    const COLUMNS: [&str; 8] =
        ["time", "event", "topic", "partition", "offset", "group", "attempt", "client"];
    let mut rows = Rows::new(&COLUMNS);
    for record in events {
        let event: Value =
            serde_json::from_slice(record.value.as_deref().unwrap_or_default()).unwrap_or_default();
        rows.push(
            COLUMNS.map(|name| if name == "time" { time(&record) } else { event[name].clone() }),
        );
    }
    Ok(rows.print(args.span.remote.output)?)
}

/// Returns up to `max` records of `target` within `span` that `matches` accepts, ordered by time. Fails if there are none.
///
/// With a `term`, it tries the topic's index before a scan. So every record that `matches` accepts must have that term.
async fn search(
    target: &TopicSelector,
    span: &SpanArgs,
    term: Option<Term>,
    max: usize,
    matches: impl Fn(&ConsumedRecord) -> bool,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let cluster = connect(&span.remote).await?;
    let topic = existing(&cluster, &target.topic).await?;
    let options =
        ConsumerOptions { isolation: Isolation::ReadCommitted, ..ConsumerOptions::default() };
    let chosen = topic.partitions.iter().filter(|it| target.partition.is_none_or(|id| id == it.id));
    let topic_partitions: Vec<_> =
        chosen.map(|it| TopicPartition::new(topic.name.clone(), it.id)).collect();
    let whole = span.from.unwrap_or(Position::Start)..span.until.unwrap_or(Position::End);
    let ranges = between(&cluster, Isolation::ReadCommitted, &topic_partitions, whole).await?;
    let looked_up = match term {
        Some(term) => indexed::search(&span.remote, &ranges, term, max, &matches).await,
        None => None,
    };
    let is_scanned = looked_up.is_none();

    let mut found = looked_up.unwrap_or_default();
    if is_scanned {
        let mut reader = RangeReader::new(&cluster, options);
        reader.assign(ranges).await?;
        while found.len() <= max
            && let Some(records) = reader.next().await?
        {
            found.extend(records.into_iter().filter(&matches));
        }
    }

    if found.is_empty() {
        return Err(Failure::not_found(
            "no message matches; delayed and uncommitted ones are not searched",
        ));
    }

    if found.len() > max {
        eprintln!("there are more than {max} matches; the others are left out");
    }

    found.sort_by_key(|record| record.timestamp);
    found.truncate(max);
    Ok(found)
}

/// The values of the record's headers with this name, as far as they are UTF-8.
fn texts<'a>(record: &'a ConsumedRecord, name: &'a str) -> impl Iterator<Item = &'a str> {
    let named = record.headers.iter().filter(move |header| header.name == name);
    named.filter_map(|header| str::from_utf8(header.value.as_deref()?).ok())
}

fn has_key(record: &ConsumedRecord, key: &str) -> bool {
    record.key.as_deref() == Some(key.as_bytes())
}

/// The message id of a record: the one in its headers, or else the one that is derived from its partition, offset and time.
fn id(record: &ConsumedRecord) -> String {
    let derived =
        || derived_id(&record.topic, record.partition, record.offset.0, record.timestamp.0);
    let stored = texts(record, ID_HEADER)
        .last()
        .or_else(|| texts(record, FIRST_ID).last().map(without_checksum));
    stored.map_or_else(derived, str::to_owned)
}

fn time(record: &ConsumedRecord) -> Value {
    json!(
        jiff::Timestamp::from_millisecond(record.timestamp.0).ok().map(|time| format!("{time:.3}"))
    )
}

fn shown(text: &str) -> Value {
    preview(Some(&text.to_owned().into()))
}

/// Builds the JSON document of a message: its position, id, key, value and headers, together with their `decoded` form.
fn document(record: &ConsumedRecord, decoded: Decoded) -> Document {
    let coordinates = [
        ("partition", record.partition.into()),
        ("offset", record.offset.0),
        ("timestamp", record.timestamp.0),
    ];
    let mut object =
        Map::from_iter(coordinates.map(|(name, number)| (name.to_owned(), json!(number))));
    object.insert("id".to_owned(), json!(id(record)));
    record_json::put_bytes(&mut object, "key", record.key.as_deref());
    record_json::put_bytes(&mut object, "value", record.value.as_deref());
    let headers = record.headers.iter().map(|it| (it.name.as_str(), it.value.as_deref()));
    object.insert("headers".to_owned(), record_json::headers(headers));
    Document(object, decoded)
}
