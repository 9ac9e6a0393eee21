//! `walser dlq list|show|redrive|discard`, over the dead-letter topics of share groups (KIP-1191)
//! and of AMQP.

mod batch;
mod reader;
mod settle;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Admin, Cluster, ConfigResource, ConsumedRecord};
use dead_letters::{DeadLetter, OriginalFinder, SettleAction};
use records::Timestamp;
use serde_json::{Map, Value, json};
use wire::ErrorCode;

use self::reader::DeadLetterReader;
use super::recover::NodeClient;
use super::{connect, record_json};
use crate::cli::{DlqVerb, ListDeadLettersArgs, OutputFormat, ShowDeadLettersArgs, TopicSelector};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// The setting that makes a topic a dead-letter topic.
const DLQ_ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";

/// A table shows this many characters of a key or a value.
const PREVIEW_CHARS: usize = 40;

/// Runs a `walser dlq` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: DlqVerb) -> Result<(), Failure> {
    match verb {
        DlqVerb::List(args) => list(&args).await,
        DlqVerb::Show(args) => show(&args).await,
        DlqVerb::Redrive(args) => {
            settle::run(
                &args.settle,
                SettleAction::Redrive {
                    target_topic: args.to.as_deref(),
                },
            )
            .await
        }
        DlqVerb::Discard(args) => settle::run(&args, SettleAction::Discard).await,
    }
}

/// Prints the number and the time span of the dead letters for each dead-letter topic, group and
/// source topic.
async fn list(args: &ListDeadLettersArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let node = NodeClient::connect(&args.connection).await?;
    let topics = if args.topics.is_empty() {
        dead_letter_topics(&cluster, &node).await?
    } else {
        args.topics.clone()
    };

    let mut rows = Rows::new(&["topic", "group", "source", "letters", "oldest", "newest"]);
    for topic in topics {
        let target = TopicSelector {
            topic,
            partition: None,
        };
        let mut dead_letters =
            DeadLetterReader::open(&cluster, &node, &target, &args.letters).await?;
        let mut counts = BTreeMap::new();
        while let Some(DeadLetter {
            group,
            source,
            record,
            ..
        }) = dead_letters.next().await?
        {
            let timestamp = record.timestamp;
            let (count, oldest, newest) = counts
                .entry((group, source.topic))
                .or_insert((0_u64, timestamp, timestamp));
            *count += 1;
            *oldest = timestamp.min(*oldest);
            *newest = timestamp.max(*newest);
        }

        let topic = || json!(target.topic);
        // An empty topic gets a row, except an AMQP queue that only receives delayed messages by
        // their expiry: that is no dead-letter topic.
        let is_listed = !args.topics.is_empty() || !dead_letters.unfiltered.is_work_queue;
        if counts.is_empty() && is_listed {
            rows.push([
                topic(),
                Value::Null,
                Value::Null,
                json!(0),
                Value::Null,
                Value::Null,
            ]);
        }

        for ((group, source), (count, oldest, newest)) in counts {
            rows.push([
                topic(),
                json!(group),
                json!(*source),
                json!(count),
                time_json(oldest),
                time_json(newest),
            ]);
        }
    }

    if rows.is_empty() && args.connection.output == OutputFormat::Table {
        eprintln!("there are no dead-letter topics: no topic has {DLQ_ENABLE_KEY}=true");
        return Ok(());
    }
    Ok(rows.print(args.connection.output)?)
}

/// Returns the names of all dead-letter topics: those behind AMQP's dead-letter exchanges, and
/// those with the setting [`DLQ_ENABLE_KEY`]. Warns if the user may not see the settings of some
/// topics.
async fn dead_letter_topics(cluster: &Cluster, node: &NodeClient) -> Result<Vec<String>, Failure> {
    let admin = Admin::new(cluster);
    let mut names = amqp_dead_letter_topics(node).await;
    let mut denied_count = 0;
    let topics = admin.list_topics().await?;
    let resources = Vec::from_iter(
        topics
            .iter()
            .map(|topic| ConfigResource::topic(&*topic.name)),
    );
    let all_settings = admin
        .describe_many_configs(&resources, Some(&[DLQ_ENABLE_KEY]))
        .await?;
    for (resource, settings) in resources.into_iter().zip(all_settings) {
        let settings = match settings {
            // The topic was deleted since it was listed.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => continue,
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                denied_count += 1;
                continue;
            }
            settings => settings?,
        };
        if settings.iter().any(|setting| {
            setting.name == DLQ_ENABLE_KEY && setting.value.as_deref() == Some("true")
        }) {
            names.insert(resource.name);
        }
    }

    if denied_count > 0 {
        eprintln!(
            "warning: the list may be incomplete; topics of which this user may not see the settings: {denied_count}"
        );
    }
    Ok(names.into_iter().collect())
}

