//! `walser message ...`

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::registry::DecodeArgs;
use super::values::{Position, TopicSelector};

#[derive(Debug, Subcommand)]
pub(crate) enum MessageVerb {
    /// Find messages by key, id, tag or time.
    ///
    /// On a topic with key.index.enable=true, --key and --id use an index. Otherwise the command
    /// scans the topic, and --from and --until make the scan faster.
    Find(FindMessagesArgs),
    /// Show where a message is stored, and its delivery state for each consumer.
    ///
    /// If the broker has recorded RocketMQ trace events for this id (rocketmq.trace.enable), the
    /// command shows those events instead.
    Trace(TraceMessageArgs),
    /// Show recently dropped messages and refused requests, with the reasons.
    Drops(super::insight::DropsArgs),
}

#[derive(Args, Debug)]
pub(crate) struct FindMessagesArgs {
    /// The topic, or one partition of it.
    #[arg(value_name = "TOPIC[:PARTITION]")]
    pub(crate) target: TopicSelector,
    /// Only messages with this RocketMQ key, message group or Kafka key.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Only messages with this id.
    #[arg(long)]
    pub(crate) id: Option<String>,
    /// Only messages with this tag.
    #[arg(long)]
    pub(crate) tag: Option<String>,
    /// Print at most this many messages.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) decode: DecodeArgs,
    #[command(flatten)]
    pub(crate) span: SearchRangeArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TraceMessageArgs {
    /// A key, a message id or a correlation id.
    pub(crate) id: String,
    /// Search only this topic.
    #[arg(long, conflicts_with_all = ["from", "until"])]
    pub(crate) topic: Option<String>,
    /// Ignore recorded trace events, and show the current state.
    #[arg(long, conflicts_with_all = ["from", "until"])]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) span: SearchRangeArgs,
}

/// Where to search.
#[derive(Args, Debug)]
pub(crate) struct SearchRangeArgs {
    /// Start the search at this position: an offset, a time (2026-01-31T12:00:00Z) or an age (15m,
    /// 7d).
    #[arg(long, value_name = "PLACE")]
    pub(crate) from: Option<Position>,
    /// Stop before this offset, time or age.
    #[arg(long, value_name = "PLACE")]
    pub(crate) until: Option<Position>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
