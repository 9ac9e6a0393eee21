//! Takes a request to its handler. In order: origin, authentication, permission, body, handler.
//!
//! No body is read before the permission is checked. A change runs to its end even if the client
//! goes away, so that it reaches the audit log.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, get, on};
use broker::access::Resource;
use broker::security::LoginError;
use bytes::Bytes;
use env::clock::timeout;
use gateway::Agent;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::sync::oneshot;

use crate::auth::{self, Peer};
use crate::call::{AppState, CLIENT_ID, Call};
use crate::error::{Code, Error, Result, internal, invalid};
use crate::fair_semaphore::FairPermit;
use crate::limits::{BODY_BYTES_MAX, CONNECTIONS_MAX, HANDLER_WAIT, RECEIVE_WAIT};
use crate::origin::Authentication;
use crate::response::{header_text, set_header};
use crate::routes::{Additions, RequiredAccess, Route};
use crate::socket::ConnectionSlot;
use crate::{console, origin, table};

/// The console loads nothing from elsewhere, and no other page may frame or embed a response.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
         connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    ),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("vary", "origin"),
];

/// Builds the router: the API's routes, the console, and the routes that imitate other products'
/// APIs. A standalone server, on a port of its own, has only the latter.
pub(crate) fn build_router(app: &Arc<AppState>, additions: &Additions) -> Router {
    let is_main_server = app.standalone_error_formatter.is_none();
    let mut router = Router::new();
    let prefix = if is_main_server {
        &*app.config.path_prefix
    } else {
        ""
    };
    let compat_routes = additions.compat_routes.iter().flat_map(|routes| routes());
    for route in table::all_routes(&additions.routes)
        .into_iter()
        .filter(|_| is_main_server)
        .chain(compat_routes)
    {
        let Ok(method) = MethodFilter::try_from(route.method.clone()) else {
            continue;
        };
        let path = format!("{prefix}{}", route.path);
        let app = app.clone();
        let route = Arc::new(route);
        let handler = async move |request: Request| {
            let format_error = error_formatter(&app, request.uri());
            serve_route(app, route, request)
                .await
                .unwrap_or_else(format_error)
        };
        router = router.route(&path, on(method, handler));
    }

    for file in console::FILES.iter().filter(|_| is_main_server) {
        let app = app.clone();
        let handler = async move |request: Request| file.serve(&app, request.headers());
        router = router.route(&format!("{prefix}/{}", file.path()), get(handler));
    }

    if !prefix.is_empty() {
        router = router.route(prefix, get(Redirect::temporary(&format!("{prefix}/"))));
    }

    let not_found = Code::NotFound.with_message(if is_main_server {
        format!("There is no such route. {prefix}/api/v1/openapi.json lists them.")
    } else {
        "This port serves only routes below /api. The console has a port of its own.".to_owned()
    });

    let app_for_method = app.clone();
    let app_for_path = app.clone();
    router
        .method_not_allowed_fallback(async move |uri: Uri| {
            error_formatter(&app_for_method, &uri)(
                Code::WrongMethod.with_message("The route has no such method."),
            )
        })
        .fallback(async move |uri: Uri| error_formatter(&app_for_path, &uri)(not_found))
}

/// The function that formats an error for this URI. The clients of the schema registry expect their
/// own format.
fn error_formatter(app: &AppState, uri: &Uri) -> fn(Error) -> Response {
    let path = uri.path().strip_prefix(app.config.path_prefix.as_str());
    let registry_formatter = app
        .registry
        .zip(path)
        .and_then(|(registry, path)| registry.error_formatter(path));
    app.standalone_error_formatter
        .or(registry_formatter)
        .unwrap_or(Error::respond)
}

