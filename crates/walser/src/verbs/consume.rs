//! `walser topic consume`: prints records as text, in a format, or as lines of JSON.
//!
//! In a group, only records that were printed or that `--grep` rejected are committed. A record that
//! `--max` left unprinted is the group's next one.

mod last;
pub(super) mod select;

use std::collections::BTreeMap;
use std::io::{BufWriter, IsTerminal, StdoutLock, Write};
use std::sync::Arc;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, ConsumedRecord, Consumer, ConsumerOptions, GroupConsumer,
    GroupOptions, Isolation, OffsetReset, OffsetSpec, Topic, TopicPartition,
};
use env::Env;
use records::{Offset, Timestamp};
use serde_json::{Map, json};

use super::decoded::Decoder;
use super::decoded::parts::{Decoded, Document};
use super::ranges::{self, RangeReader};
use super::topics::offsets;
use super::{StopSignals, connect, credentials, record_json};
use crate::cli::{self, ConsumeArgs, OutputFormat, Position};
use crate::failure::Failure;

/// How long a reader of committed records waits at the end for open transactions.
const TRANSACTION_WAIT: Duration = Duration::from_secs(5);

/// How long one fetch may wait for records.
const WAIT: Duration = Duration::from_millis(500);

/// Prints the records of the selected topics: as a member of `--group`, from the `--last` records on, or from a start position.
#[env::boxed(?Send)]
pub(crate) async fn run(args: &ConsumeArgs) -> Result<(), Failure> {
    let reset = match (args.from, &args.group) {
        (Some(Position::End), _) => OffsetReset::Latest,
        (None | Some(Position::Start), _) | (Some(_), None) => OffsetReset::Earliest,
        (Some(_), Some(group)) => {
            return Err(Failure::usage(format!(
                "a group can only start at start or end; to start elsewhere: \
                 walser group seek {group} {} --to PLACE",
                args.topics.join(" ")
            )));
        }
    };

    let isolation = isolation(args)?;
    let decoder = Decoder::new(&args.remote, &args.decode)?;
    let cluster = connect(&args.remote).await?;
    let consumer = ConsumerOptions { reset, isolation, ..ConsumerOptions::default() };
    let topics = select::topics(&cluster, args).await?;

    // The shape of the output depends on the command line, and not on what a pattern happens to match.
    let names_topics = !matches!(topics.as_slice(), [only] if args.topics == [&*only.name]);
    let mut printer = Printer::new(args, decoder, names_topics);
    let mut reader = match (&args.group, args.last) {
        (Some(group), _) => {
            let options =
                GroupOptions { auto_commit: false, consumer, ..GroupOptions::new(group.as_str()) };
            let names: Vec<_> = topics.iter().map(|topic| &*topic.name).collect();
            Reader::Member(Box::new(GroupConsumer::new(&cluster, &names, options)))
        }
        (None, Some(count)) => {
            let topic_partitions = select::partitions(&topics, args.partition)?;
            let whole = Position::Start..Position::End;
            let extents =
                ranges::between(&cluster, consumer.isolation, &topic_partitions, whole).await?;
            let reader = RangeReader::new(&cluster, consumer.clone());
            let grep = args.grep.as_ref();
            let newest = last::newest(reader, &extents, count, grep, &mut printer.decoder).await?;
            printer.print(&newest).await?;
            if args.follow == 0 {
                return Ok(());
            }

            let mut consumer = Consumer::new(&cluster, consumer);
            let ends = extents
                .into_iter()
                .map(|(topic_partition, it)| (topic_partition, OffsetSpec::Exact(it.end)));
            consumer.assign(ends).await?;
            Reader::Alone(consumer)
        }
        (None, None) => Reader::Alone(assigned_consumer(args, &cluster, &topics, consumer).await?),
    };

    let printing = print_all(printer, &mut reader).await;
    // Leave even after a failure, so that other members get the partitions at once.
    let leaving = match reader {
        Reader::Alone(_) => Ok(()),
        Reader::Member(member) => member.close().await,
    };
    printing?;
    Ok(leaving?)
}

