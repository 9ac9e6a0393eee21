//! Accepts connections, counts them, and ends them when the broker stops.
//!
//! Above a limit, a connection is accepted and closed at once, so that the client can try another
//! broker instead of waiting. When the process runs out of file descriptors, the listener pauses
//! briefly.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::Broker;
use env::net::{Listener, Stream};
use monitor::requests::CONNECTIONS;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::admission::admit;
use crate::connection::{Connection, Ended};
use crate::fetch_sessions::FetchSessions;
use crate::share_sessions::ShareSessions;

/// The state shared by all connections of a listener. Listeners share everything except `listener`.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) broker: Arc<Broker>,
    pub(crate) fetch_sessions: Arc<FetchSessions>,
    pub(crate) share_sessions: Arc<ShareSessions>,
    /// The listener's name. Clients are told to connect to the endpoints with this name.
    pub(crate) listener: Arc<str>,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
    refusals: Refusals,
}

/// The connections refused since the last log line about them.
#[derive(Default)]
struct Refusals {
    count: u64,
    written_at: Option<Duration>,
}

/// The Kafka front end of a broker.
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) stop: watch::Sender<bool>,
}

/// The pause after running out of file descriptors.
const NO_DESCRIPTORS_PAUSE: Duration = Duration::from_millis(100);

/// The shortest time between two log lines about refusals. A flood of connections must not fill the
/// disk with log lines.
const REFUSALS_PERIOD: Duration = Duration::from_secs(10);

/// How long a stop waits for the connections to end. They do not finish their requests.
const STOP_WAIT: Duration = Duration::from_secs(2);

impl Server {
    /// Creates a front end for `broker` that does not listen yet.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Server {
        let slots = broker.config().max_incremental_fetch_session_cache_slots;
        Server {
            shared: Arc::new(Shared {
                broker,
                fetch_sessions: Arc::new(FetchSessions::new(slots)),
                share_sessions: Arc::default(),
                listener: Arc::from("PLAINTEXT"),
                counts: Arc::default(),
            }),
            stop: watch::channel(false).0,
        }
    }

    /// Serves the connections of `listener` until the server stops.
    pub fn listen(&self, listener: Listener) {
        tokio::spawn(accept(self.shared.clone(), listener, self.stop.subscribe()));
    }

    /// Like [`Server::listen`], for the listener that the configuration calls `name`. Its clients are
    /// told to connect to the endpoints with that name.
    pub fn listen_as(&self, name: &str, listener: Listener) {
        let shared = Shared { listener: Arc::from(name), ..(*self.shared).clone() };
        tokio::spawn(accept(Arc::new(shared), listener, self.stop.subscribe()));
    }

    /// Stops accepting connections and ends the open ones. Records already appended stay.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        let _ = env::clock::timeout(STOP_WAIT, self.stop.closed()).await;
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.shared.counts.lock().total
    }
}

/// Accepts connections until the server stops. Returning drops the `JoinSet`, which ends all
/// connections, so they need not check for the stop themselves.
async fn accept(shared: Arc<Shared>, mut listener: Listener, mut stop: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => match Place::take(&shared, peer.ip()) {
                Ok(place) => {
                    connections.spawn(serve(stop.clone(), shared.clone(), stream, peer, place));
                }
                Err(limit) => refused(&shared, peer, limit),
            },
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections; trying again shortly");
                env::clock::sleep(NO_DESCRIPTORS_PAUSE).await;
            }
        }
    }
}

fn refused(shared: &Shared, peer: SocketAddr, limit: &'static str) {
    let now = shared.broker.env().clock.monotonic();
    let refusals = &mut shared.counts.lock().refusals;
    refusals.count += 1;
    if refusals.written_at.is_none_or(|at| now.saturating_sub(at) >= REFUSALS_PERIOD) {
        let Refusals { count, .. } = *refusals;
        tracing::warn!(%peer, limit, count, "connection refused: limit reached");
        *refusals = Refusals { count: 0, written_at: Some(now) };
    }
}

/// Serves a connection until it ends. [`Server::stop`] waits until every `_alive` has been dropped.
/// Parameters are dropped in reverse order, so this one is last.
async fn serve(
    _alive: watch::Receiver<bool>,
    shared: Arc<Shared>,
    stream: Stream,
    peer: SocketAddr,
    _place: Place,
) {
    // Boxed, so that an idle connection does not keep the memory of a handshake.
    let serving = match Box::pin(admit(&shared, stream, peer)).await {
        Some((stream, session)) => Connection::new(shared.clone(), stream, session),
        None => return tracing::debug!(%peer, "connection closed: not admitted"),
    };
    let ended = serving.serve().await;
    shared.share_sessions.disconnected(peer);
    match ended {
        Ended::ByPeer => {}
        Ended::Io(error) => tracing::debug!(%peer, %error, "connection lost"),
        Ended::BadLength(len) => {
            tracing::warn!(%peer, len, "connection closed: invalid frame length");
        }
        Ended::Malformed(what) => {
            tracing::warn!(%peer, what, "connection closed: invalid request");
        }
        Ended::Idle => tracing::debug!(%peer, "connection closed: idle"),
        Ended::Stalled => tracing::info!(%peer, "connection closed: incomplete request"),
        Ended::SlowReader => tracing::info!(%peer, "connection closed: does not read its answers"),
    }
}

/// A connection's place in the counts. Dropping it frees the place.
struct Place {
    shared: Arc<Shared>,
    address: IpAddr,
}

impl Place {
    fn take(shared: &Arc<Shared>, address: IpAddr) -> Result<Place, &'static str> {
        let config = shared.broker.config();
        let mut counts = shared.counts.lock();
        if counts.total >= config.max_connections {
            return Err("max.connections");
        }
        let here = counts.by_address.entry(address).or_default();
        if *here >= config.max_connections_per_ip {
            return Err("max.connections.per.ip");
        }
        *here += 1;
        counts.total += 1;
        CONNECTIONS.fetch_add(1, Relaxed);
        Ok(Place { shared: shared.clone(), address })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.shared.counts.lock();
        counts.total -= 1;
        CONNECTIONS.fetch_sub(1, Relaxed);
        if let Some(here) = counts.by_address.get_mut(&self.address) {
            *here -= 1;
            if *here == 0 {
                counts.by_address.remove(&self.address);
            }
        }
    }
}
