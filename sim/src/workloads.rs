//! The clients of a run. Each seed has Kafka's producers, and a few of the other workloads.

mod actors;
mod amqp;
mod backups;
mod claims;
mod clients;
mod connection;
mod delays;
mod groups;
mod half_messages;
mod jetstream;
mod kafka;
mod log;
mod mirror;
mod mqtt;
mod nats;
mod shares;
mod stomp;
mod tracker;
mod transactions;

use self::clients::{Clients, spawn};
use crate::plan::Workload;
use crate::world::World;

/// Starts Kafka's basic producers and consumers, and each further workload of the plan, in the
/// clients' process.
pub(crate) fn start(world: &World) -> &'static Clients {
    let _entered = world.clients.runtime.enter();
    let clients = Clients::new(world);

    spawn(log::run(clients));
    for workload in &world.plan.workloads {
        match workload {
            Workload::Actors => spawn(actors::run(clients)),
            Workload::Amqp => spawn(amqp::run(clients)),
            Workload::Backups => spawn(backups::run(clients)),
            Workload::Claims => spawn(claims::run(clients)),
            Workload::Delays => spawn(delays::run(clients)),
            Workload::Groups => spawn(groups::run(clients)),
            Workload::HalfMessages => spawn(half_messages::run(clients)),
            Workload::JetStream => spawn(jetstream::run(clients)),
            Workload::Mqtt => spawn(mqtt::run(clients)),
            Workload::Purges => spawn(amqp::purges::run(clients)),
            Workload::Shares => spawn(shares::run(clients)),
            Workload::Stomp => spawn(stomp::run(clients)),
            Workload::Transactions => spawn(transactions::run(clients)),
        };
    }
    clients
}
