//! Accepts connections, speaks HTTP/1.1 on them, and ends them when the broker stops.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use broker::Broker;
use broker::config::FrontEnd;
use broker::security::Entrance;
use client::Pipes;
use env::clock::{sleep, timeout};
use env::net::{Listener, Stream};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Semaphore, watch};

use crate::call::{App, Peer};
use crate::limits::{
    BODIES_BYTES_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, RECEIVE_WAIT, SEARCHES_MAX, STREAMS_MAX,
    WORKERS_MAX,
};
use crate::login::Logins;
use crate::nodes::Nodes;
use crate::socket::{Place, Places, Socket};
use crate::surveyor::Surveyor;
use crate::{router, surveyor};

/// The pause after a failed accept, which usually means that there are no file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a stop waits for the tasks to end.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// The HTTP front end of a node.
#[derive(Clone)]
pub struct Server {
    app: Arc<App>,
    /// Built for the first request, to keep the start short.
    router: Arc<OnceLock<Router>>,
    places: Places,
}

impl Server {
    /// A front end without listeners. `pipes` lead to this node's Kafka front end, with a node's rights.
    #[must_use]
    pub fn new(broker: Arc<Broker>, pipes: Pipes) -> Server {
        let app = Arc::new(App {
            config: broker.config().http(),
            nodes: Arc::new(Nodes::new(broker.clone(), pipes)),
            surveyor: Surveyor::default(),
            logins: Logins::new(broker.env()),
            body_bytes: Arc::new(Semaphore::new(BODIES_BYTES_MAX)),
            changes: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            searches: Semaphore::new(SEARCHES_MAX),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            workers: Arc::new(Semaphore::new(WORKERS_MAX)),
            is_leaving: AtomicBool::new(false),
            stop: watch::channel(false).0,
            broker,
        });
        app.spawn(surveyor::run(app.clone()));
        Server { app, router: Arc::default(), places: Places::default() }
    }

    /// Serves the connections of a listener.
    pub fn listen(&self, listener: Listener, is_tls: bool) {
        self.app.spawn(self.clone().accept(listener, is_tls));
    }

    /// Makes `/readyz` fail, so that load balancers choose other nodes.
    pub fn leave(&self) {
        self.app.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Ends all connections.
    pub async fn stop(self) {
        self.app.stop.send_replace(true);
        timeout(STOP_WAIT, self.app.stop.closed()).await;
    }

    async fn accept(self, mut listener: Listener, is_tls: bool) {
        let local_port = listener.local_address().map_or(0, |it| it.port());
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let entrance = Entrance::new(FrontEnd::Http, from.ip());
                    let peer = Peer { entrance, local_port, is_tls };
                    if let Some(place) = self.places.take(peer.entrance.address) {
                        self.app.spawn(self.clone().serve(stream, peer, place));
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept HTTP connections; trying again shortly");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self, mut stream: Stream, mut peer: Peer, place: Place) {
        if peer.is_tls {
            let handshake =
                self.app.broker.guard().accept_tls(stream, &[b"http/1.1"], &mut peer.entrance);
            let Some(Ok(secured)) = timeout(RECEIVE_WAIT, Box::pin(handshake)).await else {
                return;
            };
            stream = secured;
        }
        let socket =
            Socket::new(stream, Duration::from_millis(self.app.config.write_timeout_ms), place);
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(peer);
            let (app, router) =
                (self.app.clone(), self.router.get_or_init(|| router::build(&self.app)).clone());
            async move {
                Ok::<_, Infallible>(router::answer(&app, router, request.map(Body::new)).await)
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
