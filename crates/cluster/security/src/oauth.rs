//! The issuer of bearer tokens: reads its public keys, and checks tokens with them.
//!
//! The keys come from the place that the settings name, or from where that redirects. Nothing in a token makes the
//! broker connect anywhere else. If the issuer cannot be reached, the keys that are known stay in use.

pub(crate) mod endpoint;
mod token;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use config::{Listener, OauthSettings, TlsSettings};
use env::Env;
use hyper::{Method, Uri};

pub(crate) use self::token::Claims;
use self::token::{Keys, Rejected};
use crate::error::{SetupError, because};
use crate::limits::{FETCH_WITHIN, KEYS_READ_PAUSE, REDIRECTS_MAX, STORE_BYTES_MAX};
use crate::tls;
use crate::web::{self, Connection, Failure};

#[derive(Debug)]
pub(crate) struct Issuer {
    env: Env,
    settings: OauthSettings,
    place: Place,
    keys: ArcSwap<Keys>,
    /// The time of the last attempt to read the keys. Held during one.
    read_at: tokio::sync::Mutex<Option<Duration>>,
}

#[derive(Debug)]
enum Place {
    File(PathBuf),
    Server { url: Uri, allows_insecure: bool },
}

impl Issuer {
    /// Checks the URL of the issuer's keys. A file is read at once, and a server only when the first token is checked.
    pub(crate) async fn open(
        env: &Env,
        settings: &OauthSettings,
        allows_insecure: bool,
    ) -> Result<Issuer, SetupError> {
        const SETTING: &str = "sasl.oauthbearer.jwks.endpoint.url";
        let (env, place) = match settings.keys_url.strip_prefix("file:") {
            Some(path) => {
                (env.clone(), Place::File(path.strip_prefix("//").unwrap_or(path).into()))
            }
            None => {
                let url: Uri = settings.keys_url.parse().map_err(because(SETTING))?;
                address(&url, allows_insecure).ok_or_else(|| {
                    SetupError(format!("{SETTING} has to begin with https: or file:"))
                })?;
                let env = match url.scheme_str() {
                    Some("https") => tls::dial_with_tls(env, &TlsSettings::default())?,
                    _ => env.clone(),
                };
                (env, Place::Server { url, allows_insecure })
            }
        };

        let issuer = Issuer {
            env,
            settings: settings.clone(),
            place,
            keys: ArcSwap::default(),
            read_at: None.into(),
        };

        // A server that is down must not keep the broker from starting. A wrong path should.
        if matches!(issuer.place, Place::File(_)) {
            issuer.read().await.map_err(because(format!("cannot use {}", settings.keys_url)))?;
        }
        Ok(issuer)
    }

    /// Checks a token, and returns its claims. If no known key has signed it, reads the keys again and
    /// retries, because the issuer may have a new one.
    pub(crate) async fn check(&self, token: &str) -> Result<Claims, Rejected> {
        let check = || self.keys.load().check(token, &self.settings, self.env.clock.wall_ms());
        // While another login reads the keys, the known ones will do.
        if let Ok(mut read_at) = self.read_at.try_lock() {
            self.refresh(&mut read_at, self.settings.refresh.max(KEYS_READ_PAUSE)).await;
        }

        match check() {
            Err(Rejected::Signature) => {
                let asked_at = self.env.clock.monotonic();
                let mut read_at = self.read_at.lock().await;
                // Without any keys, read them now, unless another login has begun to read them while this one waited.
                let age_max = if self.keys.load().is_empty() {
                    self.env.clock.monotonic().saturating_sub(asked_at)
                } else {
                    KEYS_READ_PAUSE
                };
                self.refresh(&mut read_at, age_max).await;
            }
            decided => return decided,
        }
        check()
    }

    /// Reads the keys again, unless the last attempt at `read_at` is younger than `age_max`. After a failure, the known keys stay.
    #[env::boxed]
    async fn refresh(&self, read_at: &mut Option<Duration>, age_max: Duration) {
        let now = self.env.clock.monotonic();
        if read_at.is_some_and(|at| now.saturating_sub(at) < age_max) {
            return;
        }

        let may_warn =
            read_at.replace(now).is_none_or(|at| now.saturating_sub(at) >= KEYS_READ_PAUSE);
        if let Err(error) = self.read().await
            && may_warn
        {
            tracing::warn!(url = self.settings.keys_url, %error, "cannot read the keys of the token issuer");
        }
    }

    /// Reads the key set from its file or server, and replaces the known keys. Skips a byte order mark.
    async fn read(&self) -> Result<(), Failure> {
        let json = match &self.place {
            Place::File(path) => self.env.disk.read(path, STORE_BYTES_MAX)?.into(),
            Place::Server { url, allows_insecure } => env::clock::timeout(
                FETCH_WITHIN / 2,
                Box::pin(get(&self.env, url.clone(), *allows_insecure)),
            )
            .await
            .ok_or("no answer in time")??,
        };
        self.keys.store(Arc::new(serde_json::from_slice(
            json.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&json),
        )?));
        Ok(())
    }
}

/// The `host:port` of a URL from which keys may be read. `None` for plain HTTP to another machine, unless `allows_insecure`.
fn address(url: &Uri, allows_insecure: bool) -> Option<String> {
    let is_local = |address: &String| {
        Listener::parse(&format!("http://{address}")).is_some_and(|it| it.is_loopback())
    };
    web::address(url)
        .filter(|address| url.scheme_str() == Some("https") || allows_insecure || is_local(address))
}

/// Where a `Location` header leads from `url`. `None` if it changes the scheme, which Kafka does not follow either.
fn redirected(url: &Uri, location: &str) -> Option<Uri> {
    let scheme = url.scheme_str()?;
    let authority = url.authority()?;
    let whole = match location.split('#').next()? {
        whole if whole.split(['/', '?']).next()?.ends_with(':') => whole.to_owned(),
        rest if rest.starts_with("//") => format!("{scheme}:{rest}"),
        path if path.starts_with('/') => format!("{scheme}://{authority}{path}"),
        query if query.starts_with('?') => format!("{scheme}://{authority}{}{query}", url.path()),
        name => format!("{scheme}://{authority}{}/{name}", url.path().rsplit_once('/')?.0),
    };
    whole.parse().ok().filter(|next: &Uri| next.scheme() == url.scheme())
}

/// Downloads the key set, and follows up to [`REDIRECTS_MAX`] redirects. Each URL has to pass the check in [`address`].
async fn get(env: &Env, mut url: Uri, allows_insecure: bool) -> Result<Bytes, Failure> {
    for _ in 0..=REDIRECTS_MAX {
        address(&url, allows_insecure).ok_or_else(|| format!("{url} has no TLS"))?;
        let mut connection = Connection::open(env, &url).await?;
        let response = connection.send(Method::GET, &url, &[], Bytes::new()).await?;
        let location = response.headers().get("location").and_then(|it| it.to_str().ok());
        url = match (response.status(), location) {
            (hyper::StatusCode::OK, _) => {
                return web::body(response, usize::try_from(STORE_BYTES_MAX)?).await;
            }
            (status, Some(location)) if status.is_redirection() => redirected(&url, location)
                .ok_or_else(|| {
                    format!("the server redirects to {location}; set that URL if you trust it")
                })?,
            (status, _) => return Err(format!("the server answered {status}").into()),
        };
    }
    Err("the server redirects too often".into())
}

#[cfg(test)]
mod tests;
