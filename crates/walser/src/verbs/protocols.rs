//! The list of the protocols' commands.
//!
//! Each protocol has its verbs in `protocols/NAME.rs`, and their arguments in
//! `protocols/NAME/args.rs`. `importing` and `subscription` have the code that several protocols
//! share.

#[cfg(any(feature = "amqp", feature = "stomp"))]
mod amqp;
#[cfg(any(feature = "amqp", feature = "mqtt", feature = "stomp"))]
mod importing;
#[cfg(feature = "mqtt")]
mod mqtt;
#[cfg(feature = "nats")]
pub(super) mod nats;
mod notify;
#[cfg(any(
    feature = "amqp",
    feature = "mqtt",
    feature = "nats",
    feature = "stomp"
))]
mod subscription;

use clap::Subcommand;

use crate::failure::Failure;

// These commands appear at the top level of `walser --help`, in this order. A doc comment here
// would become a help text.
#[derive(Debug, Subcommand)]
pub(crate) enum ProtocolVerb {
    /// Show and change the exchanges, bindings and queues of AMQP and STOMP.
    #[cfg(any(feature = "amqp", feature = "stomp"))]
    #[command(subcommand)]
    Amqp(amqp::args::AmqpVerb),
    /// Show MQTT clients and retained messages; publish, subscribe and disconnect.
    #[cfg(feature = "mqtt")]
    #[command(subcommand)]
    Mqtt(mqtt::args::MqttVerb),
    /// Publish and subscribe to NATS subjects.
    #[cfg(feature = "nats")]
    #[command(subcommand)]
    Nats(nats::args::NatsVerb),
    /// Declare, list and call NATS services and their actors.
    #[cfg(feature = "nats")]
    #[command(subcommand)]
    Service(nats::args::ServiceVerb),
    /// Send notifications to users who have consented to them.
    #[command(subcommand)]
    Notify(notify::args::NotifyVerb),
}

/// Runs a subcommand of one of the protocols other than Kafka.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: ProtocolVerb) -> Result<(), Failure> {
    match verb {
        #[cfg(any(feature = "amqp", feature = "stomp"))]
        ProtocolVerb::Amqp(verb) => amqp::run(verb).await,
        #[cfg(feature = "mqtt")]
        ProtocolVerb::Mqtt(verb) => mqtt::run(verb).await,
        #[cfg(feature = "nats")]
        ProtocolVerb::Nats(verb) => nats::run(verb).await,
        #[cfg(feature = "nats")]
        ProtocolVerb::Service(verb) => nats::run_service(verb).await,
        ProtocolVerb::Notify(verb) => notify::run(verb).await,
    }
}
