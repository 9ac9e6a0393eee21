//! How the HTTP listeners respond while their node waits for its cluster: it lives, it is not
//! ready, and why.
//!
//! Users and permissions are in the metadata that the node waits for. So a node with authentication
//! tells only the kind of problem and its fix here, and its log has the rest.

use std::convert::Infallible;
use std::net::SocketAddr;

use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use broker::{HealthProblem, NodeInStartup};
use env::clock::timeout;
use env::net::{Listener, Stream};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use insight::health::Health;
use listeners::Tls;

use crate::error::Code;
use crate::limits::{HEAD_BYTES_MAX, RECEIVE_WAIT};
use crate::origin::Authentication;
use crate::response::{JSON, response_with_type};
use crate::{origin, router, socket};

/// The one metric that needs no cluster.
const METRICS: &str = "# TYPE walser_majority gauge\nwalser_majority 0\n# EOF\n";

/// Serves probes and health checks on a listener while the node waits for its cluster. Runs until
/// the future is dropped, which ends its connections.
pub async fn serve_waiting(node: &NodeInStartup, listener: &mut Listener, tls: Tls) -> Infallible {
    let serve = |stream, peer_address: SocketAddr, permit| {
        let serving = Box::pin(serve_connection(
            node.clone(),
            stream,
            ConnectionInfo::new(FrontEnd::Http, peer_address.ip()),
            tls,
        ));
        // The permit is released when the connection ends or times out.
        async move { drop((timeout(RECEIVE_WAIT, serving).await, permit)) }
    };
    listeners::accept_loop(listener, &socket::connection_counts(), None, serve).await
}

/// Serves one connection, with a single request, while the node waits for its cluster. `None` if
/// the TLS handshake or the connection fails.
async fn serve_connection(
    node: NodeInStartup,
    stream: Stream,
    mut connection: ConnectionInfo,
    tls: Tls,
) -> Option<()> {
    let tls_offer = (tls, socket::ALPN_PROTOCOLS);
    let stream = listeners::accept_tls(
        node.guard(),
        stream,
        &mut connection,
        tls_offer,
        RECEIVE_WAIT,
    )
    .await
    .ok()?;
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let mut response = respond_while_waiting(&node, request.uri().path(), request.headers());
        router::add_security_headers(&mut response);
        async move { Ok::<_, Infallible>(response) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(stream), service)
        .await
        .ok()
}

/// Responds to a request while the node waits for its cluster. The liveness probe, metrics and
/// health work, and all else gets 503.
fn respond_while_waiting(node: &NodeInStartup, path: &str, headers: &HeaderMap) -> Response {
    let config = node.config().http();
    let mut problems = node.health().problems;
    // Only a node that requires no authentication tells the details, and only to an allowed origin.
    let authentication = Authentication::of(node.guard());
    if authentication == Authentication::Required
        || origin::check_origin(headers, &config.allowed_origins, authentication).is_err()
    {
        let summary = "This node waits for its cluster. Its log says for whom.";
        problems = problems
            .into_iter()
            .map(|problem| HealthProblem {
                summary: summary.to_owned(),
                command: None,
                ..problem
            })
            .collect();
    }

    let reasons = problems
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("\n");
    match path.strip_prefix(&config.path_prefix).unwrap_or(path) {
        "/livez" => response_with_type("text/plain", "ok\n".into()),
        "/metrics" => response_with_type(
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            METRICS.into(),
        ),
        "/api/v1/health" => response_with_type(
            JSON,
            serde_json::to_vec(&Health::from_node_problems(problems))
                .unwrap_or_default()
                .into(),
        ),
        "" | "/" => {
            let mut page =
                response_with_type("text/plain; charset=utf-8", format!("{reasons}\n").into());
            *page.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            page
        }
        _ => Code::Unavailable.with_message(reasons).respond(),
    }
}