/// Handles any request: responds to a CORS preflight itself, and routes the rest. Adds the
/// security, CORS and authentication headers, and counts the response for the metrics.
pub(crate) async fn handle_request(app: &AppState, router: Router, request: Request) -> Response {
    let allows_any_origin =
        origin::allows_any_origin(request.uri().path(), &app.config.path_prefix);
    let allowed_origin = origin::allowed_origin(request.headers(), &app.config.allowed_origins);
    // A browser would answer a Basic challenge with a dialog of its own.
    let is_browser = header_text(request.headers(), "user-agent")
        .is_some_and(|user_agent| user_agent.starts_with("Mozilla"));
    let mut response =
        if (allowed_origin.is_some() || allows_any_origin) && request.method() == Method::OPTIONS {
            let preflight_headers = [
                (
                    "access-control-allow-methods",
                    "GET, POST, PUT, PATCH, DELETE",
                ),
                (
                    "access-control-allow-headers",
                    "authorization, content-type, idempotency-key, last-event-id",
                ),
            ];
            (StatusCode::NO_CONTENT, preflight_headers).into_response()
        } else {
            TowerToHyperService::new(router)
                .call(request)
                .await
                .into_response()
        };

    add_security_headers(&mut response);
    if let Some(origin) = allowed_origin {
        set_header(&mut response, "access-control-allow-origin", origin);
        set_header(&mut response, "access-control-allow-credentials", "true");
    } else if allows_any_origin {
        set_header(&mut response, "access-control-allow-origin", "*");
    }

    if allows_any_origin {
        set_header(
            &mut response,
            "cross-origin-resource-policy",
            "cross-origin",
        );
        set_header(&mut response, "access-control-max-age", "600");
    }

    if response.status() == StatusCode::UNAUTHORIZED {
        set_header(
            &mut response,
            "www-authenticate",
            if is_browser || allows_any_origin {
                "Bearer"
            } else {
                r#"Basic realm="walser""#
            },
        );
    }

    monitor::requests::count_http_response(response.status().as_u16());
    response
}

/// Adds the headers that keep browsers from embedding or caching a response.
pub(crate) fn add_security_headers(response: &mut Response) {
    SECURITY_HEADERS
        .iter()
        .for_each(|(name, value)| set_header(response, name, value));
    let caching = if response.headers().contains_key("etag") {
        "no-cache"
    } else {
        "no-store"
    };
    set_header(response, "cache-control", caching);
}

/// Serves one request of a route: checks the origin, authenticates, checks the permission, reads
/// the body, and calls the handler. A change runs in a task of its own, so that it finishes even if
/// the client leaves.
async fn serve_route(app: Arc<AppState>, route: Arc<Route>, request: Request) -> Result<Response> {
    let (mut head, body) = request.into_parts();
    let authenticator = app.gateway.guard();
    // A GET that needs no authentication skips the origin check, so that probes reach it under any
    // host name. So does a route that needs an end user's token, because a browser adds none by
    // itself.
    let uses_token = matches!(
        route.access,
        RequiredAccess::EndUserToken(_) | RequiredAccess::EmailLink
    );
    let is_public = matches!(route.access, RequiredAccess::Public);
    if !uses_token && (!is_public || route.method != Method::GET) {
        origin::check_origin(
            &head.headers,
            &app.config.allowed_origins,
            Authentication::of(authenticator),
        )?;
    }

    let peer = *head
        .extensions
        .get::<Peer>()
        .ok_or_else(|| internal("the request has no peer"))?;
    let caller = if is_public || uses_token || authenticator.is_auth_disabled() {
        authenticator.anonymous(peer.connection.address)
    } else {
        app.auth_cache
            .authenticate(app.gateway.guard(), &head.headers, peer)
            .await?
    };

    if caller.is_user()
        && let Some(connection_slot) = head.extensions.get::<ConnectionSlot>()
    {
        let is_within_user_limit = connection_slot.assign(&caller);
        if !is_within_user_limit {
            return Ok(reject_connection(&app, &head.uri));
        }
    }

    let path_params = RawPathParams::from_request_parts(&mut head, &())
        .await
        .map_err(|rejection| invalid(rejection.body_text()))?;
    let path_params = path_params
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let agent = Agent::new(app.gateway.clone(), caller, CLIENT_ID.into());
    // These routes skip authentication, but still need the client certificate that the listener may
    // require.
    if uses_token {
        authenticator
            .check_client_certificate(peer.connection)
            .map_err(LoginError::from)?;
    }

    let mut call = Call {
        app: app.clone(),
        head,
        peer,
        agent,
        path_params,
    };
    match route.access {
        RequiredAccess::Public | RequiredAccess::Authenticated | RequiredAccess::EmailLink => {}
        RequiredAccess::EndUserToken(check) => check(&mut call)?,
        RequiredAccess::Cluster(action) => call.require(action, Resource::CLUSTER)?,
        RequiredAccess::Topic(action) => {
            call.require(action, Resource::topic(call.path_param("topic")))?;
        }
        RequiredAccess::Group(action) => {
            call.require(action, Resource::group(call.path_param("group")))?;
        }
    }

    if route.method == Method::GET {
        return call_handler(&route, call, Bytes::new()).await;
    }

    let (body, body_memory) = read_body(&call, body, route.body_bytes_max).await?;
    // The credentials may have expired or been revoked while the body arrived.
    if !authenticator.is_valid(call.agent.caller()) {
        return Err(auth::authentication_ended());
    }
    if is_public || uses_token || route.is_cancellable {
        return call_handler(&route, call, body).await;
    }

    let permit = app.change_permits.acquire(call.user(), 1).await;
    let (sender, outcome) = oneshot::channel();
    app.tasks.spawn(async move {
        let app = call.app.clone();
        let _permits = (permit, body_memory);
        let outcome = call_handler(&route, call, body).await;
        // The cached cluster statistics may be outdated now, and the next list should show the
        // change.
        app.gateway.stats_collector().record_change();
        let _ = sender.send(outcome);
    });
    outcome
        .await
        .map_err(|_| internal("the request ended without an answer"))?
}

