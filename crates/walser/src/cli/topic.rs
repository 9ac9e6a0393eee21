//! `walser topic ...`

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use client::{Isolation, RecordHeader};
use regex::Regex;

use super::cluster::Consent;
use super::connection::ConnectionArgs;
use super::format::RecordFormat;
use super::registry::DecodeArgs;
use super::values::{
    ConfigAssignment, Position, parse_codec, parse_header, parse_isolation_level,
    parse_line_separator, unescape,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TopicVerb {
    /// Create a topic.
    Create(CreateTopicArgs),
    /// List topics.
    #[command(visible_alias = "ls")]
    List(ListTopicsArgs),
    /// Show a topic's settings, partitions and end offsets.
    Describe(DescribeTopicsArgs),
    /// Change a topic's settings or add partitions.
    Alter(super::loss_consent::WithConsent<AlterTopicArgs>),
    /// Delete topics and their records.
    #[command(visible_alias = "rm")]
    Delete(DeleteTopicsArgs),
    /// Delete the oldest records of a topic.
    ///
    /// Shows what will be deleted, and asks for confirmation. The topic keeps its settings and its
    /// offsets.
    Trim(TrimArgs),
    /// Send the lines of standard input, or of a growing file, as records.
    ///
    /// By default, each line is the value of one record. With --key-separator, a line is a key and
    /// a value. With --json, a line is an object: {"key": "k", "value": "v", "headers": {"h": "x"},
    /// "partition": 0, "timestamp": 1700000000000}. Only the value is required. A timestamp is in
    /// milliseconds, or is text such as "2026-01-31T12:00:00Z". Write bytes that are not UTF-8 in
    /// hexadecimal as key_hex and value_hex, which is also how 'topic consume -o json' prints them.
    /// --json also accepts records from the HTTP API and from the console's export.
    Produce(ProduceArgs),
    /// Print records.
    ///
    /// Stops at the last record. With --follow or --from end, waits for more records until
    /// interrupted. With --group, the group's members divide the partitions among themselves,
    /// reading continues from the group's committed offsets, and the offsets of printed records are
    /// committed.
    Consume(ConsumeArgs),
    /// Append the records of a topic to another topic, in the same cluster or a different one.
    ///
    /// Keeps keys, values, headers and timestamps. Records also keep their partition if both topics
    /// have the same number of partitions. Skips aborted transactions, and stops at the end offsets
    /// that the source topic had when the command started. Creates a missing target topic with the
    /// source's number of partitions, cleanup policy, retention and size limit.
    Copy(CopyArgs),
    /// Elect a leader for partitions that have no safe candidate (unclean leader election).
    ///
    /// Queries the live replicas, shows what each partition may lose, and asks for confirmation.
    /// The replica with the longest log then becomes the leader. If a replica later returns with
    /// different acknowledged records, it quarantines those records in its data directory.
    Recover(RecoverTopicArgs),
}

#[derive(Args, Debug)]
pub(crate) struct RecoverTopicArgs {
    /// Name of the topic. The default is all topics, including internal topics.
    pub(crate) name: Option<String>,
    /// Only this partition.
    #[arg(long, value_name = "N", requires = "name")]
    pub(crate) partition: Option<i32>,
    /// Make this node the leader, instead of the node with the longest log.
    #[arg(long, value_name = "ID")]
    pub(crate) node: Option<i32>,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CreateTopicArgs {
    /// Name of the topic.
    pub(crate) name: String,
    /// Number of partitions. Without it, the broker's num.partitions applies.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) partitions: Option<i32>,
    /// Number of replicas of each partition. Without it, the broker's default.replication.factor
    /// applies.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    pub(crate) replication_factor: Option<i16>,
    /// A setting of the topic, such as retention.ms=7d. May be repeated.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) config: Vec<ConfigAssignment>,
    /// Succeed if the topic already exists.
    #[arg(long)]
    pub(crate) if_not_exists: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ListTopicsArgs {
    /// Include the topics in which the cluster keeps its own state.
    #[arg(long)]
    pub(crate) internal: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DescribeTopicsArgs {
    /// Names of the topics.
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["partitions", "replication_factor", "config", "unset"]))]
pub(crate) struct AlterTopicArgs {
    /// Name of the topic.
    pub(crate) name: String,
    /// New number of partitions. It can only grow.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) partitions: Option<i32>,
    /// New number of replicas. The cluster chooses their nodes, even for partitions that an
    /// operator has assigned manually.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) replication_factor: Option<u16>,
    /// Do not wait until the new replicas are in sync.
    #[arg(long, requires = "replication_factor")]
    pub(crate) no_wait: bool,
    /// A setting of the topic, such as retention.ms=7d. May be repeated.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) config: Vec<ConfigAssignment>,
    /// A setting to reset to its default. May be repeated.
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteTopicsArgs {
    /// Names of the topics.
    #[arg(required_unless_present = "prefix")]
    pub(crate) names: Vec<String>,
    /// Delete all topics whose names begin with this text, except internal ones. Lists the topics
    /// and asks for confirmation first.
    #[arg(long, value_name = "TEXT", conflicts_with = "names", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) prefix: Option<String>,
    /// Do not ask for confirmation. Without a terminal, --prefix requires this option, and so does
    /// a topic with waiting messages.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// List the topics without deleting them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TrimArgs {
    /// Name of the topic.
    pub(crate) name: String,
    /// The first record to keep: an offset, a time (2026-01-31T12:00:00Z) or an age (15m, 7d).
    #[arg(
        long,
        alias = "to",
        value_name = "PLACE",
        required_unless_present = "all"
    )]
    pub(crate) before: Option<Position>,
    /// Delete all records.
    #[arg(long, conflicts_with = "before")]
    pub(crate) all: bool,
    /// Only this partition.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) partition: Option<i32>,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Which acknowledgement to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// All in-sync replicas.
    #[value(alias = "-1")]
    All,
    /// The leader.
    #[value(name = "1")]
    Leader,
    /// None.
    #[value(name = "0")]
    None,
}

impl From<AcksArg> for client::Acks {
    fn from(acks: AcksArg) -> Self {
        match acks {
            AcksArg::All => Self::All,
            AcksArg::Leader => Self::Leader,
            AcksArg::None => Self::None,
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct ProduceArgs {
    /// Name of the topic. The broker creates it if it is missing, unless auto.create.topics.enable
    /// is false.
    pub(crate) topic: String,
    /// Read one JSON object per line.
    #[arg(long, conflicts_with = "key_separator")]
    pub(crate) json: bool,
    /// Text between key and value; \t stands for a tab. A line without it is a value without a key.
    #[arg(short, long, value_name = "TEXT", value_parser = parse_line_separator)]
    pub(crate) key_separator: Option<String>,
    /// A header for all records. May be repeated.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = parse_header)]
    pub(crate) header: Vec<RecordHeader>,
    /// Send the lines of this file, and wait for more until interrupted. After a log rotation,
    /// continues with the new file. After a restart, continues after the last acknowledged line.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) follow: Option<PathBuf>,
    /// The file in which --follow saves its position. The default is a file in
    /// ~/.local/state/walser.
    #[arg(long, value_name = "FILE", requires = "follow")]
    pub(crate) position_file: Option<PathBuf>,
    /// Partition for all records. By default, the key determines the partition, and records without
    /// a key are spread over the partitions.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) partition: Option<i32>,
    /// Which acknowledgement to wait for.
    #[arg(
        long,
        value_enum,
        allow_negative_numbers = true,
        ignore_case = true,
        default_value = "all"
    )]
    pub(crate) acks: AcksArg,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = parse_codec)]
    pub(crate) compression: records::Codec,
    /// Never show progress.
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[cfg(feature = "registry")]
    #[command(flatten)]
    pub(crate) encode: super::registry::EncodeArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ConsumeArgs {
    /// Names of the topics, or patterns such as 'orders-*', where * stands for any text and ? for
    /// one character. Patterns match the topics that exist at the start, except internal ones.
    #[arg(required = true)]
    pub(crate) topics: Vec<String>,
    /// Treat the topic names as regular expressions, each of which must match a whole name.
    #[arg(short, long)]
    pub(crate) regex: bool,
    /// Start with the newest N records of all partitions together, oldest first. With --grep, the
    /// newest N that match.
    #[arg(short = 'n', long, value_name = "N", conflicts_with_all = ["from", "group"], value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) last: Option<u32>,
    /// Print only records whose key, value or a header (as NAME=VALUE) matches this regular
    /// expression. Begin the expression with (?i) to ignore case. With --group, records that do not
    /// match are committed too.
    #[arg(long, value_name = "REGEX", value_parser = Regex::new)]
    pub(crate) grep: Option<Regex>,
    /// Where to start: start, end, an offset, a time (2026-01-31T12:00:00Z, local time without a
    /// zone, or @1769860800 in seconds since 1970) or an age (15m, 7d). The default is start. With
    /// --group, only start and end are allowed, and they apply only to partitions without a
    /// committed offset.
    #[arg(long, value_name = "PLACE")]
    pub(crate) from: Option<Position>,
    /// read_committed leaves out aborted and open transactions. The default is isolation.level of
    /// --command-config, or else read_uncommitted.
    #[arg(long, value_name = "LEVEL", value_parser = parse_isolation_level)]
    pub(crate) isolation_level: Option<Isolation>,
    /// Read only this partition.
    #[arg(short, long, value_name = "N", conflicts_with = "group", value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) partition: Option<i32>,
    /// Read as a member of this group.
    #[arg(short, long, value_name = "GROUP")]
    pub(crate) group: Option<String>,
    /// Stop after this many records.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max: Option<u64>,
    /// Wait for more records at the end. If -f is followed by text that contains a %, it means
    /// --format, as in kcat.
    #[arg(short, long, action = clap::ArgAction::Count)]
    pub(crate) follow: u8,
    /// How to print each record, such as '%k %v\n': %t topic, %p partition, %o offset, %k key, %v
    /// or %s value, %K and %S their sizes, %h headers, %T timestamp in milliseconds, %d time in
    /// UTC, %% a percent sign. %k{hex} and %v{hex} print hexadecimal digits.
    #[arg(long, value_name = "FORMAT", allow_hyphen_values = true)]
    pub(crate) format: Option<RecordFormat>,
    /// Print the key and this text before each value; \t stands for a tab.
    #[arg(short, long, value_name = "TEXT", value_parser = unescape)]
    pub(crate) key_separator: Option<String>,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

impl ConsumeArgs {
    /// Turns kcat's `-f FORMAT` into `--format FORMAT`. clap parses it as `--follow` plus a topic
    /// name, but no topic has a percent sign in its name. Also rejects a format together with
    /// `--output json` or `--key-separator`.
    pub(crate) fn resolve_short_format_flag(mut self) -> Result<Self, String> {
        if let Some(format_index) = self.topics.iter().position(|name| name.contains('%')) {
            if self.follow == 0 || self.format.is_some() || self.topics.len() == 1 {
                return Err(
                    r"give a topic and one format: walser topic consume orders -f '%k %v\n'"
                        .to_owned(),
                );
            }
            self.format = Some(self.topics.remove(format_index).parse()?);
            // `follow` counts the `-f` flags, and this one did not mean `--follow`.
            self.follow -= 1;
        }

        let is_json = self.connection.output == super::values::OutputFormat::Json;
        if self.format.is_some() && (is_json || self.key_separator.is_some()) {
            return Err("a format cannot be used with --output json or --key-separator".to_owned());
        }
        Ok(self)
    }
}

#[derive(Args, Debug)]
pub(crate) struct CopyArgs {
    /// The topic to read.
    pub(crate) source: String,
    /// The topic to append to.
    pub(crate) target: String,
    /// A broker of the target cluster, if the target topic is in a different cluster.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) target_server: Option<String>,
    /// A Kafka client's properties file with TLS and authentication settings for --target-server.
    /// The other authentication options do not apply to the target cluster.
    #[arg(long, value_name = "FILE", requires = "target_server")]
    pub(crate) target_config: Option<PathBuf>,
    /// Where to start: start, an offset, a time (2026-01-31T12:00:00Z) or an age (15m, 7d).
    #[arg(long, value_name = "PLACE", default_value = "start")]
    pub(crate) from: Position,
    /// Stop before this offset, time or age.
    #[arg(long, value_name = "PLACE", default_value = "end")]
    pub(crate) before: Position,
    /// Copy only these partitions, separated by commas. An offset in --from applies to each of
    /// these partitions.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    pub(crate) partition: Vec<i32>,
    /// Copy only records whose key, value or a header matches this regular expression.
    #[arg(long, value_name = "REGEX", value_parser = Regex::new)]
    pub(crate) grep: Option<Regex>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = parse_codec)]
    pub(crate) compression: records::Codec,
    /// Count the records without copying them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
