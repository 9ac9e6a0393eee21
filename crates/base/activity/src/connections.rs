//! The open connections of a node, with the user, client id and topics of each.
//!
//! Lock order: the cached totals, the table, then the client details of one connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use env::net::Socket;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::futures::TaskLocalFuture;

use crate::text::truncate_text;

/// How many topics or filters a connection remembers that it reads. The same limit applies to those
/// that it writes.
pub const USED_NAMES_MAX: usize = 8;
const TOTALS_CACHE_TTL_MS: u64 = 5_000;
/// The time that a protocol has to tell its client that an operator closes the connection.
const CLOSE_GRACE: Duration = Duration::from_secs(2);

tokio::task_local! {
    pub(crate) static CURRENT: Option<Arc<Connection>>;
}

/// The connections of all listeners.
#[derive(Debug)]
pub struct Connections {
    table: Mutex<ConnectionTable>,
    /// The last totals, with their time.
    cached_totals: Mutex<(i64, BTreeMap<&'static str, ConnectionTotals>)>,
    env: env::Env,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    last_id: u64,
    open: BTreeMap<u64, Arc<Connection>>,
    /// The bytes received and sent by closed connections, by protocol.
    closed_traffic: BTreeMap<&'static str, [u64; 2]>,
}

/// One connection.
#[derive(Debug)]
pub struct Connection {
    /// Unique on its node.
    pub id: u64,
    /// The protocol of its listener.
    pub protocol: &'static str,
    /// Where it comes from.
    pub peer: SocketAddr,
    /// When it began.
    pub opened_ms: i64,
    socket: Option<Arc<Socket>>,
    client_details: Mutex<ClientDetails>,
    /// Set if its protocol tells a client why the connection ends.
    close_request: Mutex<Option<oneshot::Sender<()>>>,
}

/// What is known about a connection's client: its identity, and what it reads and writes.
#[derive(Clone, Debug, Default)]
pub struct ClientDetails {
    /// The principal of its last login.
    pub user: Option<Arc<str>>,
    /// Its client id.
    pub client_id: Option<Arc<str>>,
    /// Its virtual host.
    pub vhost: Option<Arc<str>>,
    /// The last names that it has asked to read.
    pub reads: Vec<UsedName>,
    /// The last names that it has written to.
    pub writes: Vec<UsedName>,
}

/// A topic, exchange or filter that a connection reads or writes.
#[derive(Clone, Debug)]
pub struct UsedName {
    /// The name.
    pub name: Box<str>,
    /// Whether ACLs treat the name as a topic. That is so for an exchange, and not for a filter.
    pub is_topic: bool,
}

/// The connections of one protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionTotals {
    /// How many are open.
    pub open: usize,
    /// The bytes that they and the ended ones have received and sent.
    pub traffic: [u64; 2],
}

/// Keeps a connection in the table of open connections until this is dropped.
#[derive(Debug)]
pub struct Registration(Arc<Connections>, Arc<Connection>);

impl Connections {
    /// Creates an empty table of connections. Its connection ids start at a value derived from the
    /// time, so that an id from before a restart does not name another connection.
    #[must_use]
    pub fn new(env: env::Env) -> Arc<Connections> {
        let last_id = (env.clock.wall_ms() / 10 % 100_000_000).unsigned_abs();
        Arc::new(Connections {
            table: Mutex::new(ConnectionTable {
                last_id,
                ..ConnectionTable::default()
            }),
            cached_totals: Mutex::default(),
            env,
        })
    }

    /// Adds a client connection to the table that operators can list, and assigns its id. It stays
    /// there until the returned registration is dropped.
    #[must_use]
    pub fn register(
        self: &Arc<Connections>,
        protocol: &'static str,
        peer: SocketAddr,
        socket: Option<Arc<Socket>>,
    ) -> Registration {
        let opened_ms = self.env.clock.wall_ms();
        let mut table = self.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        let client_details = Mutex::default();
        let connection = Arc::new(Connection {
            id,
            protocol,
            peer,
            opened_ms,
            socket,
            client_details,
            close_request: Mutex::default(),
        });
        table.open.insert(id, connection.clone());
        // The totals list every protocol that has had a connection.
        table.closed_traffic.entry(protocol).or_default();
        Registration(self.clone(), connection)
    }

