//! The arguments of `walser mirror`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::cluster::Consent;
use super::connection::ConnectionArgs;
use super::rates::{parse_large_size, parse_positive_duration};
use super::values::parse_codec;

#[derive(Subcommand, Debug)]
pub(crate) enum MirrorVerb {
    /// Start mirroring another cluster. The mirror topics are read-only.
    ///
    /// The source cluster's address and credentials come from the file NAME.properties in each
    /// node's mirror.sources.dir.
    Create(CreateArgs),
    /// Show the lag and the problems of one mirror, or of all mirrors.
    Status(StatusArgs),
    /// Change what a mirror copies, or its rate limit. Existing mirror topics continue to be
    /// copied.
    Set(SetArgs),
    /// Pause a mirror.
    Pause(MirrorArgs),
    /// Resume a paused mirror, retry stopped partitions, or cancel a promotion that is still
    /// waiting.
    Resume(ResumeArgs),
    /// Copy the remaining records, and make the topics writable. Stop the source's producers and
    /// consumers first.
    ///
    /// The command first lists what would be left behind on the source cluster. At a terminal, it
    /// asks for confirmation if a consumer could skip or repeat records.
    Promote(PromoteArgs),
    /// Copy the records and group offsets written since a promotion back to the source cluster,
    /// such as Kafka.
    ///
    /// Stop the producers and consumers first. A second run continues where the first run ended.
    CopyBack(CopyBackArgs),
    /// Reverse a mirror: make the former source cluster a mirror of the promoted cluster.
    ///
    /// Run this command against the former source cluster. NAME is the new mirror, and selects the
    /// source file of the promoted cluster. Records that were never copied to the promoted cluster
    /// are quarantined.
    Reverse(ReverseArgs),
    /// Delete a promoted mirror. Its topics, offsets, ACLs and schemas are kept.
    Delete(MirrorArgs),
}

#[derive(Args, Debug)]
pub(crate) struct MirrorArgs {
    /// The name of the mirror.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SourceArgs {
    #[command(flatten)]
    pub(crate) mirror: MirrorArgs,
    /// The name of the source's file, without .properties. The default is the name of the mirror.
    #[arg(long, value_name = "NAME")]
    pub(crate) source: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct SelectionArgs {
    /// The topics to copy, separated by commas. * stands for any text.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub(crate) topics: Option<Vec<String>>,
    /// The topics to leave out.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub(crate) exclude: Option<Vec<String>>,
    /// The consumer groups whose offsets are mirrored.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub(crate) groups: Option<Vec<String>>,
    /// The groups to leave out, such as groups that have already moved to the target cluster.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub(crate) exclude_groups: Option<Vec<String>>,
    /// Copy the ACLs on topics, groups and transactional ids, and the revoked certificate keys of a
    /// Walser source.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) acls: Option<bool>,
    /// Copy the schemas, with their ids.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) schemas: Option<bool>,
    /// The limit on the bytes that each node copies per second, such as 50MiB, or 'none' for no
    /// limit.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub(crate) rate: Option<u64>,
}

/// Parses a rate in bytes per second. `none` becomes `u64::MAX`, which removes the limit.
fn parse_rate(text: &str) -> Result<u64, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        Ok(u64::MAX)
    } else {
        parse_large_size(text)
    }
}

#[derive(Args, Debug)]
#[command(mut_arg("topics", |arg| arg.required(true)))]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) of: SourceArgs,
    #[command(flatten)]
    pub(crate) choice: SelectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    pub(crate) mirror: MirrorArgs,
    #[command(flatten)]
    pub(crate) choice: SelectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// The name of the mirror.
    pub(crate) name: Option<String>,
    /// Show one row for each partition instead of each topic.
    #[arg(long)]
    pub(crate) partitions: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    pub(crate) mirror: MirrorArgs,
    /// Let stopped partitions continue without the records or tombstones that the source has
    /// deleted.
    #[arg(long)]
    pub(crate) skip_missing: bool,
}

#[derive(Args, Debug)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    pub(crate) mirror: MirrorArgs,
    /// Do not wait for the source cluster. Records that are not copied yet will be missing, and
    /// open transactions are aborted.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// How long the command waits. The promotion continues after the command exits.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_positive_duration)]
    pub(crate) wait: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct ReverseArgs {
    #[command(flatten)]
    pub(crate) of: SourceArgs,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("target").required(true).multiple(true))]
pub(crate) struct CopyBackArgs {
    #[command(flatten)]
    pub(crate) mirror: MirrorArgs,
    /// A broker of the former source. The default is bootstrap.servers in --target-config.
    #[arg(long, value_name = "HOST:PORT", group = "target")]
    pub(crate) target_server: Option<String>,
    /// A Kafka client's properties file for the former source cluster. The other authentication
    /// options do not apply to that cluster.
    #[arg(long, value_name = "FILE", group = "target")]
    pub(crate) target_config: Option<PathBuf>,
    /// The groups whose offsets are not copied back, separated by commas. * stands for any text.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub(crate) exclude_groups: Vec<String>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = parse_codec)]
    pub(crate) compression: records::Codec,
    #[command(flatten)]
    pub(crate) consent: Consent,
}
