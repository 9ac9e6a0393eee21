//! RabbitMQ's management API, as a translation of the operations in `admin`. It has a listener of
//! its own.
//!
//! Absent: its pages, the history of rates, and the statistics of Erlang.

mod accounts;
mod checks;
mod clients;
mod columns_and_sort;
mod messages;
mod nodes;
mod parameters;
mod queues;
mod request;
mod statistics;
mod status;
mod topology;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use broker::access::{Action, MANAGEMENT_ACL_TOPIC, Resource};
use bytes::Bytes;
use http::call::Call;
use http::error::{Code, Error, Result, invalid};
use http::response::json;
use http::routes::{Additions, RequiredAccess, Route};
use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};

use self::request::{ManagementRequest, OUT_OF_RANGE, created_or_no_content, json_ok, no_content};
use crate::admin::parameters::LimitScope;
use crate::agent::AmqpAgent;

/// Returns what an HTTP server needs to serve only RabbitMQ's management API: its routes, and its
/// format of errors.
#[must_use]
pub fn additions() -> Additions {
    Additions {
        compat_routes: vec![routes],
        standalone_error_formatter: Some(error_response),
        ..Additions::default()
    }
}

/// Returns one catch-all route under `/api` for each HTTP method.
fn routes() -> Vec<Route> {
    let route = |method| {
        let handler = Box::new(|call, body| Box::pin(handle_request(call, body)) as _);
        let route = Route::new(
            &format!("{method} /api/{{*path}}"),
            RequiredAccess::Authenticated,
            "",
            |_| {},
            handler,
        );
        Route {
            body_bytes_max: http::limits::RECORDS_BYTES_MAX,
            ..route
        }
    };
    ["GET", "PUT", "POST", "DELETE"].map(route).into()
}

/// Converts an error to the status and the JSON that RabbitMQ would respond with.
fn error_response(Error { code, message, .. }: Error) -> Response {
    let (status, error) = match code {
        Code::LoginRequired | Code::LoginFailed | Code::Denied => {
            (StatusCode::UNAUTHORIZED, "not_authorised")
        }
        Code::NotFound => (StatusCode::NOT_FOUND, "Object Not Found"),
        Code::Invalid if message.starts_with(OUT_OF_RANGE) => {
            (StatusCode::BAD_REQUEST, OUT_OF_RANGE)
        }
        Code::Invalid | Code::Conflict => (StatusCode::BAD_REQUEST, "bad_request"),
        _ => (
            code.status(),
            code.status().canonical_reason().unwrap_or_default(),
        ),
    };
    json(status, &json!({ "error": error, "reason": message }))
}

/// Serves a request to RabbitMQ's management API: checks that the caller may use that API, parses
/// the path and the body, and passes them to the handler.
async fn handle_request(call: Call, body: Bytes) -> Result<Response> {
    if ![Action::Describe, Action::Alter]
        .into_iter()
        .any(|action| call.is_allowed(action, Resource::CLUSTER))
    {
        call.require(Action::Describe, Resource::topic(MANAGEMENT_ACL_TOPIC))?;
    }

    // The router has decoded the path as a whole, so `%2F` would be a separator there.
    let segments = call
        .head
        .uri
        .path()
        .split('/')
        .skip(2)
        .map(|segment| percent_decode_str(segment).decode_utf8());
    let segments: Vec<_> = segments
        .collect::<std::result::Result<_, _>>()
        .map_err(invalid)?;
    let path = Vec::from_iter(segments.iter().map(|segment| &**segment));
    // Some tools put a UTF-8 byte order mark before the JSON.
    let body = match body
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(&body)
        .trim_ascii()
    {
        [] => json!({}),
        text => Json::Object(
            serde_json::from_slice(text)
                .map_err(|error| invalid(format_args!("The body is no JSON object: {error}")))?,
        ),
    };

    let request = ManagementRequest {
        agent: AmqpAgent::new(call.agent.clone()),
        query: http::exchange::parse_query(&call.head)?,
        body,
    };
    let method = if call.head.method == Method::HEAD {
        "GET"
    } else {
        call.head.method.as_str()
    };
    request
        .dispatch(method, path.strip_suffix(&[""]).unwrap_or(&path))
        .await
}

