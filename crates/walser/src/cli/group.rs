//! `walser group ...`

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::{SeekTarget, TopicSelector};

#[derive(Debug, Subcommand)]
pub(crate) enum GroupVerb {
    /// List groups of all kinds: classic, consumer, share and streams.
    #[command(visible_alias = "ls")]
    List(ListGroupsArgs),
    /// Show groups: their members, committed offsets and lag.
    Describe(DescribeGroupsArgs),
    /// Show the lag of all groups by topic, the largest lag first.
    ///
    /// The lag covers only the partitions for which a group has an offset.
    Lag(LagArgs),
    /// Reset the committed offsets of a group, or the start offsets of a share group.
    ///
    /// Stop the group's consumers first, unless they are RocketMQ 5 clients. For classic RocketMQ
    /// clients, mqadmin resetOffsetByTime also works while they run.
    Seek(SeekArgs),
    /// Delete groups and their offsets.
    ///
    /// The groups must have no members, so stop their consumers first.
    #[command(visible_alias = "rm")]
    Delete(super::loss_consent::WithConsent<DeleteGroupsArgs>),
}

#[derive(Args, Debug)]
pub(crate) struct ListGroupsArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DescribeGroupsArgs {
    /// Names of the groups.
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SeekArgs {
    /// Name of the group.
    pub(crate) group: String,
    /// Topics, or single partitions as TOPIC:PARTITION. Without them, every topic with a committed
    /// offset.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    pub(crate) targets: Vec<TopicSelector>,
    /// The new position: start, end, an offset, a time (2026-01-31T12:00:00Z, local time without a
    /// zone, or @1769860800 in seconds since 1970), an age (15m, 7d), or a distance from the
    /// group's offset (+1, -100).
    #[arg(long, value_name = "PLACE", allow_hyphen_values = true)]
    pub(crate) to: SeekTarget,
    #[command(flatten)]
    pub(crate) consent: super::loss_consent::LossConsent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteGroupsArgs {
    /// Names of the groups.
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct LagArgs {
    /// Show only these groups.
    pub(crate) names: Vec<String>,
    /// Show only this topic.
    #[arg(short, long, value_name = "TOPIC")]
    pub(crate) topic: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
