//! What the HTTP listeners answer while their node waits for its cluster: it lives, it is not ready, and why.
//!
//! Users and permissions are in the metadata that the node waits for. So a node with a login tells only the kind of
//! problem and its fix here, and its log has the rest.

use std::convert::Infallible;
use std::net::SocketAddr;

use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use broker::config::FrontEnd;
use broker::security::Entrance;
use broker::{Problem, WaitingNode};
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
use crate::response::{JSON, typed};
use crate::{origin, router, socket};

/// The one metric that needs no cluster.
const METRICS: &str = "# TYPE walser_majority gauge\nwalser_majority 0\n# EOF\n";

/// Serves a listener until the future is dropped, which ends its connections.
pub async fn serve_waiting(waiting: &WaitingNode, listener: &mut Listener, tls: Tls) -> Infallible {
    let serve = |stream, from: SocketAddr, permit| {
        let serving =
            Box::pin(serve(waiting.clone(), stream, Entrance::new(FrontEnd::Http, from.ip()), tls));
        async move { drop((timeout(RECEIVE_WAIT, serving).await, permit)) }
    };
    listeners::accept(listener, &socket::counts(), None, serve).await
}

/// Serves one connection, with a single request, while the node waits for its cluster.
async fn serve(
    waiting: WaitingNode,
    stream: Stream,
    mut entrance: Entrance,
    tls: Tls,
) -> Option<()> {
    let offer = (tls, socket::PROTOCOLS);
    let stream = listeners::secure(waiting.guard(), stream, &mut entrance, offer, RECEIVE_WAIT)
        .await
        .ok()?;
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let mut response = answer(&waiting, request.uri().path(), request.headers());
        router::protect(&mut response);
        async move { Ok::<_, Infallible>(response) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(stream), service).await.ok()
}

/// Answers a request while the node waits for its cluster. The liveness probe, metrics and health work, and all else gets 503.
fn answer(waiting: &WaitingNode, path: &str, headers: &HeaderMap) -> Response {
    let config = waiting.config().http();
    let mut problems = waiting.condition().problems;
    // Only a node that requires no authentication tells the details, and only to an allowed origin.
    let is_open = waiting.guard().is_open();
    if !is_open || origin::check(headers, &config.allowed_origins, is_open).is_err() {
        let summary = "This node waits for its cluster. Its log says for whom.";
        problems = problems
            .into_iter()
            .map(|it| Problem { summary: summary.to_owned(), command: None, ..it })
            .collect();
    }

    let reasons = problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    match path.strip_prefix(&config.path_prefix).unwrap_or(path) {
        "/livez" => typed("text/plain", "ok\n".into()),
        "/metrics" => {
            typed("application/openmetrics-text; version=1.0.0; charset=utf-8", METRICS.into())
        }
        "/api/v1/health" => typed(
            JSON,
            serde_json::to_vec(&Health::of_condition(problems)).unwrap_or_default().into(),
        ),
        "" | "/" => {
            let mut page = typed("text/plain; charset=utf-8", format!("{reasons}\n").into());
            *page.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            page
        }
        _ => Code::Unavailable.says(reasons).respond(),
    }
}
