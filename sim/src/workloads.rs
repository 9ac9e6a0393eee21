//! The clients of a run. Each seed has Kafka's producers, and a few of the other workloads.

mod actors;
mod amqp;
mod backups;
mod claims;
mod delays;
mod groups;
mod half_messages;
mod kafka;
mod ledger;
mod line;
mod log;
mod mirror;
mod mqtt;
mod shares;
mod stomp;
mod transactions;

use anyhow::Result;
use env::Env;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::ledger::{Ledger, Promise};
use crate::history;
use crate::plan::Plan;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Actors,
    Amqp,
    Backups,
    Claims,
    Delays,
    Groups,
    HalfMessages,
    Mqtt,
    Purges,
    Shares,
    Stomp,
    Transactions,
}

impl Workload {
    pub(crate) const ALL: [Workload; 10] = [
        Workload::Actors,
        Workload::Amqp,
        Workload::Backups,
        Workload::Delays,
        Workload::Groups,
        Workload::HalfMessages,
        Workload::Mqtt,
        Workload::Shares,
        Workload::Stomp,
        Workload::Transactions,
    ];

    /// Its name in the setting `protocols`.
    pub(crate) fn protocol(self) -> &'static str {
        match self {
            Workload::Actors => "nats",
            Workload::Amqp | Workload::Purges => "amqp",
            Workload::HalfMessages => "rocketmq-remoting",
            Workload::Mqtt => "mqtt",
            Workload::Stomp | Workload::Claims => "stomp",
            Workload::Backups
            | Workload::Delays
            | Workload::Groups
            | Workload::Shares
            | Workload::Transactions => "kafka",
        }
    }
}

/// What all clients share. It lives as long as the process.
pub(crate) struct Clients {
    env: Env,
    plan: &'static Plan,
    ledgers: Mutex<Vec<&'static Ledger>>,
    /// The clients that have to end, each with its name.
    finite: Mutex<Vec<(&'static str, JoinHandle<()>)>>,
}

impl Clients {
    pub(crate) fn start(world: &World) -> &'static Clients {
        let _entered = world.clients.runtime.enter();
        let clients = leak(Clients {
            env: world.clients.env.clone(),
            plan: world.plan,
            ledgers: Mutex::default(),
            finite: Mutex::default(),
        });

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
                Workload::Mqtt => spawn(mqtt::run(clients)),
                Workload::Purges => spawn(amqp::purges::run(clients)),
                Workload::Shares => spawn(shares::run(clients)),
                Workload::Stomp => spawn(stomp::run(clients)),
                Workload::Transactions => spawn(transactions::run(clients)),
            };
        }
        clients
    }

    /// Waits until each workload has confirmed and delivered a new message.
    pub(crate) fn demand_progress(&self, world: &mut World, goal: &str) -> Result<()> {
        self.demand_progress_unless(world, goal, |_| false)
    }

    /// Like [`Clients::demand_progress`], but also ends when the cluster has a reason to wait.
    pub(crate) fn demand_progress_unless(
        &self,
        world: &mut World,
        goal: &str,
        may_wait: impl Fn(&World) -> bool,
    ) -> Result<()> {
        self.ledgers.lock().iter().for_each(|ledger| ledger.forget_progress());
        world.run_until(goal, |world| {
            if may_wait(world) {
                return Ok(());
            }
            self.ledgers.lock().iter().try_for_each(|ledger| ledger.check_progress())
        })
    }

    /// Stops the writers, and waits until all confirmed messages have arrived.
    pub(crate) fn finish(&self, world: &mut World) -> Result<()> {
        self.ledgers.lock().iter().for_each(|ledger| ledger.close());

        world.run_until("all confirmed messages have arrived", |_| {
            self.ledgers.lock().iter().try_for_each(|ledger| ledger.check_complete())?;
            for (name, task) in self.finite.lock().iter() {
                anyhow::ensure!(task.is_finished(), "{name} has not finished");
            }
            Ok(())
        })
    }

    /// A workload creates its ledgers before it first waits, so that no check misses them.
    fn ledger(&self, name: &'static str, promise: Promise) -> &'static Ledger {
        let ledger = leak(Ledger::new(name, promise));
        self.ledgers.lock().push(ledger);
        ledger
    }

    /// For a client from [`Clients::spawn_finite`].
    async fn until_others_have_finished(&self) {
        while self.finite.lock().iter().filter(|(_, task)| !task.is_finished()).count() > 1 {
            line::pause().await;
        }
    }

    /// Starts a client that has to end before the run does.
    fn spawn_finite(
        &self,
        name: &'static str,
        client: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        self.finite.lock().push((name, spawn(client)));
    }
}

/// Starts a client. One that gives up ends the run.
fn spawn(client: impl Future<Output = Result<()>> + Send + 'static) -> JoinHandle<()> {
    env::spawn(async {
        if let Err(error) = client.await {
            history::end(Err(error.context("a client has given up")));
        }
    })
}

fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}
