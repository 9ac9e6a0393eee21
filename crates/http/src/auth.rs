//! Authenticates requests: by a password, a bearer token or the console's cookie.
//!
//! Checking a password takes a millisecond, so a success is cached under a keyed hash of its secret
//! and the peer's address. It ends as soon as the user is deleted or gets another password.

use broker::security::SecurityGuard;
use std::collections::HashMap;

use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::security::{Caller, ConnectionInfo, LoginError};
use env::Env;
use env::clock::Deadline;
use parking_lot::Mutex;
use ring::hmac;

use crate::error::{Code, Error, Result};
use crate::limits::{LOGIN_LIFETIME, LOGINS_MAX};
use crate::response::header_text;

/// The successful authentications that this node remembers.
pub(crate) struct AuthCache {
    hmac_key: hmac::Key,
    entries: Mutex<HashMap<Vec<u8>, (Caller, Deadline)>>,
}

/// A secret that a client presents. The kinds are kept apart, or a cookie could try passwords
/// without being slowed down.
#[derive(Clone, Copy)]
pub(crate) enum Secret<'a> {
    Cookie(&'a str),
    Authorization(&'a str),
}

impl AuthCache {
    pub fn new(env: &Env) -> AuthCache {
        AuthCache {
            hmac_key: hmac::Key::new(hmac::HMAC_SHA256, &env.random.id()),
            entries: Mutex::default(),
        }
    }

    /// The key under which a secret from this peer is cached. It is a keyed hash, so the cache
    /// holds no secret.
    fn cache_key(&self, secret: Secret<'_>, peer: Peer) -> Vec<u8> {
        let text = match secret {
            Secret::Cookie(text) => format!("cookie {} {text}", peer.connection.address),
            Secret::Authorization(text) => format!("header {} {text}", peer.connection.address),
        };
        hmac::sign(&self.hmac_key, text.as_bytes())
            .as_ref()
            .to_vec()
    }

    fn get(&self, secret: Secret<'_>, peer: Peer) -> Option<Caller> {
        let key = self.cache_key(secret, peer);
        self.entries
            .lock()
            .get(&key)
            .filter(|(_, expiry)| !expiry.has_passed())
            .map(|(caller, _)| caller.clone())
    }

    /// Caches a successful authentication for `LOGIN_LIFETIME`. At the per-user limit, it first
    /// evicts that user's oldest entry, and at the total limit the oldest of all.
    pub fn insert(&self, secret: Secret<'_>, peer: Peer, caller: &Caller) {
        let key = self.cache_key(secret, peer);
        let (total_max, per_user_max) = LOGINS_MAX;
        let mut entries = self.entries.lock();
        let is_same_user = |other: &Caller| other.principal() == caller.principal();
        let is_user_at_limit = entries
            .values()
            .filter(|(other, _)| is_same_user(other))
            .count()
            >= per_user_max;
        if is_user_at_limit || entries.len() >= total_max {
            let candidates = entries
                .iter()
                .filter(|(_, (other, _))| !is_user_at_limit || is_same_user(other));
            let oldest = candidates
                .min_by_key(|(_, (_, expiry))| *expiry)
                .map(|(key, _)| key.clone());
            entries.remove(&oldest.unwrap_or_default());
        }
        entries.insert(key, (caller.clone(), Deadline::after(LOGIN_LIFETIME)));
    }

    pub fn remove(&self, secret: Secret<'_>, peer: Peer) {
        self.entries.lock().remove(&self.cache_key(secret, peer));
    }
}

/// The name of the session cookie, which includes the local port. Browsers share cookies among the
/// ports of a host, so nodes on one host need different names.
pub(crate) fn cookie_name(peer: Peer) -> String {
    format!("walser-{}", peer.local_port)
}

pub(crate) fn session_cookie(headers: &HeaderMap, peer: Peer) -> Option<Secret<'_>> {
    let name = cookie_name(peer);
    let cookies = std::str::from_utf8(headers.get("cookie")?.as_bytes()).ok()?;
    cookies
        .split(';')
        .find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='))
        .map(Secret::Cookie)
}

impl From<LoginError> for Error {
    /// Maps a failed authentication to a 401. The message has details only if the connection or the
    /// mechanism is too weak, and none for wrong credentials.
    fn from(error: LoginError) -> Error {
        match error {
            LoginError::TooWeak(requirement) => Code::LoginFailed.with_message(requirement),
            LoginError::Failed(_) => wrong_credentials(),
        }
    }
}

pub(crate) fn authentication_ended() -> Error {
    Code::LoginFailed.with_message("The authentication has ended.")
}

fn wrong_credentials() -> Error {
    Code::LoginFailed.with_message("The user name, the password or the token is wrong.")
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) connection: ConnectionInfo,
    pub(crate) local_port: u16,
    pub(crate) is_tls: bool,
}

impl AuthCache {
    /// Authenticates a request by its session cookie or its `Authorization` header, which has a
    /// bearer token or a password.
    ///
    /// Uses a cached result if that is not expired or revoked, and caches a new one.
    #[env::boxed]
    pub(crate) async fn authenticate(
        &self,
        authenticator: &SecurityGuard,
        headers: &HeaderMap,
        peer: Peer,
    ) -> Result<Caller> {
        // Even a cached result needs the client certificate that the listener may require.
        authenticator
            .check_client_certificate(peer.connection)
            .map_err(LoginError::from)?;
        let authorization = header_text(headers, "authorization");
        // The cookie comes first: a proxy in front of the console may send credentials of its own.
        let secrets = session_cookie(headers, peer)
            .into_iter()
            .chain(authorization.map(Secret::Authorization));

        if let Some(caller) = secrets
            .filter_map(|secret| self.get(secret, peer))
            .find(|caller| authenticator.is_login_current(caller))
        {
            return Ok(caller);
        }

        let credentials_required = || {
            Code::LoginRequired
                .with_message("Sign in, or send a user and password or a bearer token.")
        };
        let authorization = authorization.ok_or_else(credentials_required)?;
        let (scheme, secret) = authorization
            .split_once(' ')
            .ok_or_else(credentials_required)?;
        let outcome = match scheme.to_ascii_lowercase().as_str() {
            "bearer" => authenticator.log_in_bearer(secret, peer.connection).await,
            "basic" => {
                let pair = STANDARD
                    .decode(secret)
                    .ok()
                    .and_then(|bytes| String::from_utf8(bytes).ok());
                let (user, password) = pair
                    .as_deref()
                    .and_then(|pair| pair.split_once(':'))
                    .ok_or_else(wrong_credentials)?;
                authenticator.log_in(user, password, peer.connection).await
            }
            _ => return Err(credentials_required()),
        };

        let caller = outcome?;
        self.insert(Secret::Authorization(authorization), peer, &caller);
        Ok(caller)
    }
}
