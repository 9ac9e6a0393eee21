//! Accepts the connections of MQTT clients, and ends them when the node stops or cannot serve.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::clock::{sleep, timeout};
use env::net::Listener;
use gateway::Gateway;
use listeners::{ConnectionCounter, ConnectionLimits, ConnectionPermit, Tasks, Tls};

use super::handshake;
use crate::driver::leaving::{disconnect_all, disconnect_all_gracefully};
use crate::limits::{STOP_TIME, UNAVAILABLE_SECONDS_MAX};

/// The MQTT front end of a node.
pub struct Server {
    gateway: Arc<Gateway>,
    tasks: Tasks,
    counts: Arc<ConnectionCounter>,
    is_stopping: Arc<AtomicBool>,
}

impl Server {
    /// Starts a front end that does not listen yet. `open_files_max` is the limit of the process.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize) -> Server {
        let tasks = Tasks::default();
        let limits_gateway = gateway.clone();
        let limits = move |_| {
            let config = limits_gateway.config();
            ConnectionLimits::capped_by_open_files(
                &config,
                (config.mqtt.connections_max, "mqtt.max.connections"),
                open_files_max,
            )
        };
        tasks.spawn_supervised(
            &gateway.env().supervisor,
            evict_when_unavailable(gateway.clone()),
        );
        let counts = ConnectionCounter::new("mqtt", limits, Some(&crate::metrics::CONNECTIONS));
        Server {
            gateway,
            tasks,
            counts,
            is_stopping: Arc::default(),
        }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let gateway = self.gateway.clone();
        let counts = self.counts.clone();
        let is_stopping = self.is_stopping.clone();
        let serve = move |stream, peer: SocketAddr, permit: ConnectionPermit| {
            let is_open = !is_stopping.load(Ordering::Acquire);
            // Boxed, so that a connection does not keep the memory of its handshake.
            let handshaking = is_open
                .then(|| Box::pin(handshake::open(gateway.clone(), stream, peer, permit, tls)));
            async move {
                let Some(handshaking) = handshaking else {
                    return;
                };
                let Some((connection, permit)) = handshaking.await else {
                    return;
                };
                connection.run().await;
                drop(permit);
            }
        };

        listeners::SlowConsumerMonitor::limit_send_buffers(&listener);
        let connection_table = self.gateway.connections().clone();
        self.tasks
            .spawn_supervised(&self.gateway.env().supervisor, async move {
                listeners::accept_loop(&mut listener, &counts, Some(&connection_table), serve).await
            });
    }

    /// Stores all sessions, and ends all connections. Call it while the node still leads its
    /// partitions, because the sessions are written to them.
    pub async fn stop(self) {
        self.is_stopping.store(true, Ordering::Release);
        let storing = disconnect_all_gracefully(&self.gateway);
        // A node that has lost its cluster cannot store sessions. It waits only long enough to send
        // DISCONNECT.
        let is_unavailable = self.gateway.unavailable_reason().is_some();
        let wait = if is_unavailable {
            STOP_TIME / 20
        } else {
            STOP_TIME
        };
        timeout(wait, storing).await;
        self.tasks.stop().await;
    }
}

/// Disconnects all clients once the node has been unable to serve for too long, as in a network
/// partition. Its subscribers would otherwise wait for ever, because it still answers their pings.
async fn evict_when_unavailable(gateway: Arc<Gateway>) {
    const PERIOD: Duration = Duration::from_secs(1);
    let mut unavailable_seconds = 0;
    loop {
        sleep(PERIOD).await;
        unavailable_seconds = if gateway.unavailable_reason().is_some() {
            unavailable_seconds + 1
        } else {
            0
        };
        if unavailable_seconds == UNAVAILABLE_SECONDS_MAX {
            timeout(PERIOD, disconnect_all(&gateway)).await;
        }
    }
}