/// Prints up to `--max` dead letters of a topic, each with the key and the value of its original
/// record.
async fn show(args: &ShowDeadLettersArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let node = NodeClient::connect(&args.connection).await?;
    let mut dead_letters =
        DeadLetterReader::open(&cluster, &node, &args.target, &args.letters).await?;
    let mut originals = OriginalFinder::new(&cluster);
    let mut rows = Rows::new(&[
        "partition",
        "offset",
        "time",
        "group",
        "source",
        "deliveries",
        "key",
        "value",
        "reason",
    ]);

    for _ in 0..args.max {
        let Some(dead_letter) = dead_letters.next().await? else {
            break;
        };
        let original = originals.find(&dead_letter).await?;
        if args.connection.output == OutputFormat::Json {
            output::print(&format!(
                "{}\n",
                dead_letter_json(&dead_letter, original.as_ref())
            ))?;
            continue;
        }

        rows.push([
            json!(dead_letter.record.partition),
            json!(dead_letter.record.offset.0),
            time_json(dead_letter.record.timestamp),
            json!(dead_letter.group),
            json!(format!(
                "{}@{}",
                dead_letter.source, dead_letter.source_offset
            )),
            json!(dead_letter.delivery_count),
            original
                .as_ref()
                .map_or(Value::Null, |record| preview_bytes(record.key.as_ref())),
            original.as_ref().map_or(json!("(deleted)"), |record| {
                preview_bytes(record.value.as_ref())
            }),
            json!(dead_letter.reason),
        ]);
    }

    match args.connection.output {
        OutputFormat::Table if rows.is_empty() => eprintln!("there are no such dead letters"),
        OutputFormat::Table => output::print(&rows.to_table())?,
        OutputFormat::Json => {}
    }

    if dead_letters.next().await?.is_some() {
        eprintln!(
            "there are more than {} dead letters; raise --max to see them",
            args.max
        );
    }
    Ok(())
}

/// Converts a dead letter to JSON. `original` is the record that failed, or `None` if that is
/// deleted. A dead letter is settled once it was redriven or discarded.
fn dead_letter_json(dead_letter: &DeadLetter, original: Option<&ConsumedRecord>) -> Value {
    let record = original.map(|record| {
        let mut object = Map::new();
        record_json::insert_bytes(&mut object, "key", record.key.as_deref());
        record_json::insert_bytes(&mut object, "value", record.value.as_deref());
        let headers = record
            .headers
            .iter()
            .map(|header| (header.name.as_str(), header.value.as_deref()));
        object.insert("headers".to_owned(), record_json::headers_json(headers));
        object
    });
    json!({
        "partition": dead_letter.record.partition,
        "offset": dead_letter.record.offset.0,
        "timestamp": dead_letter.record.timestamp.0,
        "settled": dead_letter.is_settled,
        "group": dead_letter.group,
        "source_topic": *dead_letter.source.topic,
        "source_partition": dead_letter.source.partition,
        "source_offset": dead_letter.source_offset.0,
        "deliveries": dead_letter.delivery_count,
        "reason": dead_letter.reason,
        "record": record,
    })
}

fn time_json(timestamp: Timestamp) -> Value {
    json!(
        jiff::Timestamp::from_millisecond(timestamp.0)
            .ok()
            .map(|time| format!("{time:.0}"))
    )
}

/// The beginning of a key or a value, safe to print on a terminal.
pub(super) fn preview_bytes(bytes: Option<&Bytes>) -> Value {
    let Some(bytes) = bytes else {
        return Value::Null;
    };
    let text = String::from_utf8_lossy(bytes);
    let mut chars = text
        .chars()
        .map(|char| if char.is_control() { '.' } else { char });
    let beginning: String = chars.by_ref().take(PREVIEW_CHARS).collect();
    json!(if chars.next().is_some() {
        beginning + "..."
    } else {
        beginning
    })
}

/// The topics that get dead letters from AMQP's dead-letter exchanges. Empty for another broker,
/// which does not understand the request.
#[cfg(any(feature = "amqp", feature = "stomp"))]
async fn amqp_dead_letter_topics(node: &NodeClient) -> BTreeSet<String> {
    node.call_admin(amqp::admin::request::AmqpRequest::TopicsOfDeadLetters)
        .await
        .unwrap_or_default()
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
async fn amqp_dead_letter_topics(_: &NodeClient) -> BTreeSet<String> {
    BTreeSet::new()
}
