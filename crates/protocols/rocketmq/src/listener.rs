//! Serves HTTP/2 on the connections of RocketMQ clients, and runs the tasks of the front end.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::Entrance;
use env::clock::sleep;
use env::net::{Listener, Stream};
use futures_util::FutureExt;
use gateway::Gateway;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use listeners::{Backlog, Counts, Limits, Place, Tasks, Tls};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::authority::Blanked;
use crate::driver::serving::Driver;
use crate::executor::Executor;
use crate::limits::STREAMS_MAX;
use crate::peer::Peer;
use crate::sessions::table::Sessions;
use crate::shared::{Dice, Shared};
use crate::{dispatch, guests, sessions};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a connection is pinged and examined. An answer that stays unread for so long closes it.
const PATROL_PERIOD: Duration = Duration::from_secs(30);

/// A client tries its next address only when a connection fails.
const ISOLATED: &str = "the node cannot reach a majority of the cluster";

/// The RocketMQ front end of a node.
pub struct Server {
    shared: Arc<Shared>,
    tasks: Tasks,
    counts: Arc<Counts>,
}

impl Server {
    /// Starts a front end that does not listen yet.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>) -> Server {
        let dice = Dice(gateway.env().random.next_u64().into());
        let shared =
            Arc::new(Shared { gateway: gateway.clone(), sessions: Sessions::default(), dice });
        gateway.part::<Driver>().checkers.lock().push(Arc::<Shared>::downgrade(&shared));
        let tasks = Tasks::default();
        let counts = Counts::new("rocketmq", move |_| Limits::of(&gateway.config()), None);
        tasks.spawn_supervised(&shared.gateway.env().supervisor, sessions::keep(shared.clone()));
        tasks.spawn_supervised(&shared.gateway.env().supervisor, guests::keep(shared.clone()));
        Server { shared, tasks, counts }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let shared = self.shared.clone();
        let counts = self.counts.clone();
        let serve = move |stream, peer: SocketAddr, place: Place| {
            serve(shared.clone(), stream, place, tls).map(move |ended| {
                if let Err(error) = ended {
                    tracing::debug!(%peer, %error, "RocketMQ connection closed");
                }
            })
        };

        Backlog::prepare(&listener);
        let table = self.shared.gateway.connections().clone();
        self.tasks.spawn_supervised(&self.shared.gateway.env().supervisor, async move {
            listeners::accept(&mut listener, &counts, Some(&table), serve).await
        });
    }

    /// Ends all connections and tasks.
    pub async fn stop(self) {
        self.tasks.stop().await;
    }
}

async fn serve(shared: Arc<Shared>, stream: Stream, place: Place, tls: Tls) -> io::Result<()> {
    if shared.gateway.is_isolated() {
        return Err(io::Error::other(ISOLATED));
    }

    let guard = shared.gateway.guard();
    let address = place.address();
    let place = Mutex::new(Some(place));
    let stranger =
        Mutex::new(Some(guard.count_stranger(address).ok_or(io::ErrorKind::QuotaExceeded)?));
    let mut entrance = Entrance::new(FrontEnd::RocketMq, address);
    let stream =
        listeners::secure(guard, stream, &mut entrance, (tls, &[b"h2"]), HANDSHAKE_TIMEOUT).await?;
    let peer = Arc::new(Peer {
        shared,
        entrance,
        login: Default::default(),
        stranger,
        is_active: Default::default(),
        period: Default::default(),
        progress: Default::default(),
        logout: Default::default(),
        place,
    });

    let mut backlog = Backlog::default();
    let isolated = Notify::new();
    let service = hyper::service::service_fn(|request| {
        if peer.shared.gateway.is_isolated() {
            isolated.notify_one();
        }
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
        // The calls run first, and may add a login or an answer.
        biased;
        ended = executor.drive(connection) => ended.map_err(io::Error::other),
        reason = std::future::poll_fn(|context| peer.poll_end(context, &mut backlog)) => Err(io::Error::other(reason)),
        reason = peer.patrol() => Err(io::Error::other(reason)),
        () = isolated.notified() => Err(io::Error::other(ISOLATED)),
    }
}

impl Peer {
    fn poll_end(&self, context: &mut Context<'_>, backlog: &mut Backlog) -> Poll<&'static str> {
        if self.place.lock().is_none() {
            Poll::Ready("its user has too many")
        } else if backlog.is_in_the_way(
            context,
            (self.shared.gateway.budget(), "rocketmq"),
            self.progress.unsent(),
        ) {
            Poll::Ready("it does not read its answers")
        } else {
            self.logout.lock().poll(context).map(|()| "the login has ended")
        }
    }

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
                .gateway
                .config()
                .connections_max_idle_ms
                .is_some_and(|ms| idle > Duration::from_millis(ms))
            {
                return "it is idle";
            }
        }
    }
}