/// The last response on a connection whose user has reached the per-user limit. The rejection is
/// logged and counted already.
fn reject_connection(app: &AppState, uri: &Uri) -> Response {
    let message =
        format!("The user has its share of the node's {CONNECTIONS_MAX} HTTP connections.");
    let mut response = error_formatter(app, uri)(Error {
        code: Code::Busy,
        message,
        field: None,
    });
    set_header(&mut response, "connection", "close");
    response
}

async fn call_handler(route: &Route, call: Call, body: Bytes) -> Result<Response> {
    let outcome = timeout(HANDLER_WAIT, (route.handler)(call, body)).await;
    outcome.ok_or_else(|| {
        Code::Unavailable.with_message("The request took too long. A change may have been made.")
    })?
}

/// Reads a request's body of at most `bytes_max`. A large one first waits for memory, whose
/// reservation is returned with it.
async fn read_body(
    call: &Call,
    body: Body,
    bytes_max: usize,
) -> Result<(Bytes, Option<FairPermit>)> {
    /// A body up to the default limit of a route is small enough to be read without reserving
    /// memory.
    const UNRESERVED_BYTES_MAX: usize = BODY_BYTES_MAX;

    let too_large =
        || Code::TooLarge.with_message(format!("The body may have {bytes_max} bytes at most."));
    let declared = body.size_hint().upper().unwrap_or(bytes_max as u64);
    let declared_bytes = u32::try_from(declared)
        .ok()
        .filter(|len| *len as usize <= bytes_max)
        .ok_or_else(too_large)?;

    let mut reservation = None;
    if declared_bytes as usize > UNRESERVED_BYTES_MAX {
        let granted = timeout(
            RECEIVE_WAIT,
            call.app.body_memory.acquire(call.user(), declared_bytes),
        )
        .await;
        reservation = Some(granted.ok_or_else(|| {
            Code::Busy.with_message(
                "Too many large requests are in flight, in all or of this user. Try again.",
            )
        })?);
    }

    let read = timeout(RECEIVE_WAIT, axum::body::to_bytes(body, bytes_max)).await;
    let body = read
        .ok_or_else(|| invalid("The body did not arrive in time."))?
        .map_err(|_| too_large())?;

    // A body without a declared length has reserved memory for the largest one.
    if let Some(reservation) = &mut reservation {
        reservation.shrink(body.len());
    }
    Ok((body, reservation))
}
