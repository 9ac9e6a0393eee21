//! Counts the connections of a front end against its limits, and logs refusals.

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
use security::{Caller, Pool, Portion};

/// The shortest time between two log lines about refusals. A flood of connections must not fill the
/// disk with log lines.
const REFUSALS_PERIOD: Duration = Duration::from_secs(10);

/// The limits on connections, each with the name of its setting for the log.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The limit on all connections.
    pub total: (usize, &'static str),
    /// The limit on the connections from one IP address.
    pub of_address: (usize, &'static str),
}

impl Limits {
    /// The limits of AMQP and of STOMP. `open_files_max` is the limit of the process, whose logs need descriptors too.
    #[must_use]
    pub fn of_queue_clients(config: &BrokerConfig, open_files_max: usize) -> Limits {
        let total = (config.amqp.connections_max, "amqp.max.connections")
            .min((open_files_max / 2, "half of the limit on open files"));
        Limits { total, ..Limits::of(config) }
    }

    /// The limits of a protocol with very many clients. Logs and Kafka clients need descriptors too.
    #[must_use]
    pub fn of_many(
        config: &BrokerConfig,
        own: (usize, &'static str),
        open_files_max: usize,
    ) -> Limits {
        let of_files = (open_files_max / 4 * 3, "three quarters of the limit on open files");
        Limits { total: own.min(of_files), ..Limits::of(config) }
    }

    /// The limits from `max.connections` and `max.connections.per.ip`.
    #[must_use]
    pub fn of(config: &BrokerConfig) -> Limits {
        Limits {
            total: (config.max_connections, "max.connections"),
            of_address: (config.max_connections_per_ip, "max.connections.per.ip"),
        }
    }
}

/// The open connections of all listeners of one front end.
pub struct Counts {
    pub(crate) protocol: &'static str,
    users: Pool,
    limits: Box<dyn Fn(IpAddr) -> Limits + Send + Sync>,
    gauge: Option<&'static AtomicUsize>,
    open: Mutex<OpenCounts>,
}

#[derive(Default)]
struct OpenCounts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
    /// The connections refused since the last log line about them.
    refused: u64,
    silent_until: Option<Deadline>,
}

/// Counts a connection against the limits until it is dropped.
pub struct ConnectionPermit {
    counts: Arc<Counts>,
    address: IpAddr,
    share: Option<Box<Portion>>,
    pub(crate) registration: Option<Registration>,
}

impl Counts {
    /// Creates empty counts. `limits` is called for each connection, so that settings can change. `gauge` follows the count, for metrics.
    pub fn new(
        protocol: &'static str,
        limits: impl Fn(IpAddr) -> Limits + Send + Sync + 'static,
        gauge: Option<&'static AtomicUsize>,
    ) -> Arc<Counts> {
        Arc::new(Counts {
            protocol,
            users: Pool::default(),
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

    /// Counts a connection against the per-user limit of its authenticated caller. `None` if the user has reached that limit, and the
    /// connection has to end.
    #[must_use]
    pub fn share_of(&self, caller: &Caller) -> Option<Portion> {
        let (max, limit) = (self.limits)(caller.address()).total;
        self.users.take(caller, 1, max).or_else(|| {
            broker::refusals::note(
                self.protocol,
                &format_args!("{} has its share of {limit}", caller.principal()),
            );
            None
        })
    }

    /// The reason to give if [`Counts::share_of`] would refuse. A handshake asks before it welcomes its client.
    #[must_use]
    pub fn refusal_of(&self, caller: &Caller) -> Option<String> {
        let (_, limit) = (self.limits)(caller.address()).total;
        self.share_of(caller).is_none().then(|| format!("the user has its share of {limit}"))
    }

    /// Takes a permit for a new connection from `peer`. `None` if a limit is reached, which is counted and logged from time to time.
    pub(crate) fn take(self: &Arc<Counts>, peer: SocketAddr) -> Option<ConnectionPermit> {
        let address = peer.ip();
        let Limits { total, of_address } = (self.limits)(address);
        let mut open = self.open.lock();
        let here = open.by_address.get(&address).copied().unwrap_or(0);
        let reached = [(open.total, total), (here, of_address)]
            .into_iter()
            .find(|(count, (max, _))| count >= max);

        if let Some((_, (_, limit))) = reached {
            broker::refusals::count(self.protocol, limit);
            open.refused += 1;
            if open.silent_until.is_none_or(Deadline::has_passed) {
                tracing::warn!(%peer, limit, count = open.refused, "connection refused: limit reached");
                open.refused = 0;
                open.silent_until = Some(Deadline::after(REFUSALS_PERIOD));
            }
            return None;
        }

        open.by_address.insert(address, here + 1);
        open.total += 1;
        if let Some(gauge) = self.gauge {
            gauge.fetch_add(1, Relaxed);
        }
        Some(ConnectionPermit { counts: self.clone(), address, share: None, registration: None })
    }
}

impl ConnectionPermit {
    /// Moves the connection to another set of `counts`. Returns false, and changes nothing, if their limit or the per-user limit of
    /// `owner` is reached.
    pub fn move_to(&mut self, counts: &Arc<Counts>, owner: Option<Arc<str>>) -> bool {
        let Some(mut permit) = counts.take(SocketAddr::new(self.address, 0)) else { return false };
        if owner.is_some() {
            let (max, _) = (counts.limits)(self.address).total;
            let Some(share) = counts.users.take_for(owner, 1, max) else { return false };
            permit.share = Some(Box::new(share));
        }
        permit.registration = self.registration.take();
        *self = permit;
        true
    }

    /// Counts the connection against the per-user limit of its first authenticated user. Returns false if that limit is reached, and the
    /// connection has to end.
    pub fn assign(&mut self, caller: &Caller) -> bool {
        if let Some(user) = caller.user() {
            activity::note_user(user);
        }
        if self.share.is_none() && caller.is_user() {
            self.share = self.counts.share_of(caller).map(Box::new);
            return self.share.is_some();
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
        if let Some(count @ 2..) = open.by_address.remove(&self.address) {
            open.by_address.insert(self.address, count - 1);
        }
    }
}
