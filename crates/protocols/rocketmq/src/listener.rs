//! Serves HTTP/2 on the connections of RocketMQ clients, and runs the tasks of the front end.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use env::clock::sleep;
use env::net::{Listener, Stream};
use futures_util::FutureExt;
use gateway::Gateway;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use listeners::{
    ConnectionCounter, ConnectionLimits, ConnectionPermit, SlowConsumerMonitor, Tasks, Tls,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::authority::AuthorityMaskingStream;
use crate::connection_memory::ConnectionMemory;
use crate::driver::serving::Driver;
use crate::executor::Executor;
use crate::limits::STREAMS_MAX;
use crate::peer::GrpcConnection;
use crate::sessions::table::Sessions;
use crate::shared::{CheapRandom, GrpcServerState};
use crate::{dispatch, guests, sessions};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a connection is pinged and checked. A response that stays unread for so long closes
/// it.
const HEALTH_CHECK_PERIOD: Duration = Duration::from_secs(30);

/// The reason for closing a connection on an isolated node. Closing matters, because a client tries
/// its next address only when a connection fails.
const NO_QUORUM_REASON: &str = "the node cannot reach a majority of the cluster";

/// The RocketMQ front end of a node.
pub struct Server {
    state: Arc<GrpcServerState>,
    tasks: Tasks,
    connection_counts: Arc<ConnectionCounter>,
}

impl Server {
    /// Starts the gRPC server's background tasks, which renew message leases and group
    /// registrations. It does not listen yet.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>) -> Server {
        let random = CheapRandom(gateway.env().random.next_u64().into());
        let state = Arc::new(GrpcServerState {
            gateway: gateway.clone(),
            sessions: Sessions::default(),
            random,
        });
        gateway
            .extension::<Driver>()
            .transaction_checkers
            .lock()
            .push(Arc::<GrpcServerState>::downgrade(&state));
        let tasks = Tasks::default();
        let connection_counts = ConnectionCounter::new(
            "rocketmq",
            move |_| ConnectionLimits::from_config(&gateway.config()),
            None,
        );
        tasks.spawn_supervised(
            &state.gateway.env().supervisor,
            sessions::maintain_sessions(state.clone()),
        );
        tasks.spawn_supervised(
            &state.gateway.env().supervisor,
            guests::maintain_registrations(state.clone()),
        );
        Server {
            state,
            tasks,
            connection_counts,
        }
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let state = self.state.clone();
        let connection_counts = self.connection_counts.clone();
        let serve = move |stream, peer: SocketAddr, permit: ConnectionPermit| {
            serve_connection(state.clone(), stream, permit, tls).map(move |result| {
                if let Err(error) = result {
                    tracing::debug!(%peer, %error, "RocketMQ connection closed");
                }
            })
        };

        SlowConsumerMonitor::limit_send_buffers(&listener);
        let connection_table = self.state.gateway.connections().clone();
        self.tasks
            .spawn_supervised(&self.state.gateway.env().supervisor, async move {
                listeners::accept_loop(
                    &mut listener,
                    &connection_counts,
                    Some(&connection_table),
                    serve,
                )
                .await
            });
    }

    /// Ends all connections and tasks.
    pub async fn stop(self) {
        self.tasks.stop().await;
    }
}

