//! `walser message ...`

use clap::{Args, Subcommand};

use super::registry::DecodeArgs;
use super::remote::Remote;
use super::values::{Position, TopicSelector};

#[derive(Debug, Subcommand)]
pub(crate) enum MessageVerb {
    /// Find messages by key, id, tag or time.
    ///
    /// On a topic with key.index.enable=true, it looks --key and --id up in an index. Otherwise it
    /// reads the topic, so --from and --until make it faster.
    Find(FindMessagesArgs),
    /// Show where a message is stored, and where it is for each reader.
    ///
    /// If the broker has recorded events of RocketMQ for this id (rocketmq.trace.enable), it shows those instead.
    Trace(TraceMessageArgs),
    /// Show the last messages that were dropped and requests that were refused, with their reasons.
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
    pub(crate) span: SpanArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TraceMessageArgs {
    /// A key, a message id or a correlation id.
    pub(crate) id: String,
    /// Search only this topic.
    #[arg(long, conflicts_with_all = ["from", "until"])]
    pub(crate) topic: Option<String>,
    /// Ignore recorded events.
    #[arg(long, conflicts_with_all = ["from", "until"])]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) span: SpanArgs,
}

/// Where to search.
#[derive(Args, Debug)]
pub(crate) struct SpanArgs {
    /// Search from here on: an offset, a time (2026-01-31T12:00:00Z) or an age (15m, 7d).
    #[arg(long, value_name = "PLACE")]
    pub(crate) from: Option<Position>,
    /// Stop before this offset, time or age.
    #[arg(long, value_name = "PLACE")]
    pub(crate) until: Option<Position>,
    #[command(flatten)]
    pub(crate) remote: Remote,
}
