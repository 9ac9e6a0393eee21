//! The console's sign-in. Its cookie holds a random token, which scripts cannot read.

use axum::response::Response;
use broker::security::random_text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::auth::{self, Secret};
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Output};
use crate::operation::Operation;
use crate::origin::{self, Authentication};
use crate::response::{header_text, set_header};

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
        set_header(&mut response, "set-cookie", &self.1);
        response
    }

    fn describe(operation: &mut Operation<'_>) {
        O::describe(operation);
    }
}

/// Builds the `Set-Cookie` value for a session token. An empty token removes the cookie. Without a
/// path, it applies to the API below any prefix.
fn set_cookie_value(call: &Call, token: &str) -> String {
    // An `https` origin shows that the browser uses TLS, even if a proxy has terminated it.
    let is_tls = call.peer.is_tls
        || header_text(&call.head.headers, "origin")
            .is_some_and(|origin| origin.starts_with("https:"));
    let secure = if is_tls { "; Secure" } else { "" };
    let expiry = if token.is_empty() { "; Max-Age=0" } else { "" };
    format!(
        "{}={token}; HttpOnly; SameSite=Strict{secure}{expiry}",
        auth::cookie_name(call.peer)
    )
}

/// Tells whether the broker requires authentication, and as which user the request is
/// authenticated.
pub(crate) async fn describe_session(call: Call, (): ()) -> Result<Json<Session>> {
    let authentication = Authentication::of(call.gateway().guard());
    origin::check_origin(
        &call.head.headers,
        &call.app.config.allowed_origins,
        authentication,
    )?;
    let login_required = authentication == Authentication::Required;
    let caller = if login_required {
        call.app
            .auth_cache
            .authenticate(call.app.gateway.guard(), &call.head.headers, call.peer)
            .await
            .ok()
    } else {
        None
    };
    Ok(Json(Session {
        login_required,
        user: caller.map(|caller| caller.name().to_owned()),
    }))
}

/// Checks a user's password, and starts a session with a cookie. A broker without authentication
/// only removes any old cookie.
pub(crate) async fn log_in(
    call: Call,
    Json(credentials): Json<Credentials>,
) -> Result<WithCookie<Json<Session>>> {
    let authenticator = call.gateway().guard();
    let is_authentication_off = authenticator.is_auth_disabled();
    if is_authentication_off {
        return Ok(WithCookie(
            Json(Session {
                login_required: false,
                user: None,
            }),
            set_cookie_value(&call, ""),
        ));
    }

    let caller = authenticator
        .log_in(
            &credentials.user,
            &credentials.password,
            call.peer.connection,
        )
        .await?;
    let token = random_text(call.gateway().env());
    call.app
        .auth_cache
        .insert(Secret::Cookie(&token), call.peer, &caller);
    let session = Session {
        login_required: true,
        user: Some(caller.name().to_owned()),
    };
    Ok(WithCookie(Json(session), set_cookie_value(&call, &token)))
}

pub(crate) async fn log_out(call: Call, (): ()) -> Result<WithCookie<()>> {
    if let Some(secret) = auth::session_cookie(&call.head.headers, call.peer) {
        call.app.auth_cache.remove(secret, call.peer);
    }
    Ok(WithCookie((), set_cookie_value(&call, "")))
}
