//! The arguments of `walser outbox`.

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::rates::parse_positive_duration;
use super::values::OutputFormat;

#[derive(Subcommand, Debug)]
pub(crate) enum OutboxVerb {
    /// Create the outbox table if it is missing, and add the trigger and the tables that the relay
    /// needs.
    ///
    /// The default columns are those of Debezium. A second run replaces the trigger, and keeps the
    /// pending rows.
    Init(InitArgs),
    /// Publish the rows, until interrupted.
    ///
    /// Several relays may run at once. One relay is active, and another takes over if the active
    /// relay fails.
    Relay(RelayArgs),
    /// Show the pending rows, and the rows that the broker has refused.
    Status(StatusArgs),
    /// Send the refused rows again.
    Retry(RetryArgs),
    /// Delete refused rows, so that later rows with the same keys can be published.
    Discard(DiscardArgs),
}

#[derive(Args, Debug)]
pub(crate) struct OutboxArgs {
    /// The database, as postgres://USER@HOST/DATABASE. The default is WALSER_OUTBOX_URL.
    pub(crate) url: Option<String>,
    /// The schema of the outbox table. The default is the schema in the URL, or else public.
    #[arg(long, value_name = "NAME")]
    pub(crate) schema: Option<String>,
    /// The outbox table. Names keep their case.
    #[arg(long, value_name = "NAME", default_value = "outbox")]
    pub(crate) table: String,
}

#[derive(Args, Debug)]
pub(crate) struct OutboxOutputArgs {
    #[command(flatten)]
    pub(crate) outbox: OutboxArgs,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    pub(crate) shown: OutboxOutputArgs,
    /// Print the SQL for a migration, without connecting to the database.
    #[arg(long)]
    pub(crate) print: bool,
    /// Leave the rows in the outbox table. By default, each transaction deletes its own rows when
    /// it commits.
    #[arg(long)]
    pub(crate) keep_rows: bool,
    /// Also publish and delete the rows that are already in the table, in no guaranteed order.
    #[arg(long, conflicts_with = "keep_rows")]
    pub(crate) existing: bool,
    /// The column with the id of the message.
    #[arg(long, value_name = "NAME", default_value = "id")]
    pub(crate) id_column: String,
    /// The column with the part of the topic name that follows --topic-prefix.
    #[arg(long, value_name = "NAME", default_value = "aggregatetype")]
    pub(crate) topic_column: String,
    /// The column with the key.
    #[arg(long, value_name = "NAME", default_value = "aggregateid")]
    pub(crate) key_column: String,
    /// The column for the header 'type'. Pass '' if the table has no such column.
    #[arg(long, value_name = "NAME", default_value = "type")]
    pub(crate) type_column: String,
    /// The column with the value.
    #[arg(long, value_name = "NAME", default_value = "payload")]
    pub(crate) payload_column: String,
}

#[derive(Args, Debug)]
pub(crate) struct RelayArgs {
    #[command(flatten)]
    pub(crate) outbox: OutboxArgs,
    /// The prefix of each topic name.
    #[arg(long, value_name = "TEXT", default_value = "outbox.event.")]
    pub(crate) topic_prefix: String,
    /// How long to wait after a poll that finds no rows.
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = parse_positive_duration)]
    pub(crate) poll: Duration,
    /// Serve /metrics at this address, without authentication.
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) shown: OutboxOutputArgs,
    /// List at most this many refused rows.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) limit: u32,
}

#[derive(Args, Debug)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(crate) shown: OutboxOutputArgs,
    /// Also send the rows that an earlier attempt may have stored.
    #[arg(long)]
    pub(crate) all: bool,
}

#[derive(Args, Debug)]
pub(crate) struct DiscardArgs {
    #[command(flatten)]
    pub(crate) shown: OutboxOutputArgs,
    /// The number of a row, as 'walser outbox status' shows it. Commas separate several.
    #[arg(long, value_name = "NUMBER", required = true, value_delimiter = ',')]
    pub(crate) row: Vec<i64>,
}
