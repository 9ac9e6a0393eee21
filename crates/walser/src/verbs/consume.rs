//! `walser topic consume`: prints records as text, in a format, or as lines of JSON.
//!
//! In a group, only records that were printed or that `--grep` rejected are committed. A record
//! that `--max` left unprinted is the group's next one.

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
use super::decoded::parts::{DecodedRecord, RecordDocument};
use super::ranges::{self, RangeReader};
use super::topics::list_offsets;
use super::{StopSignals, connect, credentials, record_json};
use crate::cli::{self, ConsumeArgs, OutputFormat, Position};
use crate::failure::Failure;

/// How long a reader of committed records waits at the end for open transactions.
const TRANSACTION_WAIT: Duration = Duration::from_secs(5);

/// How long one fetch may wait for records.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Prints the records of the selected topics: as a member of `--group`, from the `--last` records
/// on, or from a start position.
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

    let isolation = isolation_level(args)?;
    let decoder = Decoder::new(&args.connection, &args.decode)?;
    let cluster = connect(&args.connection).await?;
    let consumer_options = ConsumerOptions {
        reset,
        isolation,
        ..ConsumerOptions::default()
    };
    let topics = select::resolve_topics(&cluster, args).await?;

    let mut printer = RecordPrinter::new(args, decoder, &topics);
    let mut reader = match (&args.group, args.last) {
        (Some(group), _) => {
            let options = GroupOptions {
                auto_commit: false,
                consumer: consumer_options,
                ..GroupOptions::new(group.as_str())
            };
            let names: Vec<_> = topics.iter().map(|topic| &*topic.name).collect();
            AnyConsumer::GroupMember(Box::new(GroupConsumer::new(&cluster, &names, options)))
        }
        (None, Some(count)) => {
            let topic_partitions = select::select_partitions(&topics, args.partition)?;
            let entire_log = Position::Start..Position::End;
            let offset_ranges = ranges::resolve_ranges(
                &cluster,
                consumer_options.isolation,
                &topic_partitions,
                entire_log,
            )
            .await?;
            let reader = RangeReader::new(&cluster, consumer_options.clone());
            let grep = args.grep.as_ref();
            let newest =
                last::read_newest(reader, &offset_ranges, count, grep, &mut printer.decoder)
                    .await?;
            printer.print(&newest).await?;
            if args.follow == 0 {
                return Ok(());
            }

            let mut consumer = Consumer::new(&cluster, consumer_options);
            let ends = offset_ranges
                .into_iter()
                .map(|(topic_partition, range)| (topic_partition, OffsetSpec::Exact(range.end)));
            consumer.assign(ends).await?;
            AnyConsumer::Standalone(consumer)
        }
        (None, None) => AnyConsumer::Standalone(
            assigned_consumer(args, &cluster, &topics, consumer_options).await?,
        ),
    };

    let print_result = print_all(printer, &mut reader).await;
    // Leave even after a failure, so that other members get the partitions at once.
    let leave_result = match reader {
        AnyConsumer::Standalone(_) => Ok(()),
        AnyConsumer::GroupMember(member) => member.close().await,
    };
    print_result?;
    Ok(leave_result?)
}

/// The isolation level from `--isolation-level`, or else from `--command-config`. The default is
/// `read_uncommitted`.
fn isolation_level(args: &ConsumeArgs) -> Result<Isolation, Failure> {
    match (
        args.isolation_level,
        credentials::read_command_config(&args.connection.credentials)?.get("isolation.level"),
    ) {
        (Some(level), _) => Ok(level),
        (None, Some(name)) => cli::parse_isolation_level(name).map_err(|reason| {
            Failure::usage(format!("isolation.level={name} is unknown; {reason}"))
        }),
        (None, None) => Ok(Isolation::ReadUncommitted),
    }
}

