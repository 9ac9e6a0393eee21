//! The arguments of `walser mqtt ...`

use std::ffi::OsString;

use clap::{Args, Subcommand};

use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::WithConsent;
use crate::verbs::protocols::importing::ImportConsent;
use crate::verbs::protocols::subscription::ReceiveArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum MqttVerb {
    /// Count sessions and retained messages, and show the MQTT topic mappings.
    Status(ConnectionArgs),
    /// List the sessions of connected and disconnected clients.
    Clients(ListClientsArgs),
    /// Show one session with its subscriptions.
    Describe(ClientArgs),
    /// Disconnect a client. Its will message is published, and the client may reconnect.
    Disconnect(ClientArgs),
    /// Disconnect a client and delete its session, with its subscriptions and queued messages.
    Forget(WithConsent<ClientArgs>),
    /// Publish one message.
    Publish(PublishArgs),
    /// Print the retained and new messages that match a topic filter.
    Subscribe {
        /// An MQTT topic filter, such as 'plant/+/temp'.
        filter: String,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
    /// List retained messages.
    Retained(RetainedArgs),
    /// Show one level of the tree of MQTT topics that have retained messages.
    Tree(TreeArgs),
    /// Import Mosquitto's users and ACLs, set mqtt.drop.denied, and print the settings for its
    /// listeners.
    Import {
        /// The mosquitto.conf file. The files that it refers to may also be in the same directory.
        file: std::path::PathBuf,
        #[command(flatten)]
        consent: ImportConsent,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ListClientsArgs {
    /// Only client ids that begin with this.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// List at most this many entries.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ClientArgs {
    /// The client id.
    pub(crate) client: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PublishArgs {
    /// The MQTT topic, such as plant/7/temp.
    pub(crate) name: String,
    /// The payload. With --retain, an empty payload deletes the retained message.
    #[arg(allow_negative_numbers = true)]
    pub(crate) payload: OsString,
    /// The quality of service.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub(crate) qos: u8,
    /// Retain the message for later subscribers.
    #[arg(long)]
    pub(crate) retain: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RetainedArgs {
    /// An MQTT topic filter, such as 'plant/+/temp'.
    #[arg(default_value = "#")]
    pub(crate) filter: String,
    /// List at most this many entries.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TreeArgs {
    /// The parent topic levels, such as plant/7.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
