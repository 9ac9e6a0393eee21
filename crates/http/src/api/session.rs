//! The console's login. Its cookie holds a random token, which scripts cannot read.

use axum::response::Response;
use broker::security::random_text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Output};
use crate::login::{self, Secret};
use crate::operation::Operation;
use crate::origin;
use crate::response::{header, set};

#[derive(Serialize, JsonSchema)]
pub(crate) struct Session {
    login_required: bool,
    user: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credentials {
    user: String,
    password: String,
}

pub(crate) struct WithCookie<O>(O, String);

impl<O: Output> Output for WithCookie<O> {
    fn respond(self) -> Response {
        let mut response = self.0.respond();
        set(&mut response, "set-cookie", &self.1);
        response
    }

    fn describe(operation: &mut Operation<'_>) {
        O::describe(operation);
    }
}

/// Builds the `Set-Cookie` value for a session token. An empty token removes the cookie. Without a path, it applies to the API below any
/// prefix.
fn cookie(call: &Call, token: &str) -> String {
    let is_tls = call.peer.is_tls
        || header(&call.head.headers, "origin").is_some_and(|it| it.starts_with("https:"));
    let secure = if is_tls { "; Secure" } else { "" };
    let expiry = if token.is_empty() { "; Max-Age=0" } else { "" };
    format!("{}={token}; HttpOnly; SameSite=Strict{secure}{expiry}", login::cookie_name(call.peer))
}

/// Tells whether the broker requires authentication, and as which user the request is authenticated.
pub(crate) async fn show(call: Call, (): ()) -> Result<Json<Session>> {
    let is_open = call.gateway().guard().is_open();
    origin::check(&call.head.headers, &call.app.config.allowed_origins, is_open)?;
    let caller = if is_open {
        None
    } else {
        call.app.logins.identify(call.app.gateway.guard(), &call.head.headers, call.peer).await.ok()
    };
    Ok(Json(Session { login_required: !is_open, user: caller.map(|it| it.name().to_owned()) }))
}

/// Checks a user's password, and starts a session with a cookie.
pub(crate) async fn log_in(
    call: Call,
    Json(given): Json<Credentials>,
) -> Result<WithCookie<Json<Session>>> {
    let guard = call.gateway().guard();
    if guard.is_open() {
        return Ok(WithCookie(
            Json(Session { login_required: false, user: None }),
            cookie(&call, ""),
        ));
    }

    let caller = guard.log_in(&given.user, &given.password, call.peer.entrance).await?;
    let token = random_text(call.gateway().env());
    call.app.logins.remember(Secret::Cookie(&token), call.peer, &caller);
    let session = Session { login_required: true, user: Some(caller.name().to_owned()) };
    Ok(WithCookie(Json(session), cookie(&call, &token)))
}

pub(crate) async fn log_out(call: Call, (): ()) -> Result<WithCookie<()>> {
    if let Some(secret) = login::cookie(&call.head.headers, call.peer) {
        call.app.logins.forget(secret, call.peer);
    }
    Ok(WithCookie((), cookie(&call, "")))
}
