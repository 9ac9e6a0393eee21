//! The arguments of `walser backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::remote::Remote;
use super::values::OutputFormat;

#[derive(Subcommand, Debug)]
pub(crate) enum BackupVerb {
    /// Make a backup while the cluster runs. It uploads only what the last one lacks.
    ///
    /// It needs a super user if the cluster has logins.
    Create(CreateArgs),
    /// List the backups.
    List(ListArgs),
    /// Download a backup, and check all of it.
    Verify(ChosenArgs),
    /// Write a backup into the data directory of a new cluster, which more nodes can join.
    ///
    /// It first prints where each partition ends, and changes nothing in the bucket.
    Restore(RestoreArgs),
}

/// A bucket, and how to reach it.
#[derive(Args, Debug)]
pub(crate) struct BucketArgs {
    /// A setting of the bucket, such as remote.storage.endpoint=https://minio.example:9000. Their variables count too.
    /// Without an access key, the login comes from AWS's variables.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct PlaceArgs {
    /// The place of the backups: s3://BUCKET/PREFIX, or a directory.
    pub(crate) url: String,
    #[command(flatten)]
    pub(crate) bucket: BucketArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    /// Upload all records again, as after 'verify' has found damage.
    #[arg(long)]
    pub(crate) full: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct ChosenArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// The backup, as 'walser backup list' shows it. Without this, the newest.
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) chosen: ChosenArgs,
    /// The data directory to create.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
    /// The node.id of the first node.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(0..))]
    pub(crate) node_id: i32,
    /// Only print where each partition ends, and check the password and the directory.
    #[arg(long)]
    pub(crate) dry_run: bool,
}
