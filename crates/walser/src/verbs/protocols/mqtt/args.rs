//! The arguments of `walser mqtt ...`

use std::ffi::OsString;

use clap::{Args, Subcommand};

use crate::cli::preview::WithDryRun;
use crate::cli::remote::Remote;
use crate::verbs::protocols::importing::ImportConsent;
use crate::verbs::protocols::subscription::ReceiveArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum MqttVerb {
    /// Count sessions and retained messages, and show the rules that map names to topics.
    Status(Remote),
    /// List the sessions, with and without a connection.
    Clients(ListClientsArgs),
    /// Show one session with its subscriptions.
    Describe(ClientArgs),
    /// End the connection of a client. Its will is published, and it may connect again.
    Disconnect(ClientArgs),
    /// End the connection and the session of a client. It loses its subscriptions and what waits for it.
    Forget(WithDryRun<ClientArgs>),
    /// Publish one message.
    Publish(PublishArgs),
    /// Print the retained and the new messages of a filter.
    Subscribe {
        /// A filter, such as 'plant/+/temp'.
        filter: String,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
    /// List retained messages.
    Retained(RetainedArgs),
    /// Show one level of the tree of retained names.
    Tree(TreeArgs),
    /// Take over the users and rules of Mosquitto, set mqtt.drop.denied, and print the settings for its listeners.
    Import {
        /// Its mosquitto.conf. The files that it names may also lie beside it.
        file: std::path::PathBuf,
        #[command(flatten)]
        consent: ImportConsent,
        #[command(flatten)]
        remote: Remote,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ListClientsArgs {
    /// Only client ids that begin with this.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Stop after so many.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct ClientArgs {
    /// The client id.
    pub(crate) client: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct PublishArgs {
    /// The name, such as plant/7/temp.
    pub(crate) name: String,
    /// The payload. With --retain, an empty one deletes the retained message.
    #[arg(allow_negative_numbers = true)]
    pub(crate) payload: OsString,
    /// The quality of service.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub(crate) qos: u8,
    /// Keep it for later subscribers.
    #[arg(long)]
    pub(crate) retain: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct RetainedArgs {
    /// A filter, such as 'plant/+/temp'.
    #[arg(default_value = "#")]
    pub(crate) filter: String,
    /// Stop after so many.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) max: usize,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct TreeArgs {
    /// The levels above it, such as plant/7.
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}
