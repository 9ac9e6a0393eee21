//! `walser connection ...`, `walser backlog`, `walser route` and `walser message drops`.

use clap::{Args, Subcommand};

use super::remote::Remote;

#[derive(Debug, Subcommand)]
pub(crate) enum ConnectionVerb {
    /// List the connections of all nodes: who, from where, how much, and what they use.
    List(ListConnectionsArgs),
    /// End a connection, as if its client had vanished. Most clients connect again.
    Close(CloseArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ListConnectionsArgs {
    /// Only those with this text in their client id or address.
    pub(crate) text: Option<String>,
    /// Only those of kafka, rocketmq, remoting, mqtt, amqp, stomp, nats or http.
    #[arg(long, value_name = "NAME")]
    pub(crate) protocol: Option<String>,
    /// Only those of this user. --user is the command's own login.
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
    /// Its id in the list.
    pub(crate) id: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct BacklogArgs {
    /// Only readers with this text in their name.
    pub(crate) text: Option<String>,
    /// Only group, share-group, queue, mqtt-session, mqtt-share, reminders, notices or mirror.
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Only readers of this topic.
    #[arg(long)]
    pub(crate) topic: Option<String>,
    /// Show the oldest 100 messages of this reader instead, without taking them.
    #[arg(long, value_name = "READER", conflicts_with_all = ["text", "skip"])]
    pub(crate) peek: Option<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DropsArgs {
    /// Only those with this text, such as a reason or a topic.
    pub(crate) text: Option<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RouteArgs {
    /// The topic, the name in MQTT, or the subject in NATS.
    pub(crate) to: Option<String>,
    /// The publisher's protocol: kafka, rocketmq, http, amqp, stomp, mqtt or nats.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "kafka",
        default_value_if("exchange", clap::builder::ArgPredicate::IsPresent, "amqp")
    )]
    pub(crate) protocol: String,
    /// The exchange in AMQP.
    #[arg(long, value_name = "NAME")]
    pub(crate) exchange: Option<String>,
    /// The record's key, or the routing key.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// A header. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = super::values::text_header)]
    pub(crate) header: Vec<(String, String)>,
    /// The virtual host in AMQP.
    #[arg(long, value_name = "NAME")]
    pub(crate) vhost: Option<String>,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// A page of a list.
#[derive(Args, Debug)]
pub(crate) struct PageArgs {
    /// Show at most this many rows.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub(crate) max: usize,
    /// Leave out this many rows.
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) skip: usize,
    #[command(flatten)]
    pub(crate) remote: Remote,
}
