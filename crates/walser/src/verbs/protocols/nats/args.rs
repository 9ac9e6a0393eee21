//! The arguments of `walser service ...` and `walser nats ...`

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use crate::cli::connection::ConnectionArgs;
use crate::cli::parse_positive_duration;
use crate::verbs::protocols::subscription::ReceiveArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceVerb {
    /// Declare a subject pattern as actors, timed pushes or stored events, or change its options.
    Declare(DeclareArgs),
    /// List the declared services with their workers, rates and errors.
    List(ConnectionArgs),
    /// List the running applications that use the NATS services API.
    Instances(ConnectionArgs),
    /// List the live actors of a service, the busiest first.
    Actors {
        /// The pattern of the service.
        pattern: String,
        /// List at most this many actors, up to 10000.
        #[arg(long, value_name = "N", default_value_t = 100)]
        max: usize,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show the state and the reminders that an actor has stored.
    State {
        /// A subject that reaches the actor.
        subject: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Send a request, and print its reply.
    Call(CallArgs),
    /// Delete a service declaration. Its topic, and the states and reminders of its actors, are
    /// kept.
    Delete {
        /// The pattern of the service.
        pattern: String,
        /// Delete the states and reminders too. That cannot be undone.
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        consent: crate::cli::loss_consent::LossConsent,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum NatsVerb {
    /// Publish one message.
    Publish {
        /// The subject.
        subject: String,
        /// The payload.
        #[arg(allow_negative_numbers = true)]
        payload: OsString,
        /// A header. Can be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = parse_nats_header)]
        header: Vec<(String, String)>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print new messages whose subject matches a filter.
    Subscribe {
        /// A subject filter, such as 'prices.>'.
        filter: String,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("kind").required(true).args(["keyed", "serial", "per_session", "every", "topic"]))]
pub(crate) struct DeclareArgs {
    /// The subjects, such as 'cart.*' or 'bids.>'. Quote the pattern, or the shell interprets the
    /// wildcards.
    pub(crate) pattern: String,
    /// One actor for each subject token that matches the pattern's first *.
    #[arg(long)]
    pub(crate) keyed: bool,
    /// One actor for all subjects, so that no two calls overlap.
    #[arg(long)]
    pub(crate) serial: bool,
    /// One actor for each connection that calls.
    #[arg(long)]
    pub(crate) per_session: bool,
    /// At this interval, such as 1s, call a worker for each subject that has subscribers, and push
    /// the result to the subscribers.
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration)]
    pub(crate) every: Option<Duration>,
    /// Store the messages in this topic, and deliver them to subscribers from the topic.
    #[arg(long, value_name = "NAME")]
    pub(crate) topic: Option<String>,
    /// Store the actors' states, reminders and replies.
    #[arg(long, conflicts_with_all = ["per_session", "every", "topic"])]
    pub(crate) durable: bool,
    /// Deactivate an actor after this time without a call. 15m by default.
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration, conflicts_with_all = ["every", "topic"])]
    pub(crate) idle: Option<Duration>,
    /// How long a call may wait for its actor, and how long it may run. 30s by default.
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration, conflicts_with_all = ["every", "topic"])]
    pub(crate) timeout: Option<Duration>,
    /// The maximum number of calls that can wait for one actor. 1024 by default.
    #[arg(long, value_name = "N", conflicts_with_all = ["every", "topic"])]
    pub(crate) mailbox: Option<u32>,
    /// Do not push results with an empty payload.
    #[arg(long, conflicts_with_all = ["keyed", "serial", "per_session", "topic"])]
    pub(crate) mute_empty: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CallArgs {
    /// The subject, such as cart.ada.
    pub(crate) subject: String,
    /// The payload.
    #[arg(
        default_value = "",
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    pub(crate) payload: OsString,
    /// A header as NAME=VALUE or 'NAME: VALUE'. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_nats_header)]
    pub(crate) header: Vec<(String, String)>,
    /// An idempotency key that makes the call safe to retry. Sent as the header Nats-Msg-Id.
    #[arg(long)]
    pub(crate) id: Option<String>,
    /// How long to wait for the reply.
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration, default_value = "10s")]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Parses a NATS header, `NAME=VALUE` or `NAME: VALUE`. The name must be printable ASCII.
fn parse_nats_header(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once(['=', ':'])
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()));
    pair.filter(|(name, _)| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic()))
        .ok_or("write NAME=VALUE, with a name of ASCII characters without a space")
}