/// The isolation level from `--isolation-level`, or else from `--command-config`. The default is `read_uncommitted`.
fn isolation(args: &ConsumeArgs) -> Result<Isolation, Failure> {
    match (
        args.isolation_level,
        credentials::file(&args.remote.credentials)?.get("isolation.level"),
    ) {
        (Some(level), _) => Ok(level),
        (None, Some(name)) => cli::isolation(name).map_err(|reason| {
            Failure::usage(format!("isolation.level={name} is unknown; {reason}"))
        }),
        (None, None) => Ok(Isolation::ReadUncommitted),
    }
}

/// Prints and commits records until `--max`, a signal, or the end of the partitions unless it follows them. At the end, it waits up to
/// [`TRANSACTION_WAIT`] for open transactions.
async fn print_all(mut printer: Printer<'_>, reader: &mut Reader) -> Result<(), Failure> {
    let follow = printer.args.follow > 0 || printer.args.from == Some(Position::End);
    let mut signals = StopSignals::listen()?;
    let mut transaction_deadline = None;
    while printer.left > 0 {
        let records = tokio::select! {
            records = reader.poll() => records?,
            () = signals.asked() => break,
        };
        let printed = printer.print(&records).await?;
        reader.commit(printed).await?;

        if !follow && let Some(topic_partitions) = reader.held_up() {
            if !topic_partitions.is_empty()
                && !transaction_deadline
                    .get_or_insert_with(|| env::clock::Deadline::after(TRANSACTION_WAIT))
                    .has_passed()
            {
                continue;
            }
            for (topic_partition, offset) in topic_partitions {
                eprintln!(
                    "warning: {topic_partition} has more records behind an open transaction at offset {offset}"
                );
            }
            break;
        }
    }
    Ok(())
}

/// Reads partitions directly, or as a member of a group.
enum Reader {
    Alone(Consumer),
    Member(Box<GroupConsumer>),
}

impl Reader {
    async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        match self {
            Reader::Alone(consumer) => consumer.poll(WAIT).await,
            Reader::Member(member) => member.poll(WAIT).await,
        }
    }

    /// Commits the group's offsets. `printed` has the next offset to print for those partitions where that may be before the consumer's
    /// position. Does nothing without a group.
    async fn commit(
        &mut self,
        printed: BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), ClientError> {
        let Reader::Member(member) = self else { return Ok(()) };
        for (topic_partition, next) in printed {
            member.seek(&topic_partition, next);
        }
        member.commit().await
    }

    /// Once all partitions are read as far as possible, returns those that an open transaction blocks, each with its offset. `None`
    /// while there is more to read.
    fn held_up(&self) -> Option<Vec<(&TopicPartition, Offset)>> {
        match self {
            Reader::Alone(consumer) => consumer.held_up(),
            Reader::Member(member) => member.held_up(),
        }
    }
}

/// Creates a consumer without a group, for the selected partitions of `topics`, starting at `--from`.
async fn assigned_consumer(
    args: &ConsumeArgs,
    cluster: &Cluster,
    topics: &[Arc<Topic>],
    options: ConsumerOptions,
) -> Result<Consumer, Failure> {
    let topic_partitions = select::partitions(topics, args.partition)?;
    let from = match args.from.unwrap_or(Position::Start) {
        Position::Start => OffsetSpec::Earliest,
        Position::End => OffsetSpec::Latest,
        Position::Offset(offset) => {
            return at_offset(cluster, options, &topic_partitions, offset).await;
        }
        time => {
            let now = Env::system().clock.wall_ms();
            OffsetSpec::At(Timestamp(time.timestamp_ms(now).unwrap_or_default()))
        }
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer
        .assign(topic_partitions.into_iter().map(|topic_partition| (topic_partition, from)))
        .await?;
    Ok(consumer)
}

/// Offsets this large are rare, and times in seconds since 1970 exceed it.
const LOOKS_LIKE_TIME: i64 = 1_000_000_000;

/// Starts each partition at `offset`, or at the nearest offset that it has.
async fn at_offset(
    cluster: &Cluster,
    options: ConsumerOptions,
    topic_partitions: &[TopicPartition],
    offset: i64,
) -> Result<Consumer, Failure> {
    let admin = Admin::new(cluster);
    let starts = offsets(&admin, topic_partitions, OffsetSpec::Earliest).await?;
    let ends = offsets(&admin, topic_partitions, OffsetSpec::Latest).await?;
    if offset >= LOOKS_LIKE_TIME && ends.iter().flatten().all(|end| *end < offset) {
        eprintln!("offset {offset} is past the last record; for a time, use --from @{offset}");
    }

    let inside = topic_partitions.iter().zip(starts.into_iter().zip(ends)).map(
        |(topic_partition, (start, end))| {
            let inside = offset.min(end.unwrap_or(i64::MAX)).max(start.unwrap_or(0));
            (topic_partition.clone(), OffsetSpec::Exact(Offset(inside)))
        },
    );
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign(inside).await?;
    Ok(consumer)
}

struct Printer<'a> {
    args: &'a ConsumeArgs,
    decoder: Decoder,
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    /// How many more records may be printed.
    left: u64,
    /// Whether JSON names the topic of each record.
    names_topics: bool,
}

