//! Counts what a relay does, and serves that with the state of its queue in the text format of
//! Prometheus.
//!
//! Requests are answered one after the other, so they take at most one connection to the database.

use std::cell::Cell;
use std::convert::Infallible;

use bytes::Bytes;
use env::Env;
use env::clock::{sleep, timeout};
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;

use crate::database::Database;
use crate::error::OutboxError;
use crate::limits::{PAUSES, SCRAPE_WAIT};
use crate::options::Options;
use crate::status::Status;

#[derive(Default)]
pub(crate) struct RelayCounters {
    pub is_active: Cell<bool>,
    pub published: Cell<usize>,
    pub rejected: Cell<usize>,
    pub database_errors: Cell<usize>,
    pub broker_errors: Cell<usize>,
}

pub(crate) fn increment(counter: &Cell<usize>, count: usize) {
    counter.set(counter.get().wrapping_add(count));
}

/// Serves `/metrics` over HTTP. Returns at once if the relay has no address for its metrics.
pub(crate) async fn serve_metrics(
    env: &Env,
    options: &Options,
    counters: &RelayCounters,
) -> Result<(), OutboxError> {
    let Some(address) = options.metrics_address else {
        return Ok(());
    };
    let mut listener = env.net.listen(address).await.map_err(|error| {
        OutboxError::Invalid(format!("cannot serve the metrics on {address}: {error}"))
    })?;
    let handle_request = |request: Request<_>| async move {
        let mut response = Response::new(Full::<Bytes>::default());
        if request.uri().path() == "/metrics" {
            let status = async {
                Database::connect(env, &options.address, &options.table)
                    .await?
                    .status()
                    .await
            };
            // Half of the request's time is left to respond without the queue's metrics if the
            // database is slow.
            let status = timeout(SCRAPE_WAIT / 2, status).await.and_then(Result::ok);
            *response.body_mut() = format_metrics(counters, status).into();
            response.headers_mut().insert(
                CONTENT_TYPE,
                HeaderValue::from_static("text/plain; version=0.0.4"),
            );
        } else {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        Ok::<_, Infallible>(response)
    };

    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Accepting fails, for example, while the process has no file descriptors left.
            sleep(PAUSES.1).await;
            continue;
        };
        let serving = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service_fn(handle_request));
        timeout(SCRAPE_WAIT, serving).await;
    }
}

/// Formats the outbox relay's metrics for Prometheus. Those of its queue table are left out without
/// a `status`.
fn format_metrics(counters: &RelayCounters, status: Option<Status>) -> String {
    let line = |name: &str, help: &str, value: &dyn std::fmt::Display| {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let name = format!("walser_outbox_{name}");
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
    };

    let RelayCounters {
        is_active,
        published,
        rejected: refused,
        database_errors,
        broker_errors,
    } = counters;
    let relay_lines = [
        line(
            "active",
            "1 if this relay works, and 0 if it stands by or has failed.",
            &u8::from(is_active.get()),
        ),
        line(
            "published_total",
            "Rows that this relay has published.",
            &published.get(),
        ),
        line(
            "refused_total",
            "Rows that this relay has set aside.",
            &refused.get(),
        ),
        line(
            "database_errors_total",
            "Failures of the database.",
            &database_errors.get(),
        ),
        line(
            "broker_errors_total",
            "Failures of the broker.",
            &broker_errors.get(),
        ),
        line(
            "database_up",
            "1 if the database has told the state of the queue.",
            &u8::from(status.is_some()),
        ),
    ];

    let queue_lines = status.map(|status| {
        [
            line(
                "trigger",
                "1 if new rows reach the queue.",
                &u8::from(status.has_trigger),
            ),
            line(
                "lag_seconds",
                "The age of the oldest row that waits for the relay.",
                &status.lag_seconds,
            ),
            line(
                "waiting_rows",
                "Rows that wait for the relay.",
                &status.waiting,
            ),
            line("refused_rows", "Rows that are set aside.", &status.refused),
            line(
                "blocked_rows",
                "Rows that wait behind a refused row of their key.",
                &status.blocked,
            ),
        ]
    });
    relay_lines
        .into_iter()
        .chain(queue_lines.into_iter().flatten())
        .collect()
}
