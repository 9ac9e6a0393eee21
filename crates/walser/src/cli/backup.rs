//! The arguments of `walser backup`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::{OutputFormat, Position};

#[derive(Subcommand, Debug)]
pub(crate) enum BackupVerb {
    /// Back up a running cluster. Uploads only the data that the backup location does not have yet.
    ///
    /// On a cluster with authentication, this command requires a super user. If a partition cannot
    /// be copied, the command stores an incomplete backup and exits with 1.
    Create(CreateArgs),
    /// List the backups.
    List(ListArgs),
    /// Download a backup, and check all of it.
    Verify(VerifyArgs),
    /// Restore topics into a running cluster, or a whole cluster into a new data directory.
    ///
    /// The command first prints where each partition will end. It changes nothing in the backup
    /// location. After an interruption, run the same command again to continue.
    Restore(Box<RestoreArgs>),
    /// Delete old backups, and the objects that only they need.
    ///
    /// The --keep options apply separately to each cluster and each selection of topics. The
    /// command waits for a running backup to finish.
    Prune(PruneArgs),
}

/// A bucket, and how to reach it.
#[derive(Args, Debug)]
pub(crate) struct BucketArgs {
    /// An object storage setting, such as remote.storage.endpoint=https://minio.example:9000. The
    /// WALSER_... environment variables of these settings also apply. Without an access key, the
    /// credentials come from the AWS environment variables.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// How long to retry a failed request.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = super::rates::parse_positive_duration)]
    pub(crate) retry_for: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct LocationArgs {
    /// The backup location: s3://BUCKET/PREFIX, or a directory.
    pub(crate) url: String,
    #[command(flatten)]
    pub(crate) bucket: BucketArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) place: LocationArgs,
    /// Upload all records again, for example after 'verify' has found damage.
    #[arg(long)]
    pub(crate) full: bool,
    /// Copy only the records of these topics. * stands for any text.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = parse_topic_pattern)]
    pub(crate) topics: Vec<String>,
    /// Leave out the records of these topics.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = parse_topic_pattern)]
    pub(crate) exclude: Vec<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) place: LocationArgs,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// The backup, as 'walser backup list' shows it. The default is the newest backup.
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) place: LocationArgs,
    /// The backup, as 'walser backup list' shows it. The default is the newest backup that contains
    /// the topics.
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    /// Restore these topics into the running cluster. * stands for any text.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = parse_topic_pattern, conflicts_with_all = ["data_dir", "node_id"])]
    pub(crate) topics: Vec<String>,
    /// Leave out these topics. When a whole cluster is restored, these topics are created empty.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = parse_topic_pattern)]
    pub(crate) exclude: Vec<String>,
    /// Restore a single topic under this name.
    #[arg(long = "as", value_name = "NAME", requires = "topics", conflicts_with_all = ["data_dir", "node_id"])]
    pub(crate) new_name: Option<String>,
    /// Restore to a point in time: a time (2026-01-31T12:00:00Z) or an age (2h). Each partition
    /// ends before its first record that is later than this time.
    #[arg(long, value_name = "TIME", requires = "topics", conflicts_with_all = ["data_dir", "node_id"])]
    pub(crate) until: Option<Position>,
    /// Do not restore these groups' offsets in the restored topics.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', requires = "topics", conflicts_with_all = ["data_dir", "node_id"])]
    pub(crate) exclude_groups: Vec<String>,
    /// Restore the available data even if the backup is incomplete or has lost objects. The command
    /// lists what is missing, and exits with 1.
    #[arg(long)]
    pub(crate) incomplete: bool,
    /// Take the users, ACLs, keys and notifications from this backup. The default is the newest
    /// backup of the same cluster.
    #[arg(long, value_name = "ID", conflicts_with = "topics")]
    pub(crate) access_from: Option<String>,
    /// The data directory to create.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
    /// The node.id of the first node.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) node_id: i32,
    /// Only print where each partition ends, and check what can be checked beforehand.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// Keep the newest N backups.
    #[arg(long, value_name = "N", default_value_t)]
    pub(crate) keep_last: usize,
    /// Keep the newest backup of each of the last N days that have a backup, in UTC.
    #[arg(long, value_name = "N", default_value_t)]
    pub(crate) keep_daily: usize,
    /// Keep the newest backup of each of the last N weeks that have a backup, in UTC.
    #[arg(long, value_name = "N", default_value_t)]
    pub(crate) keep_weekly: usize,
    /// Keep the newest backup of each of the last N months that have a backup, in UTC.
    #[arg(long, value_name = "N", default_value_t)]
    pub(crate) keep_monthly: usize,
    /// Only print which backups would be deleted.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Parses a pattern for topic names. Rejects characters that no topic name has, because the pattern
/// would silently match nothing.
fn parse_topic_pattern(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_legal =
        |character: char| character.is_ascii_alphanumeric() || "._-*".contains(character);
    if !text.is_empty() && text.chars().all(is_legal) {
        Ok(text.to_owned())
    } else {
        Err("give names of topics, separated by commas, in which * stands for any text")
    }
}
