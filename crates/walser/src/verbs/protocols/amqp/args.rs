//! The arguments of `walser amqp ...`

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::WithConsent;
use crate::cli::values::parse_text_header;
use crate::verbs::protocols::importing::ImportConsent;
use crate::verbs::protocols::subscription::ReceiveArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum AmqpVerb {
    /// List the queues, with their messages and consumers.
    Queues(ListQueuesArgs),
    /// List the exchanges.
    Exchanges(HostsArgs),
    /// List the bindings.
    Bindings(HostsArgs),
    /// List the consumers of queues.
    Consumers(ListQueuesArgs),
    /// Publish one message, and wait until its queues have stored it.
    Publish(PublishMessageArgs),
    /// Consume and print the messages of a queue. To look without consuming, use 'backlog --peek'.
    Consume(ConsumeQueueArgs),
    /// Declare, purge or delete a queue.
    #[command(subcommand)]
    Queue(QueueVerb),
    /// Declare or delete an exchange.
    #[command(subcommand)]
    Exchange(ExchangeVerb),
    /// Bind a queue, or another exchange, to an exchange.
    Bind(BindArgs),
    /// Remove a binding.
    Unbind(BindArgs),
    /// List, add or delete virtual hosts.
    #[command(subcommand)]
    Vhost(HostVerb),
    /// List, set or delete policies.
    #[command(subcommand)]
    Policy(PolicyVerb),
    /// Import a RabbitMQ definitions file, including its users, permissions and policies.
    Import(ImportDefinitionsArgs),
    /// Print a RabbitMQ definitions file. It contains the hashes of imported passwords.
    Export(HostsArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyVerb {
    /// List the policies.
    List(HostsArgs),
    /// Add or replace a policy. The policy also applies to existing queues.
    Set(WithConsent<SetPolicyArgs>),
    /// Delete a policy.
    Delete(WithConsent<NameArgs>),
}

#[derive(Args, Debug)]
pub(crate) struct SetPolicyArgs {
    #[command(flatten)]
    pub(crate) policy: NameArgs,
    /// A regular expression for the names of queues or exchanges, such as '^orders'.
    pub(crate) pattern: String,
    /// The policy's definition, such as dead-letter-exchange=dead.
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_argument)]
    pub(crate) keys: Vec<(String, Value)>,
    /// What the policy applies to.
    #[arg(long, value_name = "KIND", default_value = "all", value_parser = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"])]
    pub(crate) apply_to: String,
    /// The priority. If several policies match, only the policy with the highest priority applies.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    pub(crate) priority: i64,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QueueVerb {
    /// Declare a durable queue. If a topic with that name exists, the queue consumes from the
    /// topic.
    Declare(DeclareQueueArgs),
    /// Delete the messages that are waiting for a consumer.
    Purge(WithConsent<NameArgs>),
    /// Delete a queue with its messages. A topic that existed before the queue is kept.
    Delete(WithConsent<NameArgs>),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExchangeVerb {
    /// Declare a durable exchange.
    Declare(DeclareExchangeArgs),
    /// Delete an exchange with its bindings.
    Delete(NameArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum HostVerb {
    /// List the virtual hosts.
    List(ConnectionArgs),
    /// Add a virtual host.
    Add {
        #[command(flatten)]
        host: HostArgs,
        /// The type of queues that are declared without a type. Also changes the default of an
        /// existing virtual host.
        #[arg(long, value_name = "TYPE", value_parser = ["classic", "quorum"])]
        default_queue_type: Option<String>,
    },
    /// Delete a virtual host that has no queues.
    Delete(HostArgs),
}

#[derive(Args, Debug)]
pub(crate) struct HostsArgs {
    /// Only this virtual host.
    #[arg(long, value_name = "NAME")]
    pub(crate) vhost: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ListQueuesArgs {
    /// Only queues whose names begin with this.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) of: HostsArgs,
}

#[derive(Args, Debug)]
pub(crate) struct HostArgs {
    /// The name.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct InHostArgs {
    /// The virtual host.
    #[arg(long, value_name = "NAME", default_value = "/")]
    pub(crate) vhost: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct NameArgs {
    /// The name.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) of: InHostArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DeclareQueueArgs {
    #[command(flatten)]
    pub(crate) queue: NameArgs,
    /// An argument, such as x-message-ttl=60000. To pass a number, true or false as a string, put
    /// it in double quotes. Can be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_argument)]
    pub(crate) arguments: Vec<(String, Value)>,
}

#[derive(Args, Debug)]
pub(crate) struct DeclareExchangeArgs {
    #[command(flatten)]
    pub(crate) exchange: NameArgs,
    /// The exchange type.
    #[arg(long = "type", value_name = "TYPE", default_value = "direct", value_parser = ["direct", "fanout", "topic", "headers", "x-delayed-message", "x-consistent-hash"])]
    pub(crate) kind: String,
    /// An argument, such as alternate-exchange=rest. Can be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_argument)]
    pub(crate) arguments: Vec<(String, Value)>,
}

#[derive(Args, Debug)]
pub(crate) struct BindArgs {
    /// The exchange.
    pub(crate) source: String,
    /// The queue.
    pub(crate) destination: String,
    /// The destination is an exchange.
    #[arg(long)]
    pub(crate) to_exchange: bool,
    /// The routing key, or a pattern such as 'orders.#'.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) key: String,
    /// An argument, such as x-match=any. Can be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_argument)]
    pub(crate) arguments: Vec<(String, Value)>,
    #[command(flatten)]
    pub(crate) of: InHostArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ImportDefinitionsArgs {
    /// The file from 'rabbitmqctl export_definitions', or - for standard input.
    pub(crate) file: PathBuf,
    /// The virtual host for entries that do not specify one.
    #[arg(long, value_name = "NAME", default_value = "/")]
    pub(crate) vhost: String,
    /// Import only virtual hosts, exchanges, queues and bindings, and no users, permissions or
    /// policies.
    #[arg(long)]
    pub(crate) topology_only: bool,
    #[command(flatten)]
    pub(crate) consent: ImportConsent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Parses an AMQP argument, `NAME=VALUE`. A value that is valid JSON keeps its type, and any other
/// is a string.
fn parse_argument(text: &str) -> Result<(String, Value), &'static str> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.trim().is_empty())
        .ok_or("write NAME=VALUE")?;
    Ok((
        name.trim().to_owned(),
        serde_json::from_str(value).unwrap_or_else(|_| value.trim().into()),
    ))
}

#[derive(Args, Debug)]
pub(crate) struct PublishMessageArgs {
    /// The routing key, or the queue.
    pub(crate) key: String,
    /// The body.
    pub(crate) body: String,
    /// The exchange.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) exchange: String,
    /// A header. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_text_header)]
    pub(crate) header: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) of: InHostArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ConsumeQueueArgs {
    /// The queue. With --exchange, a binding key such as 'orders.#'.
    pub(crate) name: String,
    /// Receive messages from this exchange, through a temporary queue.
    #[arg(long, value_name = "NAME")]
    pub(crate) exchange: Option<String>,
    /// The virtual host.
    #[arg(long, value_name = "NAME", default_value = "/")]
    pub(crate) vhost: String,
    #[command(flatten)]
    pub(crate) receive: ReceiveArgs,
}
