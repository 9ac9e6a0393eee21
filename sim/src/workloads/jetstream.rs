//! JetStream over NATS: four streams, each with its own clients and checks.
//!
//! A request that fails may still take effect, at any later time. So the checks rely only on what
//! was confirmed or read.

mod api;
mod publishes;
mod removals;
mod removed;
mod revisions;
mod work_queue;

use anyhow::Result;

use super::clients::{Clients, spawn};

/// The topics whose log start moves all the time.
pub(super) const TRIMMED_TOPICS: [&str; 3] =
    [removals::STREAM, revisions::STREAM, work_queue::STREAM];

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    clients.spawn_awaited("the updates of keys", revisions::run(clients));
    clients.spawn_awaited("the removals from a stream", removals::run(clients));
    spawn(publishes::run(clients));
    work_queue::run(clients).await
}
