//! `walser dlq ...`

use std::num::NonZeroU32;

use clap::{Args, Subcommand};

use super::remote::Remote;
use super::values::{Position, TopicSelector};

#[derive(Debug, Subcommand)]
pub(crate) enum DlqVerb {
    /// Count the open letters by dead-letter topic, group and source topic.
    #[command(visible_alias = "ls")]
    List(ListLettersArgs),
    /// Print open letters with the records that failed.
    Show(ShowLettersArgs),
    /// Send the records of open letters to their source partitions again.
    ///
    /// Every group that reads the source topic gets them again; --to avoids that. An interrupted run
    /// continues where it stopped. After a kill, it may repeat the records of its last second.
    Redrive(RedriveArgs),
    /// Settle open letters without sending their records again.
    Discard(SettleArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListLettersArgs {
    /// Dead-letter topics. Without them, every topic with errors.deadletterqueue.group.enable=true,
    /// and those of the queues behind dead-letter exchanges.
    pub(crate) topics: Vec<String>,
    #[command(flatten)]
    pub(crate) letters: LetterArgs,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct ShowLettersArgs {
    /// The dead-letter topic, or one partition of it.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    pub(crate) target: TopicSelector,
    #[command(flatten)]
    pub(crate) letters: LetterArgs,
    /// Print at most this many letters.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) remote: Remote,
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
    pub(crate) letters: LetterArgs,
    /// Stop after this many letters.
    #[arg(long, value_name = "N")]
    pub(crate) max: Option<u64>,
    /// Take at most this many letters per second.
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<NonZeroU32>,
    /// Count the letters without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// Selects letters.
#[derive(Args, Debug)]
pub(crate) struct LetterArgs {
    /// Only letters of this group.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Only letters about records of this topic or partition.
    #[arg(long, value_name = "TOPIC[:PARTITION]")]
    pub(crate) source: Option<TopicSelector>,
    /// Only letters whose reason contains this text.
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Only letters from here on: an offset in the dead-letter topic, a time (2026-01-31T12:00:00Z) or an
    /// age (15m, 7d).
    #[arg(long, value_name = "PLACE")]
    pub(crate) from: Option<Position>,
    /// Only letters up to and including this offset, time or age.
    #[arg(long, value_name = "PLACE")]
    pub(crate) until: Option<Position>,
    /// Also letters that were redriven or discarded before.
    #[arg(long)]
    pub(crate) include_settled: bool,
}
