//! The open connections of a node, with the user, client id and topics of each.
//!
//! Lock order: the last totals, the table, then the notes of one connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use env::net::Socket;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::futures::TaskLocalFuture;

use crate::text::cut;

/// How many topics or filters a connection remembers that it reads. The same limit applies to those that it writes.
pub const READS_MAX: usize = 8;
const COUNT_AGE_MS: u64 = 5_000;
/// The time that a protocol has to tell its client that an operator closes the connection.
const CLOSE_GRACE: Duration = Duration::from_secs(2);

tokio::task_local! {
    pub(crate) static CURRENT: Option<Arc<Connection>>;
}

/// The connections of all listeners.
#[derive(Debug)]
pub struct Connections {
    table: Mutex<Table>,
    /// The last totals, with their time.
    counted: Mutex<(i64, BTreeMap<&'static str, Totals>)>,
    env: env::Env,
}

#[derive(Debug, Default)]
struct Table {
    last_number: u64,
    open: BTreeMap<u64, Arc<Connection>>,
    /// The bytes received and sent by closed connections, by protocol.
    ended: BTreeMap<&'static str, [u64; 2]>,
}

/// One connection.
#[derive(Debug)]
pub struct Connection {
    /// Unique on its node.
    pub number: u64,
    /// The protocol of its listener.
    pub protocol: &'static str,
    /// Where it comes from.
    pub peer: SocketAddr,
    /// When it began.
    pub since_ms: i64,
    socket: Option<Arc<Socket>>,
    notes: Mutex<Notes>,
    /// Set if its protocol tells a client why the connection ends.
    close_request: Mutex<Option<oneshot::Sender<()>>>,
}

/// What is known about a connection's client: its identity, and what it reads and writes.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    /// The principal of its last login.
    pub user: Option<Arc<str>>,
    /// Its client id.
    pub client: Option<Arc<str>>,
    /// Its virtual host.
    pub host: Option<Arc<str>>,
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
pub struct Totals {
    /// How many are open.
    pub open: usize,
    /// The bytes that they and the ended ones have received and sent.
    pub traffic: [u64; 2],
}

/// Keeps a connection in the table of open connections until this is dropped.
#[derive(Debug)]
pub struct Registration(Arc<Connections>, Arc<Connection>);

impl Connections {
    /// Creates an empty table. Its connection numbers start at a value derived from the time, so that a number from before a restart
    /// does not name another connection.
    #[must_use]
    pub fn new(env: env::Env) -> Arc<Connections> {
        let last_number = (env.clock.wall_ms() / 10 % 100_000_000).unsigned_abs();
        Arc::new(Connections {
            table: Mutex::new(Table { last_number, ..Table::default() }),
            counted: Mutex::default(),
            env,
        })
    }

    /// Adds a connection.
    #[must_use]
    pub fn register(
        self: &Arc<Connections>,
        protocol: &'static str,
        peer: SocketAddr,
        socket: Option<Arc<Socket>>,
    ) -> Registration {
        let since_ms = self.env.clock.wall_ms();
        let mut table = self.table.lock();
        table.last_number += 1;
        let number = table.last_number;
        let notes = Mutex::default();
        let connection = Arc::new(Connection {
            number,
            protocol,
            peer,
            since_ms,
            socket,
            notes,
            close_request: Mutex::default(),
        });
        table.open.insert(number, connection.clone());
        table.ended.entry(protocol).or_default();
        Registration(self.clone(), connection)
    }

    /// The open connections, the oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Connection>> {
        self.table.lock().open.values().cloned().collect()
    }

    /// An open connection.
    #[must_use]
    pub fn get(&self, number: u64) -> Option<Arc<Connection>> {
        self.table.lock().open.get(&number).cloned()
    }

    /// Whether a connection is open.
    #[must_use]
    pub fn is_open(&self, number: u64) -> bool {
        self.table.lock().open.contains_key(&number)
    }

    /// Shuts a connection down, as if its client had vanished. Returns it, if it was open.
    #[must_use]
    pub fn close(&self, number: u64) -> Option<Arc<Connection>> {
        let connection = self.get(number)?;
        connection.socket.as_ref()?.shut_down();
        Some(connection)
    }

