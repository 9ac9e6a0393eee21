//! RabbitMQ's management API, as a translation of the operations in `admin`. It has a listener of its own.
//!
//! Absent: its pages, the history of rates, and the figures of Erlang.

mod accounts;
mod checks;
mod clients;
mod messages;
mod nodes;
mod parameters;
mod queues;
mod request;
mod shaping;
mod statistics;
mod status;
mod topology;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use broker::access::{Action, MANAGEMENT, Resource};
use bytes::Bytes;
use http::call::Call;
use http::error::{Code, Error, Result, invalid};
use http::response::json;
use http::routes::{Additions, Need, Route};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};

use self::request::{OUT_OF_RANGE, Request, done, ok};
use crate::admin::parameters::LimitScope;
use crate::agent::AmqpAgent;

/// What a server needs to serve this API alone.
#[must_use]
pub fn additions() -> Additions {
    Additions { foreign_routes: vec![routes], alone: Some(failure), ..Additions::default() }
}

fn routes() -> Vec<Route> {
    let route = |method| {
        let handler = Box::new(|call, body| Box::pin(answer(call, body)) as _);
        let route =
            Route::new(&format!("{method} /api/{{*path}}"), Need::Login, "", |_| {}, handler);
        Route { body_bytes_max: http::limits::RECORDS_BYTES_MAX, ..route }
    };
    ["GET", "PUT", "POST", "DELETE"].map(route).into()
}

/// Converts an error to the status and the JSON that RabbitMQ would answer with.
fn failure(Error { code, message, .. }: Error) -> Response {
    let (status, error) = match code {
        Code::LoginRequired | Code::LoginFailed | Code::Denied => {
            (StatusCode::UNAUTHORIZED, "not_authorised")
        }
        Code::NotFound => (StatusCode::NOT_FOUND, "Object Not Found"),
        Code::Invalid if message.starts_with(OUT_OF_RANGE) => {
            (StatusCode::BAD_REQUEST, OUT_OF_RANGE)
        }
        Code::Invalid | Code::Conflict => (StatusCode::BAD_REQUEST, "bad_request"),
        _ => (code.status(), code.status().canonical_reason().unwrap_or_default()),
    };
    json(status, &json!({ "error": error, "reason": message }))
}

/// Checks that the caller may use the management API, parses the path and the body, and serves the request.
async fn answer(call: Call, body: Bytes) -> Result<Response> {
    if ![Action::Describe, Action::Alter].into_iter().any(|it| call.may(it, Resource::CLUSTER)) {
        call.require(Action::Describe, Resource::topic(MANAGEMENT))?;
    }

    // The router has decoded the path as a whole, so `%2F` would be a separator there.
    let parts =
        call.head.uri.path().split('/').skip(2).map(|it| percent_decode_str(it).decode_utf8());
    let parts: Vec<_> = parts.collect::<std::result::Result<_, _>>().map_err(invalid)?;
    let path = Vec::from_iter(parts.iter().map(|it| &**it));
    let body = match body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&body).trim_ascii() {
        [] => json!({}),
        text => Json::Object(
            serde_json::from_slice(text)
                .map_err(|it| invalid(format_args!("The body is no JSON object: {it}")))?,
        ),
    };

    let request = Request {
        agent: AmqpAgent::new(call.agent.clone()),
        query: http::exchange::query(&call.head)?,
        body,
    };
    let method = if call.head.method == Method::HEAD { "GET" } else { call.head.method.as_str() };
    request.serve(method, path.strip_suffix(&[""]).unwrap_or(&path)).await
}

impl Request {
    /// Passes a request of RabbitMQ's management API to its handler, by the method and the segments of the path.
    #[rustfmt::skip]
    async fn serve(&self, method: &str, path: &[&str]) -> Result<Response> {
        match (method, path) {
            ("GET", ["overview"]) => self.overview().await,
            ("GET", ["cluster-name"]) => Ok(ok(json!({ "name": self.agent.gateway().image().cluster_id() }))),
            ("GET", ["feature-flags"]) => Ok(status::feature_flags()),
            ("GET", ["nodes", name @ ..]) if name.len() < 2 => self.nodes(name.first().copied()).await,
            ("GET", ["nodes", name, "memory"]) => self.memory(name).await,
            ("GET", ["health", "checks", check @ ..]) => self.check(check).await,
            ("GET", ["healthchecks", "node"]) => self.check(&["local-alarms"]).await,
            ("GET", ["aliveness-test", host]) => Ok(self.agent.operate(host).map(|_| ok(json!({ "status": "ok" })))?),
            ("GET", ["vhosts", name @ ..]) if name.len() < 2 => self.hosts(name.first().copied()).await,

            ("GET", ["connections"]) => self.connections(None).await,
            ("GET", ["connections", "username", user]) => self.connections(Some(("user", user))).await,
            ("GET", ["vhosts", host, "connections"]) => self.connections(Some(("vhost", host))).await,
            ("GET", ["connections", name]) => self.connection(name).await,
            ("DELETE", ["connections", name]) => self.close_connection(name).await,
            ("DELETE", ["connections", "username", user]) => self.close_connections_of(user).await,
            ("GET", ["connections", name, "channels"]) => self.channels_of_connection(name).await,
            ("GET", ["channels"]) => self.channels(None).await,
            ("GET", ["vhosts", host, "channels"]) => self.channels(Some(host)).await,
            ("GET", ["channels", name]) => self.channel(name).await,
            ("GET", ["consumers", host @ ..]) if host.len() < 2 => self.consumers(host.first().copied()).await,

            ("GET", ["queues", host @ ..]) if host.len() < 2 => self.queues(host.first().copied()).await,
            ("GET", ["queues", host, name]) => self.queue(host, name).await,
            ("PUT", ["queues", host, name]) => Ok(done(self.agent.declare_queue(&self.definition(host, name)?).await?)),
            ("DELETE", ["queues", host, name]) => self.delete_queue(host, name).await,
            ("DELETE", ["queues", host, name, "contents"]) => Ok(self.agent.purge_queue(host, name).await.map(|_| done(false))?),
            ("POST", ["queues", host, name, "get"]) => self.get(host, name).await,
            ("POST", ["exchanges", host, name, "publish"]) => self.publish(host, topology::exchange(name)).await,

            (_, ["vhosts" | "users", name, "permissions"]) if method == "GET" => self.permissions_of(path[0], name),
            ("GET", [kind @ ("vhosts" | "users"), name, "topic-permissions"]) => self.show_topic_permissions(kind, name),
            (_, ["topic-permissions", rest @ ..]) => self.serve_topic_permissions(method, rest).await,
            (_, ["operator-policies", rest @ ..]) => self.serve_operator_policies(method, rest).await,
            (_, ["vhost-limits", rest @ ..]) => self.serve_limits(method, LimitScope::Host, rest).await,
            (_, ["user-limits", rest @ ..]) => self.serve_limits(method, LimitScope::User, rest).await,
            (_, ["whoami" | "users" | "permissions", ..]) => self.serve_accounts(method, path).await,
            _ => self.serve_topology(method, path).await,
        }
    }
}
