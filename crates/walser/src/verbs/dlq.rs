//! `walser dlq list|show|redrive|discard`, over the dead-letter topics of share groups (KIP-1191) and of AMQP.

mod letters;
mod settle;
mod turns;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use bytes::Bytes;
use client::{Admin, Cluster, ConfigResource, ConsumedRecord};
use dead_letters::{Action, DeadLetter, Originals};
use records::Timestamp;
use serde_json::{Map, Value, json};
use wire::ErrorCode;

use self::letters::Letters;
use super::recover::Node;
use super::{connect, record_json};
use crate::cli::{DlqVerb, ListLettersArgs, OutputFormat, ShowLettersArgs, TopicSelector};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// The setting that makes a topic a dead-letter topic.
const ENABLED: &str = "errors.deadletterqueue.group.enable";

/// A table shows this many characters of a key or a value.
const PREVIEW_CHARS: usize = 40;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: DlqVerb) -> Result<(), Failure> {
    match verb {
        DlqVerb::List(args) => list(&args).await,
        DlqVerb::Show(args) => show(&args).await,
        DlqVerb::Redrive(args) => {
            settle::run(&args.settle, Action::Redrive { to: args.to.as_deref() }).await
        }
        DlqVerb::Discard(args) => settle::run(&args, Action::Discard).await,
    }
}

/// Prints the number and the time span of the dead letters for each dead-letter topic, group and source topic.
async fn list(args: &ListLettersArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let node = Node::reach(&args.remote).await?;
    let topics = if args.topics.is_empty() {
        dead_letter_topics(&cluster, &node).await?
    } else {
        args.topics.clone()
    };

    let mut rows = Rows::new(&["topic", "group", "source", "letters", "oldest", "newest"]);
    for topic in topics {
        let target = TopicSelector { topic, partition: None };
        let mut letters = Letters::open(&cluster, &node, &target, &args.letters).await?;
        let mut counts = BTreeMap::new();
        while let Some(DeadLetter { group, source, record, .. }) = letters.next().await? {
            let at = record.timestamp;
            let (count, oldest, newest) =
                counts.entry((group, source.topic)).or_insert((0_u64, at, at));
            *count += 1;
            *oldest = at.min(*oldest);
            *newest = at.max(*newest);
        }

        let topic = || json!(target.topic);
        // A queue that only delays messages is no dead-letter topic.
        let is_listed = !args.topics.is_empty() || !letters.all.settles_expired;
        if counts.is_empty() && is_listed {
            rows.push([topic(), Value::Null, Value::Null, json!(0), Value::Null, Value::Null]);
        }

        for ((group, source), (count, oldest, newest)) in counts {
            rows.push([
                topic(),
                json!(group),
                json!(*source),
                json!(count),
                time(oldest),
                time(newest),
            ]);
        }
    }

    if rows.is_empty() && args.remote.output == OutputFormat::Table {
        eprintln!("there are no dead-letter topics: no topic has {ENABLED}=true");
        return Ok(());
    }
    Ok(rows.print(args.remote.output)?)
}

/// The names of all dead-letter topics: those behind AMQP's dead-letter exchanges, and those with [`ENABLED`].
async fn dead_letter_topics(cluster: &Cluster, node: &Node) -> Result<Vec<String>, Failure> {
    let admin = Admin::new(cluster);
    let mut names = of_exchanges(node).await;
    let mut denied = 0;
    for topic in admin.list_topics().await? {
        let resource = ConfigResource::topic(&*topic.name);
        let settings = match admin.describe_configs(&resource, Some(&[ENABLED]), false).await {
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                denied += 1;
                continue;
            }
            settings => settings?,
        };
        if settings.iter().any(|it| it.name == ENABLED && it.value.as_deref() == Some("true")) {
            names.insert(resource.name);
        }
    }

    if denied > 0 {
        eprintln!(
            "warning: the list may be incomplete; topics of which this user may not see the settings: {denied}"
        );
    }
    Ok(names.into_iter().collect())
}

/// Prints up to `--max` dead letters of a topic, each with the key and the value of its original record.
async fn show(args: &ShowLettersArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let node = Node::reach(&args.remote).await?;
    let mut letters = Letters::open(&cluster, &node, &args.target, &args.letters).await?;
    let mut originals = Originals::new(&cluster);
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
        let Some(letter) = letters.next().await? else { break };
        let original = originals.of(&letter).await?;
        if args.remote.output == OutputFormat::Json {
            output::print(&format!("{}\n", document(&letter, original.as_ref())))?;
            continue;
        }

        rows.push([
            json!(letter.record.partition),
            json!(letter.record.offset.0),
            time(letter.record.timestamp),
            json!(letter.group),
            json!(format!("{}@{}", letter.source, letter.source_offset)),
            json!(letter.deliveries),
            original.as_ref().map_or(Value::Null, |it| preview(it.key.as_ref())),
            original.as_ref().map_or(json!("(deleted)"), |it| preview(it.value.as_ref())),
            json!(letter.reason),
        ]);
    }

    match args.remote.output {
        OutputFormat::Table if rows.is_empty() => eprintln!("there are no such dead letters"),
        OutputFormat::Table => output::print(&rows.table())?,
        OutputFormat::Json => {}
    }

    if letters.next().await?.is_some() {
        eprintln!("there are more than {} dead letters; raise --max to see them", args.max);
    }
    Ok(())
}

/// A dead letter as JSON. `original` is the record that failed, or `None` if that is deleted.
fn document(letter: &DeadLetter, original: Option<&ConsumedRecord>) -> Value {
    let record = original.map(|record| {
        let mut object = Map::new();
        record_json::put_bytes(&mut object, "key", record.key.as_deref());
        record_json::put_bytes(&mut object, "value", record.value.as_deref());
        let headers = record.headers.iter().map(|it| (it.name.as_str(), it.value.as_deref()));
        object.insert("headers".to_owned(), record_json::headers(headers));
        object
    });
    json!({
        "partition": letter.record.partition,
        "offset": letter.record.offset.0,
        "timestamp": letter.record.timestamp.0,
        "settled": letter.is_settled,
        "group": letter.group,
        "source_topic": *letter.source.topic,
        "source_partition": letter.source.partition,
        "source_offset": letter.source_offset.0,
        "deliveries": letter.deliveries,
        "reason": letter.reason,
        "record": record,
    })
}

fn time(at: Timestamp) -> Value {
    json!(jiff::Timestamp::from_millisecond(at.0).ok().map(|time| format!("{time:.0}")))
}

/// The beginning of a key or a value, safe to print on a terminal.
pub(super) fn preview(bytes: Option<&Bytes>) -> Value {
    let Some(bytes) = bytes else { return Value::Null };
    let text = String::from_utf8_lossy(bytes);
    let mut chars = text.chars().map(|char| if char.is_control() { '.' } else { char });
    let shown: String = chars.by_ref().take(PREVIEW_CHARS).collect();
    json!(if chars.next().is_some() { shown + "..." } else { shown })
}

/// The topics that get dead letters from AMQP's dead-letter exchanges. Empty for another broker, which does not
/// understand the request.
#[cfg(any(feature = "amqp", feature = "stomp"))]
async fn of_exchanges(node: &Node) -> BTreeSet<String> {
    node.administer(amqp::admin::request::AmqpRequest::TopicsOfDeadLetters)
        .await
        .unwrap_or_default()
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
async fn of_exchanges(_: &Node) -> BTreeSet<String> {
    BTreeSet::new()
}
