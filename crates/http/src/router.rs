//! Takes a request to its handler. In order: origin, login, permission, body, handler.
//!
//! No body is read before the permission is checked. A change runs to its end even if the client goes away, so
//! that it reaches the audit log.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{MethodFilter, get, on};
use broker::access::Resource;
use broker::security::TurnedAway;
use bytes::Bytes;
use env::clock::timeout;
use gateway::Agent;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::sync::oneshot;

use crate::call::{App, CLIENT_ID, Call};
use crate::error::{Code, Error, Result, internal, invalid};
use crate::limits::{BODY_BYTES_MAX, CONNECTIONS_MAX, HANDLER_WAIT, RECEIVE_WAIT};
use crate::login::{self, Peer};
use crate::response::{header, set};
use crate::routes::{Additions, Need, Route};
use crate::slots::Slot;
use crate::socket::ConnectionSlot;
use crate::{console, origin, table};

/// The console loads nothing from elsewhere, and no other page may frame or embed an answer.
const PROTECTION: [(&str, &str); 5] = [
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

/// Builds the router: the API's routes and the console, or only the foreign routes for a server that has no others.
pub(crate) fn build(app: &Arc<App>, additions: &Additions) -> Router {
    let is_own = app.alone.is_none();
    let mut router = Router::new();
    let prefix = if is_own { &*app.config.path_prefix } else { "" };
    let foreign = additions.foreign_routes.iter().flat_map(|it| it());
    for route in table::all(&additions.routes).into_iter().filter(|_| is_own).chain(foreign) {
        let Ok(method) = MethodFilter::try_from(route.method.clone()) else { continue };
        let path = format!("{prefix}{}", route.path);
        let app = app.clone();
        let route = Arc::new(route);
        let handler = async move |request: Request| {
            let respond = failure_for(&app, request.uri());
            run(app, route, request).await.unwrap_or_else(respond)
        };
        router = router.route(&path, on(method, handler));
    }

    for file in console::FILES.iter().filter(|_| is_own) {
        let app = app.clone();
        let handler = async move |request: Request| file.serve(&app, request.headers());
        router = router.route(&format!("{prefix}/{}", file.path()), get(handler));
    }

    if !prefix.is_empty() {
        router = router.route(prefix, get(Redirect::temporary(&format!("{prefix}/"))));
    }

    let unknown = Code::NotFound.says(if is_own {
        format!("There is no such route. {prefix}/api/v1/openapi.json lists them.")
    } else {
        "This port serves only routes below /api. The console has a port of its own.".to_owned()
    });

    let app_for_method = app.clone();
    let app_for_path = app.clone();
    router
        .method_not_allowed_fallback(async move |uri: Uri| {
            failure_for(&app_for_method, &uri)(
                Code::WrongMethod.says("The route has no such method."),
            )
        })
        .fallback(async move |uri: Uri| failure_for(&app_for_path, &uri)(unknown))
}

/// The function that formats an error for this URI. The clients of the schema registry expect their own format.
fn failure_for(app: &App, uri: &Uri) -> fn(Error) -> Response {
    let path = uri.path().strip_prefix(app.config.path_prefix.as_str());
    let own = app.registry.zip(path).and_then(|(it, path)| it.failure_for(path));
    app.alone.or(own).unwrap_or(Error::respond)
}

/// Answers any request, and adds the headers that all answers have.
pub(crate) async fn answer(app: &App, router: Router, request: Request) -> Response {
    let is_for_any_page = origin::is_for_any_page(request.uri().path(), &app.config.path_prefix);
    let listed = origin::listed(request.headers(), &app.config.allowed_origins);
    // A browser would answer a Basic challenge with a dialog of its own.
    let is_browser =
        header(request.headers(), "user-agent").is_some_and(|it| it.starts_with("Mozilla"));
    let mut response =
        if (listed.is_some() || is_for_any_page) && request.method() == Method::OPTIONS {
            let allowed = [
                ("access-control-allow-methods", "GET, POST, PUT, PATCH, DELETE"),
                (
                    "access-control-allow-headers",
                    "authorization, content-type, idempotency-key, last-event-id",
                ),
            ];
            (StatusCode::NO_CONTENT, allowed).into_response()
        } else {
            TowerToHyperService::new(router).call(request).await.into_response()
        };

    protect(&mut response);
    if let Some(origin) = listed {
        set(&mut response, "access-control-allow-origin", origin);
        set(&mut response, "access-control-allow-credentials", "true");
    } else if is_for_any_page {
        set(&mut response, "access-control-allow-origin", "*");
    }

    if is_for_any_page {
        set(&mut response, "cross-origin-resource-policy", "cross-origin");
        set(&mut response, "access-control-max-age", "600");
    }

    if response.status() == StatusCode::UNAUTHORIZED {
        set(
            &mut response,
            "www-authenticate",
            if is_browser || is_for_any_page { "Bearer" } else { r#"Basic realm="walser""# },
        );
    }

    monitor::requests::count_http(response.status().as_u16());
    response
}

/// Adds the headers that keep browsers from embedding or caching an answer.
pub(crate) fn protect(response: &mut Response) {
    PROTECTION.iter().for_each(|(name, value)| set(response, name, value));
    let caching = if response.headers().contains_key("etag") { "no-cache" } else { "no-store" };
    set(response, "cache-control", caching);
}

/// Serves one request of a route: checks the origin, authenticates, checks the permission, reads the body, and calls the handler. A
/// change runs in a task of its own, so that it finishes even if the client leaves.
async fn run(app: Arc<App>, route: Arc<Route>, request: Request) -> Result<Response> {
    let (mut head, body) = request.into_parts();
    let guard = app.gateway.guard();
    // What needs no login and changes nothing is public. Probes reach it under any host name. So is what needs a token of
    // an end user, because a browser adds none by itself.
    let is_by_token = matches!(route.need, Need::Token(_) | Need::Link);
    let is_public = matches!(route.need, Need::Nothing);
    if !is_by_token && (!is_public || route.method != Method::GET) {
        origin::check(&head.headers, &app.config.allowed_origins, guard.is_open())?;
    }

    let peer = *head.extensions.get::<Peer>().ok_or_else(|| internal("the request has no peer"))?;
    let caller = if is_public || is_by_token || guard.is_open() {
        guard.anonymous(peer.entrance.address)
    } else {
        app.logins.identify(app.gateway.guard(), &head.headers, peer).await?
    };

    if caller.is_user()
        && head.extensions.get::<ConnectionSlot>().is_some_and(|it| !it.assign(&caller))
    {
        return Ok(turn_away(&app, &head.uri));
    }

    let names = RawPathParams::from_request_parts(&mut head, &())
        .await
        .map_err(|it| invalid(it.body_text()))?;
    let names = names.iter().map(|(part, name)| (part.to_owned(), name.to_owned())).collect();
    let agent = Agent::new(app.gateway.clone(), caller, CLIENT_ID.into());
    if is_by_token {
        guard.check_entrance(peer.entrance).map_err(TurnedAway::from)?;
    }

    let mut call = Call { app: app.clone(), head, peer, agent, names };
    match route.need {
        Need::Nothing | Need::Login | Need::Link => {}
        Need::Token(check) => check(&mut call)?,
        Need::Cluster(action) => call.require(action, Resource::CLUSTER)?,
        Need::Topic(action) => call.require(action, Resource::topic(call.name("topic")))?,
        Need::Group(action) => call.require(action, Resource::group(call.name("group")))?,
    }

    if route.method == Method::GET {
        return handle(&route, call, Bytes::new()).await;
    }

    let (body, room) = receive(&call, body, route.body_bytes_max).await?;
    if !guard.is_valid(call.agent.caller()) {
        return Err(login::ended());
    }
    if is_public || is_by_token || route.is_brief {
        return handle(&route, call, body).await;
    }

    let slot = app.changes.take(call.user(), 1).await;
    let (sender, outcome) = oneshot::channel();
    app.tasks.spawn(async move {
        let app = call.app.clone();
        let _held = (slot, room);
        let outcome = handle(&route, call, body).await;
        let is_urgent = false;
        app.gateway.surveyor().note_change(is_urgent);
        let _ = sender.send(outcome);
    });
    outcome.await.map_err(|_| internal("the request ended without an answer"))?
}

/// The last response on a connection whose user has reached the per-user limit. The refusal is logged and counted already.
fn turn_away(app: &App, uri: &Uri) -> Response {
    let message =
        format!("The user has its share of the node's {CONNECTIONS_MAX} HTTP connections.");
    let mut response = failure_for(app, uri)(Error { code: Code::Busy, message, field: None });
    set(&mut response, "connection", "close");
    response
}

async fn handle(route: &Route, call: Call, body: Bytes) -> Result<Response> {
    let outcome = timeout(HANDLER_WAIT, (route.handler)(call, body)).await;
    outcome.ok_or_else(|| {
        Code::Unavailable.says("The request took too long. A change may have been made.")
    })?
}

/// Reads a request's body of at most `bytes_max`. A large one first waits for memory, whose reservation is returned with it.
async fn receive(call: &Call, body: Body, bytes_max: usize) -> Result<(Bytes, Option<Slot>)> {
    /// A body up to the default limit of a route is small enough to be read without reserving memory.
    const UNRESERVED_BYTES_MAX: usize = BODY_BYTES_MAX;

    let too_large = || Code::TooLarge.says(format!("The body may have {bytes_max} bytes at most."));
    let declared = body.size_hint().upper().unwrap_or(bytes_max as u64);
    let bytes = u32::try_from(declared)
        .ok()
        .filter(|it| *it as usize <= bytes_max)
        .ok_or_else(too_large)?;

    let mut reservation = None;
    if bytes as usize > UNRESERVED_BYTES_MAX {
        let granted = timeout(RECEIVE_WAIT, call.app.body_bytes.take(call.user(), bytes)).await;
        reservation = Some(granted.ok_or_else(|| {
            Code::Busy
                .says("Too many large requests are in flight, in all or of this user. Try again.")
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