    /// The open connections, the oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Connection>> {
        self.table.lock().open.values().cloned().collect()
    }

    /// An open connection.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<Arc<Connection>> {
        self.table.lock().open.get(&id).cloned()
    }

    /// Whether a connection is open.
    #[must_use]
    pub fn is_open(&self, id: u64) -> bool {
        self.table.lock().open.contains_key(&id)
    }

    /// Shuts a connection down, as if its client had vanished. Returns it, if it was open.
    #[must_use]
    pub fn close(&self, id: u64) -> Option<Arc<Connection>> {
        let connection = self.get(id)?;
        connection.socket.as_ref()?.shut_down();
        Some(connection)
    }

    /// Closes a connection at an operator's request. A protocol that awaits [`close_requested`]
    /// gets a grace period to tell its client why, and any other is shut down at once. Returns the
    /// connection, if it was open.
    #[must_use]
    pub fn close_gracefully(&self, id: u64) -> Option<Arc<Connection>> {
        let connection = self.get(id)?;
        let close_sender = connection.close_request.lock().take();
        if close_sender.is_none_or(|sender| sender.send(()).is_err()) {
            return self.close(id);
        }

        let socket = Arc::downgrade(connection.socket.as_ref()?);
        env::spawn(async move {
            env::clock::sleep(CLOSE_GRACE).await;
            if let Some(socket) = socket.upgrade() {
                socket.shut_down();
            }
        });
        Some(connection)
    }

    /// The bytes received and sent by all connections of one protocol. Counting visits all
    /// connections, so the result is cached for five seconds.
    #[must_use]
    pub fn traffic_of(&self, protocol: &str) -> [u64; 2] {
        let now_ms = self.env.clock.wall_ms();
        let (cached_at_ms, cached_totals) = &mut *self.cached_totals.lock();
        if now_ms.abs_diff(*cached_at_ms) >= TOTALS_CACHE_TTL_MS {
            *cached_totals = self.totals();
            *cached_at_ms = now_ms;
        }
        cached_totals
            .get(protocol)
            .map_or([0; 2], |totals| totals.traffic)
    }

    /// Returns, for each protocol that has had a connection, the number of open connections and the
    /// traffic of the open and closed ones.
    #[must_use]
    pub fn totals(&self) -> BTreeMap<&'static str, ConnectionTotals> {
        let (mut totals, open) = {
            let table = self.table.lock();
            let closed = table
                .closed_traffic
                .iter()
                .map(|(protocol, &traffic)| (*protocol, ConnectionTotals { open: 0, traffic }));
            (
                BTreeMap::from_iter(closed),
                Vec::from_iter(table.open.values().cloned()),
            )
        };
        for connection in open {
            let totals = totals.entry(connection.protocol).or_default();
            totals.open += 1;
            connection.add_traffic_to(&mut totals.traffic);
        }
        totals
    }
}

impl Connection {
    /// The bytes that it has received and sent.
    #[must_use]
    pub fn traffic(&self) -> [u64; 2] {
        self.socket
            .as_ref()
            .map_or([0; 2], |socket| socket.traffic())
    }

    /// A copy of what is known about its client so far.
    #[must_use]
    pub fn client_details(&self) -> ClientDetails {
        self.client_details.lock().clone()
    }

    pub(crate) fn user_and_client_id(&self) -> (Option<Arc<str>>, Option<Arc<str>>) {
        let details = self.client_details.lock();
        (details.user.clone(), details.client_id.clone())
    }