    /// Closes a connection for an operator. A protocol that awaits [`close_requested`] may tell its client first.
    /// Returns the connection, if it was open.
    #[must_use]
    pub fn close_with_notice(&self, number: u64) -> Option<Arc<Connection>> {
        let connection = self.get(number)?;
        let request = connection.close_request.lock().take();
        if request.is_none_or(|it| it.send(()).is_err()) {
            return self.close(number);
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

    /// The bytes received and sent by all connections of one protocol. Counting visits all connections, so the result is cached for
    /// five seconds.
    #[must_use]
    pub fn traffic_of(&self, protocol: &str) -> [u64; 2] {
        let now_ms = self.env.clock.wall_ms();
        let mut last = self.counted.lock();
        if now_ms.abs_diff(last.0) >= COUNT_AGE_MS {
            *last = (now_ms, self.totals());
        }
        last.1.get(protocol).map_or([0; 2], |it| it.traffic)
    }

    /// The totals of each protocol that has had a connection.
    #[must_use]
    pub fn totals(&self) -> BTreeMap<&'static str, Totals> {
        let (mut totals, open) = {
            let table = self.table.lock();
            let ended =
                table.ended.iter().map(|(name, &traffic)| (*name, Totals { open: 0, traffic }));
            (BTreeMap::from_iter(ended), Vec::from_iter(table.open.values().cloned()))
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
        self.socket.as_ref().map_or([0; 2], |it| it.traffic())
    }

    /// A copy of what is known about its client so far.
    #[must_use]
    pub fn notes(&self) -> Notes {
        self.notes.lock().clone()
    }

    pub(crate) fn identity(&self) -> (Option<Arc<str>>, Option<Arc<str>>) {
        let notes = self.notes.lock();
        (notes.user.clone(), notes.client.clone())
    }

    fn add_traffic_to(&self, sums: &mut [u64; 2]) {
        sums.iter_mut().zip(self.traffic()).for_each(|(sum, bytes)| *sum += bytes);
    }
}

impl Registration {
    /// Wraps the future that `serve` returns, so that the `note_*` functions inside it update the registered connection. `serve` gets
    /// the registration, and decides when to drop it.
    pub fn scope<F: Future>(
        registration: Option<Registration>,
        serve: impl FnOnce(Option<Registration>) -> F,
    ) -> TaskLocalFuture<Option<Arc<Connection>>, F> {
        CURRENT.scope(registration.as_ref().map(|it| it.1.clone()), serve(registration))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(connections, connection) = self;
        let mut table = connections.table.lock();
        table.open.remove(&connection.number);
        connection.add_traffic_to(table.ended.entry(connection.protocol).or_default());
    }
}

fn note(change: impl FnOnce(&mut Notes)) {
    _ = CURRENT.try_with(|it| it.as_ref().map(|it| change(&mut it.notes.lock())));
}

/// Ends when an operator closes the connection of this task. Outside such a task it never ends.
pub fn close_requested() -> impl Future<Output = ()> + Send + use<> {
    let (sender, receiver) = oneshot::channel();
    if let Ok(Some(connection)) = CURRENT.try_with(Clone::clone) {
        *connection.close_request.lock() = Some(sender);
    }

    async {
        if receiver.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Records the principal that the current task's connection has logged in as.
pub fn note_user(principal: &Arc<str>) {
    note(|notes| {
        if notes.user.as_ref() != Some(principal) {
            // If another user was logged in before, forget what that user has read and written.
            notes.reads.retain(|_| notes.user.is_none());
            notes.writes.retain(|_| notes.user.is_none());
            notes.user = Some(principal.clone());
        }
    });
}

/// Records the client id of the current task's connection.
pub fn note_client(client: &str) {
    note(|notes| {
        if notes.client.as_deref() != Some(cut(client)) {
            notes.client = Some(cut(client).into());
        }
    });
}

/// Records the virtual host that the current task's connection has opened.
pub fn note_host(host: &Arc<str>) {
    note(|it| it.host = Some(host.clone()));
}

/// Records that the current task's connection reads a topic.
pub fn note_topic(name: &str) {
    let is_topic = true;
    note(|it| remember(&mut it.reads, name, is_topic));
}

/// Records that the current task's connection subscribes to a filter.
pub fn note_filter(filter: &str) {
    let is_topic = false;
    note(|it| remember(&mut it.reads, filter, is_topic));
}

/// Records that the current task's connection writes to a topic or an exchange.
pub fn note_write(topic: &str) {
    let is_topic = true;
    note(|it| remember(&mut it.writes, topic, is_topic));
}

/// Adds a name to the list unless it is there, and evicts the oldest if the list is full.
fn remember(names: &mut Vec<UsedName>, name: &str, is_topic: bool) {
    let name = cut(name);
    if !names.iter().any(|it| *it.name == *name) {
        names.drain(..(names.len() + 1).saturating_sub(READS_MAX));
        names.reserve_exact(1);
        names.push(UsedName { name: name.into(), is_topic });
    }
}

/// The number of this task's connection.
#[must_use]
pub fn current_number() -> Option<u64> {
    CURRENT.try_with(|it| it.as_ref().map(|it| it.number)).ok()?
}
