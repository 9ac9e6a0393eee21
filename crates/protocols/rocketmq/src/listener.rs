//! Serves HTTP/2 on the connections of RocketMQ clients, and runs the tasks of the front end.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
use listeners::{Backlog, ConnectionPermit, Counts, Limits, Tasks, Tls};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::authority::BlankingStream;
use crate::driver::serving::Driver;
use crate::executor::Executor;
use crate::inflow::Inflow;
use crate::limits::STREAMS_MAX;
use crate::peer::Peer;
use crate::sessions::table::Sessions;
use crate::shared::{CheapRandom, Shared};
use crate::{dispatch, guests, sessions};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a connection is pinged and examined. An answer that stays unread for so long closes it.
const PATROL_PERIOD: Duration = Duration::from_secs(30);

/// The reason for closing a connection on an isolated node. Closing matters, because a client tries its next address only when a
/// connection fails.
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
        let random = CheapRandom(gateway.env().random.next_u64().into());
        let shared =
            Arc::new(Shared { gateway: gateway.clone(), sessions: Sessions::default(), random });
        gateway.part::<Driver>().checkers.lock().push(Arc::<Shared>::downgrade(&shared));
        let tasks = Tasks::default();
        let counts = Counts::new("rocketmq", move |_| Limits::of(&gateway.config()), None);
        tasks
            .spawn_supervised(&shared.gateway.env().supervisor, sessions::maintain(shared.clone()));
        tasks.spawn_supervised(&shared.gateway.env().supervisor, guests::maintain(shared.clone()));
        Server { shared, tasks, counts }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let shared = self.shared.clone();
        let counts = self.counts.clone();
        let serve = move |stream, peer: SocketAddr, place: ConnectionPermit| {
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

/// Makes the TLS handshake, and serves HTTP/2 until the connection ends or has to be closed.
async fn serve(
    shared: Arc<Shared>,
    stream: Stream,
    place: ConnectionPermit,
    tls: Tls,
) -> io::Result<()> {
    if shared.gateway.is_isolated() {
        return Err(io::Error::other(ISOLATED));
    }

    let guard = shared.gateway.guard();
    let address = place.address();
    let place = Mutex::new(Some(place));
    let stranger = guard.count_stranger(address).ok_or(io::ErrorKind::QuotaExceeded)?;
    let stranger = Mutex::new(Some(stranger));

    let mut entrance = Entrance::new(FrontEnd::RocketMq, address);
    let stream =
        listeners::secure(guard, stream, &mut entrance, (tls, &[b"h2"]), HANDSHAKE_TIMEOUT).await?;
    let inflow = Inflow::new(shared.gateway.budget(), stream.socket());
    let peer = Arc::new(Peer {
        inflow,
        shared,
        entrance,
        last_login: Mutex::new(None),
        stranger,
        is_active: AtomicBool::new(false),
        period: Mutex::default(),
        progress: Default::default(),
        logout: Mutex::default(),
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
        .serve_connection(TokioIo::new(BlankingStream::new(stream)), service);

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
    /// Ready with a reason once the connection has to be closed: for its user's limit, a stall, unread answers, or an ended login.
    fn poll_end(&self, context: &mut Context<'_>, backlog: &mut Backlog) -> Poll<&'static str> {
        if self.place.lock().is_none() {
            return Poll::Ready("its user has too many");
        }

        if self.inflow.poll(context).is_err() {
            return Poll::Ready("it stalls in a message");
        }

        let budget = self.shared.gateway.budget();
        if backlog.is_in_the_way(context, (budget, "rocketmq"), self.progress.unsent()) {
            return Poll::Ready("it does not read its answers");
        }
        self.logout.lock().poll(context).map(|()| "the authentication has ended")
    }

    /// Examines the connection periodically. Returns a reason once it has to be closed.
    async fn patrol(&self) -> &'static str {
        let mut idle = Duration::ZERO;
        loop {
            let last_period = std::mem::take(&mut *self.period.lock());
            sleep(PATROL_PERIOD).await;

            if self.stranger.lock().is_some() {
                return "it has not authenticated";
            }
            let has_old_unsent_answer = Arc::strong_count(&last_period) > 1;
            if has_old_unsent_answer {
                return "it does not read its answers";
            }

            idle = if self.is_active.swap(false, Ordering::Relaxed) {
                Duration::ZERO
            } else {
                idle + PATROL_PERIOD
            };

            let idle_ms_max = self.shared.gateway.config().connections_max_idle_ms;
            if idle_ms_max.is_some_and(|ms| idle > Duration::from_millis(ms)) {
                return "it is idle";
            }
        }
    }
}