/// Makes the TLS handshake, and serves gRPC over HTTP/2 until the connection ends or has to be
/// closed.
async fn serve_connection(
    server: Arc<GrpcServerState>,
    stream: Stream,
    permit: ConnectionPermit,
    tls: Tls,
) -> io::Result<()> {
    // A node without quorum closes connections, because only then does a client try its next
    // address.
    if server.gateway.is_isolated() {
        return Err(io::Error::other(NO_QUORUM_REASON));
    }

    let auth = server.gateway.guard();
    let address = permit.address();
    let permit = Mutex::new(Some(permit));
    let unauthenticated_slot = auth
        .track_unauthenticated(address)
        .ok_or(io::ErrorKind::QuotaExceeded)?;
    let unauthenticated_slot = Mutex::new(Some(unauthenticated_slot));

    let mut connection_info = ConnectionInfo::new(FrontEnd::RocketMq, address);
    let stream = listeners::accept_tls(
        auth,
        stream,
        &mut connection_info,
        (tls, &[b"h2"]),
        HANDSHAKE_TIMEOUT,
    )
    .await?;
    let memory = ConnectionMemory::new(server.gateway.budget(), stream.socket());
    let connection = Arc::new(GrpcConnection {
        memory,
        server,
        info: connection_info,
        last_signature: Mutex::new(None),
        unauthenticated_slot,
        is_active: AtomicBool::new(false),
        period_token: Mutex::default(),
        send_progress: Default::default(),
        revocation: Mutex::default(),
        permit,
    });

    let mut backlog = SlowConsumerMonitor::default();
    let quorum_lost = Notify::new();
    let service = hyper::service::service_fn(|request| {
        if connection.server.gateway.is_isolated() {
            quorum_lost.notify_one();
        }
        dispatch::handle_call(connection.clone(), request).map(Ok::<_, Infallible>)
    });

    let executor = Executor::default();
    let http2_connection = http2::Builder::new(executor.clone())
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(HEALTH_CHECK_PERIOD)
        .max_concurrent_streams(STREAMS_MAX)
        .serve_connection(TokioIo::new(AuthorityMaskingStream::new(stream)), service);

    tokio::select! {
        // The calls run first, because they may authenticate or queue a response, which the checks
        // below look at.
        biased;
        result = executor.drive(http2_connection) => result.map_err(io::Error::other),
        reason = std::future::poll_fn(|context| connection.poll_close_reason(context, &mut backlog)) => Err(io::Error::other(reason)),
        reason = connection.run_health_checks() => Err(io::Error::other(reason)),
        () = quorum_lost.notified() => Err(io::Error::other(NO_QUORUM_REASON)),
    }
}

impl GrpcConnection {
    /// Ready with a reason once the connection has to be closed: its user has too many connections,
    /// it stalls in a message, its unread responses hold memory that others need, or its
    /// credentials are no longer valid.
    fn poll_close_reason(
        &self,
        context: &mut Context<'_>,
        slow_consumer_monitor: &mut SlowConsumerMonitor,
    ) -> Poll<&'static str> {
        // The authentication takes the permit away if the user is over its connection limit.
        if self.permit.lock().is_none() {
            return Poll::Ready("its user has too many");
        }

        if self.memory.poll(context).is_err() {
            return Poll::Ready("it stalls in a message");
        }

        let budget = self.server.gateway.budget();
        if slow_consumer_monitor.should_disconnect(
            context,
            (budget, "rocketmq"),
            self.send_progress.unsent(),
        ) {
            return Poll::Ready("it does not read its answers");
        }
        self.revocation
            .lock()
            .poll(context)
            .map(|()| "the authentication has ended")
    }

    /// Checks the connection periodically. Returns a reason once it has to be closed: it is
    /// unauthenticated, does not read its responses, or is idle.
    async fn run_health_checks(&self) -> &'static str {
        let mut idle = Duration::ZERO;
        loop {
            // Each response holds a clone of the current token until it is sent. This takes the
            // token and leaves a new one. So a clone that is left after the sleep belongs to a
            // response that was unread for a whole period.
            let period_token = std::mem::take(&mut *self.period_token.lock());
            sleep(HEALTH_CHECK_PERIOD).await;

            if self.unauthenticated_slot.lock().is_some() {
                return "it has not authenticated";
            }
            let has_old_unsent_response = Arc::strong_count(&period_token) > 1;
            if has_old_unsent_response {
                return "it does not read its answers";
            }

            idle = if self.is_active.swap(false, Ordering::Relaxed) {
                Duration::ZERO
            } else {
                idle + HEALTH_CHECK_PERIOD
            };

            let idle_ms_max = self.server.gateway.config().connections_max_idle_ms;
            if idle_ms_max.is_some_and(|ms| idle > Duration::from_millis(ms)) {
                return "it is idle";
            }
        }
    }
}
