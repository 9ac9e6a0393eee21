//! Counts the connections of a protocol against its limits, and logs rejections.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::activity::{self, Registration};
use config::BrokerConfig;
use env::clock::Deadline;
use parking_lot::Mutex;
use security::{Caller, PoolReservation, ResourcePool};

/// The shortest time between two log lines about rejected connections. A flood of connections must
/// not fill the disk with log lines.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The limits on connections, each with the name of its setting for the log.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The limit on all connections.
    pub total: (usize, &'static str),
    /// The limit on the connections from one IP address.
    pub per_ip: (usize, &'static str),
}

impl ConnectionLimits {
    /// The limits of AMQP and of STOMP. `open_files_max` is the limit of the process, whose logs
    /// need descriptors too.
    #[must_use]
    pub fn for_amqp_and_stomp(config: &BrokerConfig, open_files_max: usize) -> ConnectionLimits {
        let total = (config.amqp.connections_max, "amqp.max.connections")
            .min((open_files_max / 2, "half of the limit on open files"));
        ConnectionLimits {
            total,
            ..ConnectionLimits::from_config(config)
        }
    }

    /// The connection limits of a protocol that can have very many clients. `configured` is the
    /// protocol's own limit, with the name of its setting. It is capped at three quarters of the
    /// process's open files, because logs and Kafka clients need descriptors too.
    #[must_use]
    pub fn capped_by_open_files(
        config: &BrokerConfig,
        configured: (usize, &'static str),
        open_files_max: usize,
    ) -> ConnectionLimits {
        let open_files_cap = (
            open_files_max / 4 * 3,
            "three quarters of the limit on open files",
        );
        ConnectionLimits {
            total: configured.min(open_files_cap),
            ..ConnectionLimits::from_config(config)
        }
    }

    /// The limits from `max.connections` and `max.connections.per.ip`.
    #[must_use]
    pub fn from_config(config: &BrokerConfig) -> ConnectionLimits {
        ConnectionLimits {
            total: (config.max_connections, "max.connections"),
            per_ip: (config.max_connections_per_ip, "max.connections.per.ip"),
        }
    }
}

/// The open connections of all listeners of one front end.
pub struct ConnectionCounter {
    pub(crate) protocol: &'static str,
    per_user: ResourcePool,
    limits: Box<dyn Fn(IpAddr) -> ConnectionLimits + Send + Sync>,
    gauge: Option<&'static AtomicUsize>,
    open: Mutex<OpenCounts>,
}

#[derive(Default)]
struct OpenCounts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
    /// The connections rejected since the last log line about them.
    rejected: u64,
    next_log_at: Option<Deadline>,
}

/// Counts a connection against the limits until it is dropped.
pub struct ConnectionPermit {
    counts: Arc<ConnectionCounter>,
    address: IpAddr,
    user_permit: Option<Box<PoolReservation>>,
    pub(crate) registration: Option<Registration>,
}

impl ConnectionCounter {
    /// Creates the connection counters of one protocol. `limits` is called for each connection, so
    /// that settings can change. `gauge` follows the number of open connections, for metrics.
    pub fn new(
        protocol: &'static str,
        limits: impl Fn(IpAddr) -> ConnectionLimits + Send + Sync + 'static,
        gauge: Option<&'static AtomicUsize>,
    ) -> Arc<ConnectionCounter> {
        Arc::new(ConnectionCounter {
            protocol,
            per_user: ResourcePool::default(),
            limits: Box::new(limits),
            gauge,
            open: Mutex::default(),
        })
    }

    /// The number of open connections.
    #[must_use]
    pub fn total(&self) -> usize {
        self.open.lock().total
    }

    /// Counts a connection against the per-user connection limit of its authenticated `caller`,
    /// until the returned permit is dropped. That limit is a share of the total limit.
    ///
    /// Returns `None`, and logs it, if the user has reached the limit. The connection then has to
    /// end.
    #[must_use]
    pub fn acquire_user_permit(&self, caller: &Caller) -> Option<PoolReservation> {
        let (max, setting_name) = (self.limits)(caller.address()).total;
        self.per_user.take(caller, 1, max).or_else(|| {
            broker::refusals::record_limit_hit(
                self.protocol,
                &format_args!("{} has its share of {setting_name}", caller.principal()),
            );
            None
        })
    }

    /// Returns an error message if the caller has reached its per-user connection limit. A
    /// handshake checks this before it accepts its client.
    #[must_use]
    pub fn user_limit_error(&self, caller: &Caller) -> Option<String> {
        let (_, setting_name) = (self.limits)(caller.address()).total;
        self.acquire_user_permit(caller)
            .is_none()
            .then(|| format!("the user has its share of {setting_name}"))
    }

    /// Takes a permit for a new connection from `peer`. Returns `None` if the total or the per-IP
    /// connection limit is reached. Each such rejection is counted, but logging is rate-limited.
    pub(crate) fn try_acquire(
        self: &Arc<ConnectionCounter>,
        peer: SocketAddr,
    ) -> Option<ConnectionPermit> {
        let address = peer.ip();
        let ConnectionLimits { total, per_ip } = (self.limits)(address);
        let mut open = self.open.lock();
        let from_address = open.by_address.get(&address).copied().unwrap_or(0);
        let exceeded = |count: usize, (max, setting_name)| (count >= max).then_some(setting_name);

        if let Some(limit) = exceeded(open.total, total).or(exceeded(from_address, per_ip)) {
            broker::refusals::count_limit_hit(self.protocol, limit);
            open.rejected += 1;
            if open.next_log_at.is_none_or(Deadline::has_passed) {
                tracing::warn!(%peer, limit, count = open.rejected, "connection refused: limit reached");
                open.rejected = 0;
                open.next_log_at = Some(Deadline::after(REJECTION_LOG_INTERVAL));
            }
            return None;
        }

        open.by_address.insert(address, from_address + 1);
        open.total += 1;
        if let Some(gauge) = self.gauge {
            gauge.fetch_add(1, Relaxed);
        }
        Some(ConnectionPermit {
            counts: self.clone(),
            address,
            user_permit: None,
            registration: None,
        })
    }
}

impl ConnectionPermit {
    /// Counts this connection against other connection limits, those of `counts`, instead of its
    /// present ones. `owner` is the user whose per-user limit applies, if any. Returns false, and
    /// changes nothing, if a limit is reached.
    pub fn move_to(&mut self, counts: &Arc<ConnectionCounter>, owner: Option<Arc<str>>) -> bool {
        // Only the IP address is counted, so the port does not matter.
        let Some(mut permit) = counts.try_acquire(SocketAddr::new(self.address, 0)) else {
            return false;
        };
        if owner.is_some() {
            let (max, _) = (counts.limits)(self.address).total;
            let Some(user_permit) = counts.per_user.take_for(owner, 1, max) else {
                return false;
            };
            permit.user_permit = Some(Box::new(user_permit));
        }
        permit.registration = self.registration.take();
        // Dropping the old permit releases the connection's place in the old counts.
        *self = permit;
        true
    }

    /// Records who has authenticated on the connection, for the operator's list of connections. The
    /// connection counts against the per-user connection limit of its first authenticated user
    /// only.
    ///
    /// Returns false if that limit is reached, and the connection has to end.
    pub fn assign_user(&mut self, caller: &Caller) -> bool {
        if let Some(user) = caller.user() {
            activity::record_user(user);
        }
        if self.user_permit.is_none() && caller.is_user() {
            self.user_permit = self.counts.acquire_user_permit(caller).map(Box::new);
            return self.user_permit.is_some();
        }
        true
    }

    /// Where the connection comes from.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.address
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut open = self.counts.open.lock();
        open.total -= 1;
        if let Some(gauge) = self.counts.gauge {
            gauge.fetch_sub(1, Relaxed);
        }
        // An address without connections keeps no entry.
        if let Some(count @ 2..) = open.by_address.remove(&self.address) {
            open.by_address.insert(self.address, count - 1);
        }
    }
}