    fn add_traffic_to(&self, sums: &mut [u64; 2]) {
        sums.iter_mut()
            .zip(self.traffic())
            .for_each(|(sum, bytes)| *sum += bytes);
    }
}

impl Registration {
    /// Wraps the future that `serve` returns, so that the `record_*` functions inside it update the
    /// registered connection. `serve` gets the registration, and decides when to drop it.
    pub fn scope<F: Future>(
        registration: Option<Registration>,
        serve: impl FnOnce(Option<Registration>) -> F,
    ) -> TaskLocalFuture<Option<Arc<Connection>>, F> {
        CURRENT.scope(
            registration
                .as_ref()
                .map(|registration| registration.1.clone()),
            serve(registration),
        )
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(connections, connection) = self;
        let mut table = connections.table.lock();
        table.open.remove(&connection.id);
        connection.add_traffic_to(table.closed_traffic.entry(connection.protocol).or_default());
    }
}

/// Updates the client details of the current task's connection. Does nothing outside the task of a
/// connection.
fn update_client_details(update: impl FnOnce(&mut ClientDetails)) {
    _ = CURRENT.try_with(|current| {
        current
            .as_ref()
            .map(|connection| update(&mut connection.client_details.lock()))
    });
}

/// Returns a future that completes when an operator asks to close the current task's connection.
/// Outside the task of a connection, it never completes.
pub fn close_requested() -> impl Future<Output = ()> + Send + use<> {
    let (sender, receiver) = oneshot::channel();
    if let Ok(Some(connection)) = CURRENT.try_with(Clone::clone) {
        *connection.close_request.lock() = Some(sender);
    }

    async {
        // A dropped sender is no request to close.
        if receiver.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Records the principal that the current task's connection has logged in as.
pub fn record_user(principal: &Arc<str>) {
    update_client_details(|details| {
        if details.user.as_ref() == Some(principal) {
            return;
        }
        // If another user was logged in before, forget what that user has read and written.
        if details.user.is_some() {
            details.reads.clear();
            details.writes.clear();
        }
        details.user = Some(principal.clone());
    });
}

/// Records the client id of the current task's connection.
pub fn record_client_id(client_id: &str) {
    update_client_details(|details| {
        if details.client_id.as_deref() != Some(truncate_text(client_id)) {
            details.client_id = Some(truncate_text(client_id).into());
        }
    });
}

/// Records the virtual host that the current task's connection has opened.
pub fn record_vhost(vhost: &Arc<str>) {
    update_client_details(|client| client.vhost = Some(vhost.clone()));
}

/// Records that the current task's connection reads a topic.
pub fn record_topic_read(name: &str) {
    update_client_details(|client| add_used_name(&mut client.reads, name, NameKind::Topic));
}

/// Records that the current task's connection subscribes to a filter.
pub fn record_subscription(filter: &str) {
    update_client_details(|client| add_used_name(&mut client.reads, filter, NameKind::Filter));
}

/// Records that the current task's connection writes to a topic or an exchange.
pub fn record_topic_write(topic: &str) {
    update_client_details(|client| add_used_name(&mut client.writes, topic, NameKind::Topic));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NameKind {
    Topic,
    Filter,
}

/// Adds a topic or filter to a connection's recently used names unless it is there, and evicts the
/// oldest if the list is full.
fn add_used_name(names: &mut Vec<UsedName>, name: &str, kind: NameKind) {
    let name = truncate_text(name);
    if !names.iter().any(|used| *used.name == *name) {
        names.drain(..(names.len() + 1).saturating_sub(USED_NAMES_MAX));
        names.reserve_exact(1);
        names.push(UsedName {
            name: name.into(),
            is_topic: kind == NameKind::Topic,
        });
    }
}

/// The id of this task's connection.
#[must_use]
pub fn current_connection_id() -> Option<u64> {
    CURRENT
        .try_with(|current| current.as_ref().map(|connection| connection.id))
        .ok()?
}
