//! Accepts the connections of MQTT clients, and ends them when the node stops or cannot serve.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::clock::{sleep, timeout};
use env::net::Listener;
use gateway::Gateway;
use listeners::{ConnectionPermit, Counts, Limits, Tasks, Tls};

use super::handshake;
use crate::driver::leaving::{drop_sessions, store_sessions};
use crate::limits::{OBSTACLE_SECONDS_MAX, STOP_TIME};

/// The MQTT front end of a node.
pub struct Server {
    gateway: Arc<Gateway>,
    tasks: Tasks,
    counts: Arc<Counts>,
    is_stopping: Arc<AtomicBool>,
}

impl Server {
    /// Starts a front end that does not listen yet. `open_files_max` is the limit of the process.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize) -> Server {
        let tasks = Tasks::default();
        let of_limits = gateway.clone();
        let limits = move |_| {
            let config = of_limits.config();
            Limits::of_many(
                &config,
                (config.mqtt.connections_max, "mqtt.max.connections"),
                open_files_max,
            )
        };
        tasks.spawn_supervised(&gateway.env().supervisor, evict_when_cut_off(gateway.clone()));
        let counts = Counts::new("mqtt", limits, Some(&crate::metrics::CONNECTIONS));
        Server { gateway, tasks, counts, is_stopping: Arc::default() }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let gateway = self.gateway.clone();
        let counts = self.counts.clone();
        let is_stopping = self.is_stopping.clone();
        let serve = move |stream, peer: SocketAddr, place: ConnectionPermit| {
            let is_open = !is_stopping.load(Ordering::Acquire);
            // Boxed, so that a connection does not keep the memory of its handshake.
            let opening = is_open
                .then(|| Box::pin(handshake::open(gateway.clone(), stream, peer, place, tls)));
            async move {
                let Some(opening) = opening else { return };
                let Some((connection, place)) = opening.await else { return };
                connection.run().await;
                drop(place);
            }
        };

        listeners::Backlog::prepare(&listener);
        let table = self.gateway.connections().clone();
        self.tasks.spawn_supervised(&self.gateway.env().supervisor, async move {
            listeners::accept(&mut listener, &counts, Some(&table), serve).await
        });
    }

    /// Stores all sessions, and ends all connections. The node still has to lead its partitions.
    pub async fn stop(self) {
        self.is_stopping.store(true, Ordering::Release);
        let storing = store_sessions(&self.gateway);
        // Without its cluster, the node can only send DISCONNECT.
        let wait = if self.gateway.obstacle().is_some() { STOP_TIME / 20 } else { STOP_TIME };
        timeout(wait, storing).await;
        self.tasks.stop().await;
    }
}

/// Ends all sessions of a node that stays cut off. Its subscribers would wait for ever, because it still answers their pings.
async fn evict_when_cut_off(gateway: Arc<Gateway>) {
    const PERIOD: Duration = Duration::from_secs(1);
    let mut seconds = 0;
    loop {
        sleep(PERIOD).await;
        seconds = if gateway.obstacle().is_some() { seconds + 1 } else { 0 };
        if seconds == OBSTACLE_SECONDS_MAX {
            timeout(PERIOD, drop_sessions(&gateway)).await;
        }
    }
}
