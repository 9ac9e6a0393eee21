//! Accepts connections, speaks HTTP/1.1 on them, and ends them when the broker stops.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use env::net::{Listener, Stream};
use gateway::Gateway;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use listeners::{ConnectionCounter, ConnectionPermit, Tasks, Tls};
use tokio::sync::Semaphore;

use crate::auth::{AuthCache, Peer};
use crate::call::AppState;
use crate::counted_body::CountedBody;
use crate::fair_semaphore::FairSemaphore;
use crate::limits::{
    BODIES_BYTES_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, RECEIVE_WAIT, RECORDS_BYTES_MAX,
    SEARCHES_MAX, WORKERS_MAX,
};
use crate::router;
use crate::routes::Additions;
use crate::socket::{self, ConnectionSlot, Socket};

/// The HTTP front end of a node.
#[derive(Clone)]
pub struct Server {
    app: Arc<AppState>,
    additions: Additions,
    /// Built for the first request, to keep the start short.
    router: Arc<OnceLock<Router>>,
    connection_counts: Arc<ConnectionCounter>,
}

impl Server {
    /// Creates the HTTP front end without listeners, and starts the collection of the cluster's
    /// statistics. `open_files_max` is the process's limit on open files.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize, additions: Additions) -> Server {
        let routes = additions.routes.clone();
        let app = Arc::new(AppState {
            config: gateway.config().http(),
            auth_cache: AuthCache::new(gateway.env()),
            body_memory: FairSemaphore::new(BODIES_BYTES_MAX, RECORDS_BYTES_MAX),
            change_permits: FairSemaphore::new(CONNECTIONS_MAX, 1),
            search_permits: FairSemaphore::new(SEARCHES_MAX, 1),
            stream_permits: broker::security::ResourcePool::default(),
            open_files_max,
            registry: additions.registry,
            standalone_error_formatter: additions.standalone_error_formatter,
            openapi: LazyLock::new(Box::new(move || {
                format!("{:#}\n", crate::openapi::document(&routes))
            })),
            worker_permits: Arc::new(Semaphore::new(WORKERS_MAX)),
            is_stopping: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            tasks: Tasks::default(),
            gateway,
        });
        app.gateway.stats_collector().start();
        Server {
            app,
            additions,
            router: Arc::default(),
            connection_counts: socket::connection_counts(),
        }
    }

    /// Accepts and serves the connections of a listener in a background task, within the limits on
    /// connections.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let local_port = listener.local_address().map_or(0, |address| address.port());
        let server = self.clone();
        let connection_counts = self.connection_counts.clone();
        let serve = move |stream, peer_address: SocketAddr, permit| {
            let connection = ConnectionInfo::new(FrontEnd::Http, peer_address.ip());
            server.clone().serve_connection(
                stream,
                Peer {
                    connection,
                    local_port,
                    is_tls: tls != Tls::Off,
                },
                tls,
                permit,
            )
        };

        listeners::SlowConsumerMonitor::limit_send_buffers(&listener);
        let connection_table = self.app.gateway.connections().clone();
        self.app
            .tasks
            .spawn_supervised(&self.app.gateway.env().supervisor, async move {
                listeners::accept_loop(
                    &mut listener,
                    &connection_counts,
                    Some(&connection_table),
                    serve,
                )
                .await
            });
    }

    /// Makes `/readyz` fail, so that load balancers choose other nodes.
    pub fn mark_stopping(&self) {
        self.app.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Ends all connections.
    pub async fn stop(self) {
        self.app.tasks.stop().await;
    }

    /// Serves one connection: the TLS handshake if there is one, and then its HTTP/1.1 requests.
    async fn serve_connection(
        self,
        stream: Stream,
        mut peer: Peer,
        tls: Tls,
        permit: ConnectionPermit,
    ) {
        let authenticator = self.app.gateway.guard();
        let tls_offer = (tls, socket::ALPN_PROTOCOLS);
        let Ok(stream) = listeners::accept_tls(
            authenticator,
            stream,
            &mut peer.connection,
            tls_offer,
            RECEIVE_WAIT,
        )
        .await
        // The handshake has failed, so there is nobody to respond to.
        else {
            return;
        };

        let slot = ConnectionSlot::new(permit);
        let socket = Socket::new(
            stream,
            Duration::from_millis(self.app.config.write_timeout_ms),
            slot.clone(),
            self.app.gateway.budget().clone(),
        );

        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(peer);
            request.extensions_mut().insert(slot.clone());
            let app = self.app.clone();
            let router = self
                .router
                .get_or_init(|| router::build_router(&self.app, &self.additions))
                .clone();
            async move {
                let response = router::handle_request(&app, router, request.map(Body::new)).await;
                Ok::<_, Infallible>(
                    response.map(|body| CountedBody::new(body, app.gateway.budget())),
                )
            }
        });

        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(RECEIVE_WAIT)
            .max_buf_size(HEAD_BYTES_MAX);
        if let Err(error) = http
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades()
            .await
        {
            tracing::debug!(peer = %peer.connection.address, %error, "HTTP connection ended");
        }
    }
}
