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
use broker::security::Entrance;
use env::net::{Listener, Stream};
use gateway::Gateway;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use listeners::{ConnectionPermit, Counts, Tasks, Tls};
use tokio::sync::Semaphore;

use crate::call::App;
use crate::counted::CountedBody;
use crate::limits::{
    BODIES_BYTES_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, RECEIVE_WAIT, RECORDS_BYTES_MAX,
    SEARCHES_MAX, WORKERS_MAX,
};
use crate::login::{Logins, Peer};
use crate::router;
use crate::routes::Additions;
use crate::slots::Slots;
use crate::socket::{self, ConnectionSlot, Socket};

/// The HTTP front end of a node.
#[derive(Clone)]
pub struct Server {
    app: Arc<App>,
    additions: Additions,
    /// Built for the first request, to keep the start short.
    router: Arc<OnceLock<Router>>,
    counts: Arc<Counts>,
}

impl Server {
    /// A front end without listeners. `open_files_max` is the process's limit on open files.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize, additions: Additions) -> Server {
        let routes = additions.routes.clone();
        let app = Arc::new(App {
            config: gateway.config().http(),
            logins: Logins::new(gateway.env()),
            body_bytes: Slots::new(BODIES_BYTES_MAX, RECORDS_BYTES_MAX),
            changes: Slots::new(CONNECTIONS_MAX, 1),
            searches: Slots::new(SEARCHES_MAX, 1),
            streams: broker::security::Pool::default(),
            open_files_max,
            registry: additions.registry,
            alone: additions.alone,
            openapi: LazyLock::new(Box::new(move || {
                format!("{:#}\n", crate::openapi::document(&routes))
            })),
            workers: Arc::new(Semaphore::new(WORKERS_MAX)),
            is_leaving: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            tasks: Tasks::default(),
            gateway,
        });
        app.gateway.surveyor().start();
        Server { app, additions, router: Arc::default(), counts: socket::counts() }
    }

    /// Serves the connections of a listener.
    pub fn listen(&self, mut listener: Listener, tls: Tls) {
        let local_port = listener.local_address().map_or(0, |it| it.port());
        let server = self.clone();
        let counts = self.counts.clone();
        let serve = move |stream, from: SocketAddr, permit| {
            let entrance = Entrance::new(FrontEnd::Http, from.ip());
            server.clone().serve(
                stream,
                Peer { entrance, local_port, is_tls: tls != Tls::Off },
                tls,
                permit,
            )
        };

        listeners::Backlog::prepare(&listener);
        let table = self.app.gateway.connections().clone();
        self.app.tasks.spawn_supervised(&self.app.gateway.env().supervisor, async move {
            listeners::accept(&mut listener, &counts, Some(&table), serve).await
        });
    }

    /// Makes `/readyz` fail, so that load balancers choose other nodes.
    pub fn leave(&self) {
        self.app.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Ends all connections.
    pub async fn stop(self) {
        self.app.tasks.stop().await;
    }

    /// Serves one connection: the TLS handshake if there is one, and then its HTTP/1.1 requests.
    async fn serve(self, stream: Stream, mut peer: Peer, tls: Tls, permit: ConnectionPermit) {
        let guard = self.app.gateway.guard();
        let offer = (tls, socket::PROTOCOLS);
        let Ok(stream) =
            listeners::secure(guard, stream, &mut peer.entrance, offer, RECEIVE_WAIT).await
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
            let router =
                self.router.get_or_init(|| router::build(&self.app, &self.additions)).clone();
            async move {
                let response = router::answer(&app, router, request.map(Body::new)).await;
                Ok::<_, Infallible>(response.map(|it| CountedBody::new(it, app.gateway.budget())))
            }
        });

        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(RECEIVE_WAIT)
            .max_buf_size(HEAD_BYTES_MAX);
        if let Err(error) =
            http.serve_connection(TokioIo::new(socket), service).with_upgrades().await
        {
            tracing::debug!(peer = %peer.entrance.address, %error, "HTTP connection ended");
        }
    }
}
