//! Notices for people who have agreed to them. docs/design/notify.md has the reasons.
//!
//! An application's server acts through its [`NotifyAgent`], and an end user through a
//! [`Subscriber`]. Both check their input here, against the templates in the metadata. The ledger
//! at the leader of the user's partition then decides.

mod admin;
mod agent;
mod catalog;
mod driver;
mod failure;
mod input;
mod metrics;
mod sending;
mod streams;
mod subscriber;
mod tokens;
mod users;
mod views;

use std::sync::Arc;

pub use channels::Channels;
use gateway::Gateway;
pub use ledger::{Filter, Summary};
pub use templates::{Definition, Rendering};

pub use self::admin::request::NotifyRequest;
#[cfg(feature = "http")]
pub use self::admin::{routes::routes, user_routes::user_routes};
pub use self::agent::NotifyAgent;
use self::driver::client::LedgerClient;
use self::driver::sender;
pub use self::input::{Cancel, Contact, Data, Moment, Prompted, Sending};
pub use self::metrics::METRICS;
pub use self::subscriber::Subscriber;
pub use self::views::{
    App, Broadcast, Cancelled, Export, Message, Paged, Results, Template, Token,
};

/// Starts the notification service on a node: the state of the `__notify` partitions that it leads,
/// a delivery task for each of the `channels`, and the admin handler and metrics.
pub fn attach(gateway: &Gateway, channels: Channels) {
    let internal_client = gateway.internal_client();
    let ledgers = Arc::new(LedgerClient::new(internal_client.clone(), channels));
    internal_client
        .router
        .serve(&ledgers, LedgerClient::handle_request);
    internal_client.run_coordinator(&ledgers.ledgers.coordinator);
    internal_client.spawn(sender::warn_about_stuck_deliveries(ledgers.clone()));
    for channel in ledgers.channels.iter() {
        internal_client.spawn(sender::run_sender(ledgers.clone(), channel.clone()));
    }

    gateway.attach_extension(&ledgers);
    insight::register_protocol(gateway, Arc::new(driver::inspect::NotifyBacklogs));
    gateway.register_admin_handler::<NotifyRequest>();
    gateway.add_metrics(METRICS);
}

/// Stops the delivery attempts of all channels, and waits a little for those that run. One that is
/// interrupted is repeated, or ends as unknown.
pub async fn finish_attempts(gateway: &Gateway) {
    sender::stop_senders(&gateway.extension::<LedgerClient>()).await;
}