impl ManagementRequest {
    /// Passes a request of RabbitMQ's management API to its handler, by the method and the segments
    /// of the path.
    #[rustfmt::skip]
    async fn dispatch(&self, method: &str, path: &[&str]) -> Result<Response> {
        match (method, path) {
            ("GET", ["overview"]) => self.overview().await,
            ("GET", ["cluster-name"]) => Ok(json_ok(json!({ "name": self.agent.gateway().image().cluster_id() }))),
            ("GET", ["feature-flags"]) => Ok(status::feature_flags()),
            ("GET", ["nodes", name @ ..]) if name.len() < 2 => self.list_nodes(name.first().copied()).await,
            ("GET", ["nodes", name, "memory"]) => self.get_node_memory(name).await,
            ("GET", ["health", "checks", check @ ..]) => self.run_health_check(check).await,
            ("GET", ["healthchecks", "node"]) => self.run_health_check(&["local-alarms"]).await,
            ("GET", ["aliveness-test", vhost]) => Ok(self.agent.connect_as_operator(vhost).map(|_| json_ok(json!({ "status": "ok" })))?),
            ("GET", ["vhosts", name @ ..]) if name.len() < 2 => self.list_vhosts(name.first().copied()).await,

            ("GET", ["connections"]) => self.list_connections(None).await,
            ("GET", ["connections", "username", user]) => self.list_connections(Some(("user", user))).await,
            ("GET", ["vhosts", vhost, "connections"]) => self.list_connections(Some(("vhost", vhost))).await,
            ("GET", ["connections", name]) => self.get_connection(name).await,
            ("DELETE", ["connections", name]) => self.close_connection(name).await,
            ("DELETE", ["connections", "username", user]) => self.close_user_connections(user).await,
            ("GET", ["connections", name, "channels"]) => self.list_connection_channels(name).await,
            ("GET", ["channels"]) => self.list_channels(None).await,
            ("GET", ["vhosts", vhost, "channels"]) => self.list_channels(Some(vhost)).await,
            ("GET", ["channels", name]) => self.get_channel(name).await,
            ("GET", ["consumers", vhost @ ..]) if vhost.len() < 2 => self.list_consumers(vhost.first().copied()).await,

            ("GET", ["queues", vhost @ ..]) if vhost.len() < 2 => self.list_queues(vhost.first().copied()).await,
            ("GET", ["queues", vhost, name]) => self.get_queue(vhost, name).await,
            ("PUT", ["queues", vhost, name]) => Ok(created_or_no_content(self.agent.declare_queue(&self.parse_body_as_definition(vhost, name)?).await?)),
            ("DELETE", ["queues", vhost, name]) => self.delete_queue(vhost, name).await,
            ("DELETE", ["queues", vhost, name, "contents"]) => Ok(self.agent.purge_queue(vhost, name).await.map(|_| no_content())?),
            ("POST", ["queues", vhost, name, "get"]) => self.get_messages(vhost, name).await,
            ("POST", ["exchanges", vhost, name, "publish"]) => self.publish(vhost, topology::exchange_name_from_path(name)).await,

            (_, ["vhosts" | "users", name, "permissions"]) if method == "GET" => self.list_permissions_of(path[0], name),
            ("GET", [kind @ ("vhosts" | "users"), name, "topic-permissions"]) => self.list_topic_permissions_of(kind, name),
            (_, ["topic-permissions", rest @ ..]) => self.serve_topic_permissions(method, rest).await,
            (_, ["operator-policies", rest @ ..]) => self.serve_operator_policies(method, rest).await,
            (_, ["vhost-limits", rest @ ..]) => self.serve_limits(method, LimitScope::Vhost, rest).await,
            (_, ["user-limits", rest @ ..]) => self.serve_limits(method, LimitScope::User, rest).await,
            (_, ["whoami" | "users" | "permissions", ..]) => self.serve_accounts(method, path).await,
            _ => self.serve_topology(method, path).await,
        }
    }
}