/// Prints and commits records until `--max`, a signal, or the end of the partitions unless it
/// follows them. At the end, it waits up to [`TRANSACTION_WAIT`] for open transactions that hide
/// further records.
async fn print_all(
    mut printer: RecordPrinter<'_>,
    reader: &mut AnyConsumer,
) -> Result<(), Failure> {
    let follow = printer.args.follow > 0 || printer.args.from == Some(Position::End);
    let mut signals = StopSignals::listen()?;
    let mut transaction_deadline = None;
    while printer.remaining > 0 {
        let records = tokio::select! {
            records = reader.poll() => records?,
            () = signals.recv() => break,
        };
        let next_offsets = printer.print(&records).await?;
        reader.commit(next_offsets).await?;

        if !follow && let Some(blocked_partitions) = reader.blocked_partitions() {
            if !blocked_partitions.is_empty() {
                let deadline = transaction_deadline
                    .get_or_insert_with(|| env::clock::Deadline::after(TRANSACTION_WAIT));
                if !deadline.has_passed() {
                    continue;
                }
            }
            for (topic_partition, offset) in blocked_partitions {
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
enum AnyConsumer {
    Standalone(Consumer),
    GroupMember(Box<GroupConsumer>),
}

impl AnyConsumer {
    async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        match self {
            AnyConsumer::Standalone(consumer) => consumer.poll(POLL_TIMEOUT).await,
            AnyConsumer::GroupMember(member) => member.poll(POLL_TIMEOUT).await,
        }
    }

    /// Commits the group's offsets. First seeks back to `next_offsets`, so that records which were
    /// fetched but not printed are not committed. Does nothing without a group.
    async fn commit(
        &mut self,
        next_offsets: BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), ClientError> {
        let AnyConsumer::GroupMember(member) = self else {
            return Ok(());
        };
        for (topic_partition, offset) in next_offsets {
            member.seek(&topic_partition, offset);
        }
        member.commit().await
    }

    /// Once all partitions are read as far as possible, returns those that an open transaction
    /// blocks, each with its offset. `None` while there is more to read.
    fn blocked_partitions(&self) -> Option<Vec<(&TopicPartition, Offset)>> {
        match self {
            AnyConsumer::Standalone(consumer) => consumer.blocked_by_transactions(),
            AnyConsumer::GroupMember(member) => member.blocked_by_transactions(),
        }
    }
}

/// Creates a consumer without a group, for the selected partitions of `topics`, starting at
/// `--from`.
async fn assigned_consumer(
    args: &ConsumeArgs,
    cluster: &Cluster,
    topics: &[Arc<Topic>],
    options: ConsumerOptions,
) -> Result<Consumer, Failure> {
    let topic_partitions = select::select_partitions(topics, args.partition)?;
    let start = match args.from.unwrap_or(Position::Start) {
        Position::Start => OffsetSpec::Earliest,
        Position::End => OffsetSpec::Latest,
        Position::Offset(offset) => {
            return consumer_at_offset(cluster, options, &topic_partitions, offset).await;
        }
        time => {
            let now_ms = Env::system().clock.wall_ms();
            OffsetSpec::At(Timestamp(time.timestamp_ms(now_ms).unwrap_or_default()))
        }
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer
        .assign(
            topic_partitions
                .into_iter()
                .map(|topic_partition| (topic_partition, start)),
        )
        .await?;
    Ok(consumer)
}

/// Offsets this large are rare, and times in seconds since 1970 exceed it.
const TIMESTAMP_LIKE_OFFSET: i64 = 1_000_000_000;

/// Creates a consumer that starts each partition at `offset`, clamped to the partition's log start
/// and end. Prints a hint if the offset looks like a Unix time.
async fn consumer_at_offset(
    cluster: &Cluster,
    options: ConsumerOptions,
    topic_partitions: &[TopicPartition],
    offset: i64,
) -> Result<Consumer, Failure> {
    let admin = Admin::new(cluster);
    let starts = list_offsets(&admin, topic_partitions, OffsetSpec::Earliest).await?;
    let ends = list_offsets(&admin, topic_partitions, OffsetSpec::Latest).await?;
    if offset >= TIMESTAMP_LIKE_OFFSET && ends.iter().flatten().all(|end| *end < offset) {
        eprintln!("offset {offset} is past the last record; for a time, use --from @{offset}");
    }

    let assignment = topic_partitions
        .iter()
        .zip(starts.into_iter().zip(ends))
        .map(|(topic_partition, (start, end))| {
            let clamped = offset.min(end.unwrap_or(i64::MAX)).max(start.unwrap_or(0));
            (topic_partition.clone(), OffsetSpec::Exact(Offset(clamped)))
        });
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign(assignment).await?;
    Ok(consumer)
}

struct RecordPrinter<'a> {
    args: &'a ConsumeArgs,
    decoder: Decoder,
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    /// How many more records may be printed.
    remaining: u64,
    /// Whether JSON names the topic of each record.
    prints_topic_names: bool,
}

impl<'a> RecordPrinter<'a> {
    /// Creates a buffered printer to standard output for the records of `topics`. Its JSON names
    /// each record's topic, unless the command line names exactly one topic.
    fn new(args: &'a ConsumeArgs, decoder: Decoder, topics: &[Arc<Topic>]) -> RecordPrinter<'a> {
        // The shape of the output depends on the command line, and not on what a pattern happens to
        // match.
        let prints_topic_names = !matches!(topics, [only] if args.topics == [&*only.name]);
        let out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
        let is_terminal = out.get_ref().is_terminal();
        RecordPrinter {
            args,
            decoder,
            out,
            is_terminal,
            remaining: args.max.unwrap_or(u64::MAX),
            prints_topic_names,
        }
    }

    /// Prints the records that pass `--grep`, up to `--max`. If `--max` is reached, returns the
    /// offset at which each partition of `records` has to continue. Otherwise the map is empty.
    async fn print(
        &mut self,
        records: &[ConsumedRecord],
    ) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        let mut next_offsets = BTreeMap::new();
        for partition_records in
            records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic)
        {
            let mut unread = partition_records.iter();
            let mut last_read = None;
            while self.remaining > 0
                && let Some(record) = unread.next()
            {
                let decoded = self.decoder.decode(record).await?;
                if select::matches_decoded(self.args.grep.as_ref(), record, &decoded) {
                    self.remaining -= 1;
                    self.print_one(record, decoded)?;
                }
                last_read = Some(record);
            }

            let topic_partition = |record: &ConsumedRecord| {
                TopicPartition::new(record.topic.clone(), record.partition)
            };
            next_offsets
                .extend(last_read.map(|record| (topic_partition(record), record.offset.next())));
            if let Some(unprinted) = unread.next() {
                next_offsets
                    .entry(topic_partition(unprinted))
                    .or_insert(unprinted.offset);
            }
        }

        self.out.flush()?;
        // If everything was printed, the consumer's own position counts: it may have passed a gap.
        if self.remaining > 0 {
            next_offsets.clear();
        }
        Ok(next_offsets)
    }

    /// Writes one record: with the `--format` template, as a line of JSON, or as its value after an
    /// optional key.
    fn print_one(
        &mut self,
        record: &ConsumedRecord,
        decoded: DecodedRecord,
    ) -> std::io::Result<()> {
        let mut out = crate::output::EscapingWriter {
            inner: &mut self.out,
            is_terminal: self.is_terminal,
        };
        if let Some(format) = &self.args.format {
            return format.write(record, &decoded.apply_to(record), &mut out);
        }
        match self.args.connection.output {
            OutputFormat::Json => {
                let mut object = Map::new();
                if self.prints_topic_names {
                    object.insert("topic".to_owned(), json!(*record.topic));
                }

                object.insert("partition".to_owned(), json!(record.partition));
                object.insert("offset".to_owned(), json!(record.offset.0));
                object.insert("timestamp".to_owned(), json!(record.timestamp.0));
                record_json::insert_bytes(&mut object, "key", record.key.as_deref());
                record_json::insert_bytes(&mut object, "value", record.value.as_deref());

                let headers = record.headers.iter();
                let headers = headers.map(|header| (header.name.as_str(), header.value.as_deref()));
                object.insert("headers".to_owned(), record_json::headers_json(headers));
                serde_json::to_writer(&mut out, &RecordDocument(object, decoded))?;
                out.write_all(b"\n")
            }
            OutputFormat::Table => {
                let record = decoded.apply_to(record);
                if let Some(separator) = &self.args.key_separator {
                    out.write_all(record.key.as_deref().unwrap_or_default())?;
                    // The user has typed the separator, so its control characters are not escaped.
                    out.inner.write_all(separator.as_bytes())?;
                }
                out.write_all(record.value.as_deref().unwrap_or_default())?;
                out.write_all(b"\n")
            }
        }
    }
}
