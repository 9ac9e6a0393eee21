//! `walser connection ...`, `walser backlog`, `walser route` and `walser message drops`.

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ConnectionVerb {
    /// List the connections of all nodes, with their user, address, traffic and the resources they
    /// use.
    List(ListConnectionsArgs),
    /// Close a connection as if its client had disappeared. Most clients reconnect.
    Close(CloseArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListConnectionsArgs {
    /// Only connections whose client id or address contains this text.
    pub(crate) text: Option<String>,
    /// Only connections of this protocol: kafka, rocketmq, remoting, mqtt, amqp, stomp, nats or
    /// http.
    #[arg(long, value_name = "NAME")]
    pub(crate) protocol: Option<String>,
    /// Only connections of this user. In contrast, --user sets the user that this command
    /// authenticates as.
    #[arg(long, value_name = "NAME")]
    pub(crate) of_user: Option<String>,
    /// Show the busiest first, instead of the oldest.
    #[arg(long)]
    pub(crate) busiest: bool,
    #[command(flatten)]
    pub(crate) page: PageArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CloseArgs {
    /// The connection id, as 'walser connection list' shows it.
    pub(crate) id: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct BacklogArgs {
    /// Only consumers whose name contains this text.
    pub(crate) text: Option<String>,
    /// Only consumers of this kind: group, share-group, queue, mqtt-session, mqtt-share, jetstream,
    /// reminders, notices or mirror.
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Only consumers of this topic.
    #[arg(long)]
    pub(crate) topic: Option<String>,
    /// Show the oldest 100 messages that wait for this consumer instead, without consuming them.
    #[arg(long, value_name = "READER", conflicts_with_all = ["text", "skip"])]
    pub(crate) peek: Option<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DropsArgs {
    /// Only entries that contain this text, such as a reason or a topic.
    pub(crate) text: Option<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RouteArgs {
    /// The Kafka topic, MQTT topic or NATS subject.
    pub(crate) to: Option<String>,
    /// The publisher's protocol: kafka, rocketmq, http, amqp, stomp, mqtt or nats.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "kafka",
        default_value_if("exchange", clap::builder::ArgPredicate::IsPresent, "amqp")
    )]
    pub(crate) protocol: String,
    /// The AMQP exchange.
    #[arg(long, value_name = "NAME")]
    pub(crate) exchange: Option<String>,
    /// The record's key, or the routing key.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// A header. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::values::parse_text_header)]
    pub(crate) header: Vec<(String, String)>,
    /// The AMQP virtual host.
    #[arg(long, value_name = "NAME")]
    pub(crate) vhost: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// A page of a list.
#[derive(Args, Debug)]
pub(crate) struct PageArgs {
    /// Show at most this many rows.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub(crate) max: usize,
    /// Skip this many rows first.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) skip: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
