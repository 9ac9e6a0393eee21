//! `walser dlq ...`

use std::num::NonZeroU32;

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::{Position, TopicSelector};

#[derive(Debug, Subcommand)]
pub(crate) enum DlqVerb {
    /// Count the open dead letters by dead-letter topic, group and source topic.
    #[command(visible_alias = "ls")]
    List(ListDeadLettersArgs),
    /// Print open dead letters with the records that failed.
    Show(ShowDeadLettersArgs),
    /// Send the records of open dead letters back to their source partitions.
    ///
    /// Every group that consumes the source topic receives the records again. To avoid that, send
    /// them to another topic with --to. If a run is interrupted, run it again: it continues where
    /// it stopped, and sends no record twice.
    Redrive(RedriveArgs),
    /// Mark open dead letters as discarded, without sending their records again.
    Discard(SettleArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListDeadLettersArgs {
    /// The dead-letter topics. The default is every topic with
    /// errors.deadletterqueue.group.enable=true, and the topics of queues that are bound to a
    /// dead-letter exchange.
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) letters: DeadLetterFilterArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ShowDeadLettersArgs {
    /// The dead-letter topic, or one partition of it.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    pub(crate) target: TopicSelector,
    #[command(flatten)]
    pub(crate) letters: DeadLetterFilterArgs,
    /// Print at most this many dead letters.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RedriveArgs {
    /// Send the records to this topic instead.
    #[arg(long, value_name = "TOPIC")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) settle: SettleArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SettleArgs {
    /// The dead-letter topic, or one partition of it.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    pub(crate) target: TopicSelector,
    #[command(flatten)]
    pub(crate) letters: DeadLetterFilterArgs,
    /// Stop after this many dead letters.
    #[arg(long, value_name = "N")]
    pub(crate) max: Option<u64>,
    /// Process at most this many dead letters per second.
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<NonZeroU32>,
    /// Count the dead letters without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Selects letters.
#[derive(Args, Debug)]
pub(crate) struct DeadLetterFilterArgs {
    /// Only dead letters of this group.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Only dead letters about records of this topic or partition.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    pub(crate) source: Option<TopicSelector>,
    /// Only dead letters whose reason contains this text.
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Only dead letters from this position on: an offset in the dead-letter topic, a time
    /// (2026-01-31T12:00:00Z) or an age (15m, 7d).
    #[arg(long, value_name = "PLACE")]
    pub(crate) from: Option<Position>,
    /// Only dead letters up to and including this offset, time or age.
    #[arg(long, value_name = "PLACE")]
    pub(crate) until: Option<Position>,
    /// Include dead letters that were already redriven or discarded.
    #[arg(long)]
    pub(crate) include_settled: bool,
}