impl<'a> Printer<'a> {
    fn new(args: &'a ConsumeArgs, decoder: Decoder, names_topics: bool) -> Printer<'a> {
        let out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
        let is_terminal = out.get_ref().is_terminal();
        Printer {
            args,
            decoder,
            out,
            is_terminal,
            left: args.max.unwrap_or(u64::MAX),
            names_topics,
        }
    }

    /// Prints the records that pass `--grep`, up to `--max`. If `--max` is reached, returns the offset at which each partition of
    /// `records` has to continue. Otherwise the map is empty.
    async fn print(
        &mut self,
        records: &[ConsumedRecord],
    ) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        let mut next = BTreeMap::new();
        for run in records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic) {
            let mut rest = run.iter();
            let mut last = None;
            while self.left > 0
                && let Some(record) = rest.next()
            {
                let decoded = self.decoder.decode(record).await?;
                if select::matches_decoded(self.args.grep.as_ref(), record, &decoded) {
                    self.left -= 1;
                    self.print_one(record, decoded)?;
                }
                last = Some(record);
            }

            let topic_partition =
                |it: &ConsumedRecord| TopicPartition::new(it.topic.clone(), it.partition);
            next.extend(last.map(|it| (topic_partition(it), it.offset.next())));
            if let Some(unprinted) = rest.next() {
                next.entry(topic_partition(unprinted)).or_insert(unprinted.offset);
            }
        }

        self.out.flush()?;
        // If everything was printed, the reader's own position counts: it may have passed a gap.
        if self.left > 0 {
            next.clear();
        }
        Ok(next)
    }

    /// Writes one record: with the `--format` template, as a line of JSON, or as its value after an optional key.
    fn print_one(&mut self, record: &ConsumedRecord, decoded: Decoded) -> std::io::Result<()> {
        let mut out =
            crate::output::EscapingWriter { out: &mut self.out, is_terminal: self.is_terminal };
        if let Some(format) = &self.args.format {
            return format.write(record, &decoded.readable(record), &mut out);
        }
        match self.args.remote.output {
            OutputFormat::Json => {
                let mut object = Map::new();
                if self.names_topics {
                    object.insert("topic".to_owned(), json!(*record.topic));
                }

                object.insert("partition".to_owned(), json!(record.partition));
                object.insert("offset".to_owned(), json!(record.offset.0));
                object.insert("timestamp".to_owned(), json!(record.timestamp.0));
                record_json::put_bytes(&mut object, "key", record.key.as_deref());
                record_json::put_bytes(&mut object, "value", record.value.as_deref());

                let headers = record.headers.iter();
                let headers = headers.map(|h| (h.name.as_str(), h.value.as_deref()));
                object.insert("headers".to_owned(), record_json::headers(headers));
                serde_json::to_writer(&mut out, &Document(object, decoded))?;
                out.write_all(b"\n")
            }
            OutputFormat::Table => {
                let record = decoded.readable(record);
                if let Some(separator) = &self.args.key_separator {
                    out.write_all(record.key.as_deref().unwrap_or_default())?;
                    out.out.write_all(separator.as_bytes())?;
                }
                out.write_all(record.value.as_deref().unwrap_or_default())?;
                out.write_all(b"\n")
            }
        }
    }
}
