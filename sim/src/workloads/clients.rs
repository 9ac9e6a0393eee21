//! What the clients of all workloads share: their environment, their delivery trackers and their
//! tasks.

use anyhow::{Context, Result};
use broker::config::Protocol;
use env::Env;
use parking_lot::Mutex;
use tokio::io::BufReader;
use tokio::task::JoinHandle;

use super::connection::{ClientStream, random_pause, retry};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::network::address;
use crate::plan::Plan;
use crate::world::World;
use crate::{history, random};

/// What all clients share. It lives as long as the process.
pub(crate) struct Clients {
    pub(super) env: Env,
    pub(super) plan: &'static Plan,
    trackers: Mutex<Vec<&'static DeliveryTracker>>,
    /// The client tasks that have to finish before the run ends, each with its name.
    awaited_tasks: Mutex<Vec<(&'static str, JoinHandle<()>)>>,
}

impl Clients {
    pub(super) fn new(world: &World) -> &'static Clients {
        leak(Clients {
            env: world.clients.env.clone(),
            plan: world.plan,
            trackers: Mutex::default(),
            awaited_tasks: Mutex::default(),
        })
    }

    /// Connects to a random node of the main cluster. Returns the node's id and the stream.
    pub(super) async fn connect_to_any(&self, protocol: Protocol) -> Result<(usize, ClientStream)> {
        let node = 1 + random::below(self.plan.size);
        Ok((
            node,
            BufReader::new(self.env.net.connect(address(node, protocol.port)).await?),
        ))
    }

    /// Runs `session` on a connection to a random node, and again on a new connection until it
    /// succeeds. `client` names it in the log.
    pub(super) async fn run_with_reconnect<F: Future<Output = Result<()>>>(
        &self,
        client: &str,
        protocol: Protocol,
        session: impl Fn(ClientStream) -> F,
    ) {
        retry(client, || async {
            let (node, stream) = self.connect_to_any(protocol).await?;
            tracing::debug!("{client} connects to node {node}");
            session(stream)
                .await
                .with_context(|| format!("node {node}"))
        })
        .await;
    }

    /// Waits until each workload has confirmed and delivered a new message.
    pub(crate) fn wait_for_progress(&self, world: &mut World, goal: &str) -> Result<()> {
        self.wait_for_progress_unless(world, goal, |_| false)
    }

    /// Runs the simulation until each workload has had a new message acknowledged and delivered, or
    /// until `is_excused` holds. `goal` names this step in the history.
    pub(crate) fn wait_for_progress_unless(
        &self,
        world: &mut World,
        goal: &str,
        is_excused: impl Fn(&World) -> bool,
    ) -> Result<()> {
        self.trackers
            .lock()
            .iter()
            .for_each(|tracker| tracker.reset_progress());
        world.run_until(goal, |world| {
            if is_excused(world) {
                return Ok(());
            }
            self.trackers
                .lock()
                .iter()
                .try_for_each(|tracker| tracker.check_progress())
        })
    }

    /// Stops the producers, and runs the simulation until all acknowledged messages have arrived
    /// and all clients that have to finish have done so.
    pub(crate) fn finish(&self, world: &mut World) -> Result<()> {
        self.trackers
            .lock()
            .iter()
            .for_each(|tracker| tracker.close());

        world.run_until("all confirmed messages have arrived", |_| {
            self.trackers
                .lock()
                .iter()
                .try_for_each(|tracker| tracker.check_complete())?;
            for (name, task) in self.awaited_tasks.lock().iter() {
                anyhow::ensure!(task.is_finished(), "{name} has not finished");
            }
            Ok(())
        })
    }

    /// Registers a tracker for a stream of messages. A workload does that before it first waits, so
    /// that no check misses the tracker.
    pub(super) fn add_tracker(
        &self,
        name: &'static str,
        guarantee: Guarantee,
    ) -> &'static DeliveryTracker {
        let tracker = leak(DeliveryTracker::new(name, guarantee));
        self.trackers.lock().push(tracker);
        tracker
    }

    /// Waits until the caller is the last unfinished task of [`Clients::spawn_awaited`].
    pub(super) async fn wait_for_other_tasks(&self) {
        while self
            .awaited_tasks
            .lock()
            .iter()
            .filter(|(_, task)| !task.is_finished())
            .count()
            > 1
        {
            random_pause().await;
        }
    }

    /// Starts a client that has to end before the run does.
    pub(super) fn spawn_awaited(
        &self,
        name: &'static str,
        client: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        self.awaited_tasks.lock().push((name, spawn(client)));
    }
}

/// Starts a client's task. If it returns an error, the whole simulation fails.
pub(super) fn spawn(client: impl Future<Output = Result<()>> + Send + 'static) -> JoinHandle<()> {
    env::spawn(async {
        if let Err(error) = client.await {
            history::exit_with(Err(error.context("a client has given up")));
        }
    })
}

pub(super) fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}
