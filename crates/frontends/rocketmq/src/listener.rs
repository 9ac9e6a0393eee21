//! Accepts connections with or without TLS, serves HTTP/2 on them, and runs the tasks of the front end.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use broker::Broker;
use broker::config::FrontEnd;
use broker::security::{Entrance, Stranger};
use env::clock::{sleep, timeout};
use env::net::{Listener, Stream};
use futures_util::FutureExt;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::authority::Blanked;
use crate::executor::Executor;
use crate::gather::Gatherer;
use crate::limits::STREAMS_MAX;
use crate::login::Login;
use crate::relay::Relay;
use crate::sessions::Sessions;
use crate::trace::Trace;
use crate::{checks, dispatch, sessions, trace};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a connection is pinged and examined. An answer that stays unread for so long closes it.
const PATROL_PERIOD: Duration = Duration::from_secs(30);

/// The pause after running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What all connections of a node share.
pub(crate) struct Shared {
    pub broker: Arc<Broker>,
    pub relay: Relay,
    pub sessions: Sessions,
    pub gatherer: Gatherer,
    pub trace: Trace,
    /// Spreads consumers over partitions.
    pub dice: Dice,
}

/// Cheap random numbers. A counter would give every second request to the same partition.
pub(crate) struct Dice(std::sync::atomic::AtomicU64);

impl Dice {
    pub(crate) fn below(&self, bound: usize) -> usize {
        let roll = client::murmur2(&self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        usize::try_from(roll).unwrap_or(0) % bound.max(1)
    }
}

/// One connection.
pub(crate) struct Peer {
    pub shared: Arc<Shared>,
    pub entrance: Entrance,
    pub login: Login,
    /// Counts the connection until its first valid call.
    pub stranger: Mutex<Option<Stranger>>,
    /// A call has logged in since the last patrol.
    pub is_active: AtomicBool,
    /// Every unsent answer of this patrol period holds a clone.
    pub period: Mutex<Arc<()>>,
}

/// The RocketMQ front end of a broker. A node without a listener needs it too, for the tasks of other nodes.
pub struct Server {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

impl Server {
    /// Starts a front end that does not listen yet.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Server {
        let (trace, events) = Trace::new();
        let seed = broker.env().random.next_u64();
        let (relay, dice) = (Relay::new(seed), Dice(seed.into()));
        let (sessions, gatherer) = Default::default();
        let shared = Arc::new(Shared { broker, relay, sessions, gatherer, trace, dice });
        let weak = Arc::downgrade(&shared);
        shared
            .broker
            .inbox()
            .deliver_to(move |mail| weak.upgrade().is_some_and(|it| it.open_mail(mail)));
        let mut tasks = JoinSet::new();
        tasks.spawn(checks::run(shared.clone()));
        tasks.spawn(sessions::keep(shared.clone()));
        tasks.spawn(trace::write(shared.clone(), events));
        Server { shared, tasks }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&mut self, listener: Listener, needs_tls: bool) {
        self.tasks.spawn(accept(self.shared.clone(), listener, needs_tls));
    }

    /// Ends all connections and tasks.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.shared.relay.stop();
    }
}

async fn accept(shared: Arc<Shared>, mut listener: Listener, needs_tls: bool) {
    let (mut connections, mut counts) = (JoinSet::new(), HashMap::<IpAddr, usize>::new());
    loop {
        let accepted = tokio::select! {
            Some(ended) = connections.join_next() => {
                if let Ok(address) = ended && let Some(count @ 2..) = counts.remove(&address) {
                    counts.insert(address, count - 1);
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) = accepted else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (config, count) =
            (shared.broker.config(), counts.get(&peer.ip()).copied().unwrap_or(0));
        if connections.len() >= config.max_connections || count >= config.max_connections_per_ip {
            tracing::debug!(%peer, "RocketMQ connection refused: limit reached");
            continue;
        }
        counts.insert(peer.ip(), count + 1);
        connections.spawn(serve(shared.clone(), stream, peer.ip(), needs_tls).map(move |ended| {
            if let Err(error) = ended {
                tracing::debug!(%peer, %error, "RocketMQ connection closed");
            }
            peer.ip()
        }));
    }
}

async fn serve(
    shared: Arc<Shared>,
    stream: Stream,
    address: IpAddr,
    needs_tls: bool,
) -> io::Result<()> {
    let stranger = shared.broker.guard().count_stranger(address);
    let stranger = Mutex::new(Some(stranger.ok_or(io::ErrorKind::QuotaExceeded)?));
    let mut entrance = Entrance::new(FrontEnd::RocketMq, address);
    let handshake = async {
        match stream.starts_with_tls().await {
            true => shared.broker.guard().accept_tls(stream, &[b"h2"], &mut entrance).await,
            false if needs_tls => Err(io::Error::other("this listener needs TLS")),
            false => Ok(stream),
        }
    };
    let stream =
        timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake)).await.ok_or(io::ErrorKind::TimedOut)??;
    let (login, is_active, period) = Default::default();
    let peer = Arc::new(Peer { shared, entrance, login, stranger, is_active, period });
    let service = hyper::service::service_fn(|request| {
        dispatch::answer(peer.clone(), request).map(Ok::<_, Infallible>)
    });
    let executor = Executor::default();
    let connection = http2::Builder::new(executor.clone())
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(PATROL_PERIOD)
        .max_concurrent_streams(STREAMS_MAX)
        .serve_connection(TokioIo::new(Blanked::new(stream)), service);
    tokio::select! {
        ended = executor.drive(connection) => ended.map_err(io::Error::other),
        reason = peer.patrol() => Err(io::Error::other(reason)),
    }
}

impl Peer {
    /// Returns when the connection has to be closed.
    async fn patrol(&self) -> &'static str {
        let mut idle = Duration::ZERO;
        loop {
            let earlier = std::mem::take(&mut *self.period.lock());
            sleep(PATROL_PERIOD).await;
            if self.stranger.lock().is_some() {
                return "it has not logged in";
            }
            if Arc::strong_count(&earlier) > 1 {
                return "it does not read its answers";
            }
            idle = if self.is_active.swap(false, Ordering::Relaxed) {
                Duration::ZERO
            } else {
                idle + PATROL_PERIOD
            };
            if self
                .shared
                .broker
                .config()
                .connections_max_idle_ms
                .is_some_and(|ms| idle > Duration::from_millis(ms))
            {
                return "it is idle";
            }
        }
    }
}
