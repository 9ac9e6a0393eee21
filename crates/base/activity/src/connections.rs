//! The open connections of a node, with what each has said about itself.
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

/// A connection remembers so many names that it reads, and as many that it writes.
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
    /// The traffic of those that have ended, by protocol.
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

/// What a connection has said about itself.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    /// The principal of its last login.
    pub user: Option<Arc<str>>,
    /// Its client id.
    pub client: Option<Arc<str>>,
    /// Its virtual host.
    pub host: Option<Arc<str>>,
    /// The last names that it has asked to read.
    pub reads: Vec<Used>,
    /// The last names that it has written to.
    pub writes: Vec<Used>,
}

/// A name that a connection reads or writes.
#[derive(Clone, Debug)]
pub struct Used {
    /// The name.
    pub name: Box<str>,
    /// Whether rules know it as a topic. That is so for an exchange, and not for a filter.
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

/// Lists a connection until it is dropped.
#[derive(Debug)]
pub struct Registration(Arc<Connections>, Arc<Connection>);

impl Connections {
    /// An empty table. Its numbers begin with the time, so that one from before a restart names no other connection.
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

    /// The open ones, the oldest first.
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

    /// The traffic of one protocol. Counting visits all connections, so the result is cached for five seconds.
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

    /// What it has said so far.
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
    /// Makes the task of a connection, whose notes go to this entry. `serve` keeps the registration as long as it likes.
    pub fn scope<F: Future>(
        own: Option<Registration>,
        serve: impl FnOnce(Option<Registration>) -> F,
    ) -> TaskLocalFuture<Option<Arc<Connection>>, F> {
        CURRENT.scope(own.as_ref().map(|it| it.1.clone()), serve(own))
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

/// The connection of this task has logged in.
pub fn note_user(principal: &Arc<str>) {
    note(|it| {
        if it.user.as_ref() != Some(principal) {
            // The names were those of another user.
            it.reads.retain(|_| it.user.is_none());
            it.writes.retain(|_| it.user.is_none());
            it.user = Some(principal.clone());
        }
    });
}

/// It has named its client.
pub fn note_client(client: &str) {
    note(|it| {
        if it.client.as_deref() != Some(cut(client)) {
            it.client = Some(cut(client).into());
        }
    });
}

/// It has opened a virtual host.
pub fn note_host(host: &Arc<str>) {
    note(|it| it.host = Some(host.clone()));
}

/// It reads a topic.
pub fn note_topic(name: &str) {
    note(|it| remember(&mut it.reads, name, true));
}

/// It subscribes to a filter.
pub fn note_filter(filter: &str) {
    note(|it| remember(&mut it.reads, filter, false));
}

/// It writes to a topic or an exchange.
pub fn note_write(topic: &str) {
    note(|it| remember(&mut it.writes, topic, true));
}

fn remember(names: &mut Vec<Used>, name: &str, is_topic: bool) {
    let name = cut(name);
    if !names.iter().any(|it| *it.name == *name) {
        names.drain(..(names.len() + 1).saturating_sub(READS_MAX));
        names.reserve_exact(1);
        names.push(Used { name: name.into(), is_topic });
    }
}

/// The number of this task's connection.
#[must_use]
pub fn current_number() -> Option<u64> {
    CURRENT.try_with(|it| it.as_ref().map(|it| it.number)).ok()?
}
