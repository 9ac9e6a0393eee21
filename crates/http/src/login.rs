//! Finds out who calls: by a password, a bearer token or the console's cookie.
//!
//! Checking a password takes a millisecond, so a login is remembered under a keyed hash of its secret and the
//! peer's address. It ends as soon as the user is deleted or gets another password.

use broker::security::Guard;
use std::collections::HashMap;

use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::security::{Caller, Entrance, TurnedAway};
use env::Env;
use env::clock::Deadline;
use parking_lot::Mutex;
use ring::hmac;

use crate::error::{Code, Error, Result};
use crate::limits::{LOGIN_LIFETIME, LOGINS_MAX};
use crate::response::header;

/// The logins that this node remembers.
pub(crate) struct Logins {
    key: hmac::Key,
    known: Mutex<HashMap<Vec<u8>, (Caller, Deadline)>>,
}

/// A secret that a client presents. The kinds are kept apart, or a cookie could try passwords without being slowed down.
#[derive(Clone, Copy)]
pub(crate) enum Secret<'a> {
    Cookie(&'a str),
    Authorization(&'a str),
}

impl Logins {
    pub fn new(env: &Env) -> Logins {
        Logins { key: hmac::Key::new(hmac::HMAC_SHA256, &env.random.id()), known: Mutex::default() }
    }

    fn digest(&self, secret: Secret<'_>, peer: Peer) -> Vec<u8> {
        let text = match secret {
            Secret::Cookie(text) => format!("cookie {} {text}", peer.entrance.address),
            Secret::Authorization(text) => format!("header {} {text}", peer.entrance.address),
        };
        hmac::sign(&self.key, text.as_bytes()).as_ref().to_vec()
    }

    fn find(&self, secret: Secret<'_>, peer: Peer) -> Option<Caller> {
        let digest = self.digest(secret, peer);
        self.known.lock().get(&digest).filter(|(_, end)| !end.has_passed()).map(|it| it.0.clone())
    }

    /// Caches a successful authentication for `LOGIN_LIFETIME`. At the total or the per-user limit, evicts the oldest entry first.
    pub fn remember(&self, secret: Secret<'_>, peer: Peer, caller: &Caller) {
        let digest = self.digest(secret, peer);
        let mut known = self.known.lock();
        let is_own = |other: &Caller| other.principal() == caller.principal();
        let has_many = known.values().filter(|it| is_own(&it.0)).count() >= LOGINS_MAX.1;
        if has_many || known.len() >= LOGINS_MAX.0 {
            let rivals = known.iter().filter(|(_, it)| !has_many || is_own(&it.0));
            let oldest = rivals.min_by_key(|(_, it)| it.1).map(|(digest, _)| digest.clone());
            known.remove(&oldest.unwrap_or_default());
        }
        known.insert(digest, (caller.clone(), Deadline::after(LOGIN_LIFETIME)));
    }

    pub fn forget(&self, secret: Secret<'_>, peer: Peer) {
        self.known.lock().remove(&self.digest(secret, peer));
    }
}

/// The name of the session cookie, which includes the local port. Browsers share cookies among the ports of a host, so nodes on one host
/// need different names.
pub(crate) fn cookie_name(peer: Peer) -> String {
    format!("walser-{}", peer.local_port)
}

pub(crate) fn cookie(headers: &HeaderMap, peer: Peer) -> Option<Secret<'_>> {
    let name = cookie_name(peer);
    let all = std::str::from_utf8(headers.get("cookie")?.as_bytes()).ok()?;
    all.split(';')
        .find_map(|it| it.trim().strip_prefix(&name)?.strip_prefix('='))
        .map(Secret::Cookie)
}

impl From<TurnedAway> for Error {
    fn from(why: TurnedAway) -> Error {
        match why {
            TurnedAway::TooWeak(lack) => Code::LoginFailed.says(lack),
            TurnedAway::Failed(_) => failed(),
        }
    }
}

pub(crate) fn ended() -> Error {
    Code::LoginFailed.says("The authentication has ended.")
}

fn failed() -> Error {
    Code::LoginFailed.says("The user name, the password or the token is wrong.")
}

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) entrance: Entrance,
    pub(crate) local_port: u16,
    pub(crate) is_tls: bool,
}

impl Logins {
    /// Authenticates a request by its session cookie or its `Authorization` header, which has a bearer token or a password.
    ///
    /// Uses a cached login if it is still current, and caches a new one.
    #[env::boxed]
    pub(crate) async fn identify(
        &self,
        guard: &Guard,
        headers: &HeaderMap,
        peer: Peer,
    ) -> Result<Caller> {
        guard.check_entrance(peer.entrance).map_err(TurnedAway::from)?;
        let authorization = header(headers, "authorization");
        // The cookie comes first: a proxy in front of the console may have a login of its own.
        let secrets =
            cookie(headers, peer).into_iter().chain(authorization.map(Secret::Authorization));

        if let Some(caller) =
            secrets.filter_map(|it| self.find(it, peer)).find(|it| guard.is_current(it))
        {
            return Ok(caller);
        }

        let required =
            || Code::LoginRequired.says("Sign in, or send a user and password or a bearer token.");
        let authorization = authorization.ok_or_else(required)?;
        let (scheme, secret) = authorization.split_once(' ').ok_or_else(required)?;
        let outcome = match scheme.to_ascii_lowercase().as_str() {
            "bearer" => guard.log_in_bearer(secret, peer.entrance).await,
            "basic" => {
                let pair = STANDARD.decode(secret).ok().and_then(|it| String::from_utf8(it).ok());
                let (user, password) =
                    pair.as_deref().and_then(|it| it.split_once(':')).ok_or_else(failed)?;
                guard.log_in(user, password, peer.entrance).await
            }
            _ => return Err(required()),
        };

        let caller = outcome?;
        self.remember(Secret::Authorization(authorization), peer, &caller);
        Ok(caller)
    }
}
