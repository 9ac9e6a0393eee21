//! The issuer of bearer tokens: reads its public keys, and checks tokens with them.
//!
//! The keys come from the place that the settings name, or from where that redirects. Nothing in a
//! token makes the broker connect anywhere else. If the issuer cannot be reached, the keys that are
//! known stay in use.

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
use self::token::{JsonWebKeySet, TokenRejection};
use crate::error::{SetupError, with_context};
use crate::limits::{FETCH_WITHIN, KEYS_READ_PAUSE, REDIRECTS_MAX, STORE_BYTES_MAX};
use crate::tls;
use crate::web::{self, Connection, HttpError};

#[derive(Debug)]
pub(crate) struct TokenIssuer {
    env: Env,
    settings: OauthSettings,
    key_source: KeySource,
    keys: ArcSwap<JsonWebKeySet>,
    /// The time of the last attempt to read the keys. Held during one.
    read_at: tokio::sync::Mutex<Option<Duration>>,
}

#[derive(Debug)]
enum KeySource {
    File(PathBuf),
    Server { url: Uri, allows_insecure: bool },
}

impl TokenIssuer {
    /// Checks the URL of the OAuth issuer's public keys (JWKS). A file is read at once, and a
    /// server only when the first token is checked.
    pub(crate) async fn open(
        env: &Env,
        settings: &OauthSettings,
        allows_insecure: bool,
    ) -> Result<TokenIssuer, SetupError> {
        const SETTING: &str = "sasl.oauthbearer.jwks.endpoint.url";
        let (env, key_source) = match settings.keys_url.strip_prefix("file:") {
            Some(path) => (
                env.clone(),
                KeySource::File(path.strip_prefix("//").unwrap_or(path).into()),
            ),
            None => {
                let url: Uri = settings.keys_url.parse().map_err(with_context(SETTING))?;
                permitted_address(&url, allows_insecure).ok_or_else(|| {
                    SetupError(format!("{SETTING} has to begin with https: or file:"))
                })?;
                let env = match url.scheme_str() {
                    Some("https") => tls::dial_with_tls(env, &TlsSettings::default())?,
                    _ => env.clone(),
                };
                (
                    env,
                    KeySource::Server {
                        url,
                        allows_insecure,
                    },
                )
            }
        };

        let issuer = TokenIssuer {
            env,
            settings: settings.clone(),
            key_source,
            keys: ArcSwap::default(),
            read_at: None.into(),
        };

        // A server that is down must not keep the broker from starting. A wrong path should.
        if matches!(issuer.key_source, KeySource::File(_)) {
            issuer
                .read_keys()
                .await
                .map_err(with_context(format!("cannot use {}", settings.keys_url)))?;
        }
        Ok(issuer)
    }

    /// Checks a bearer token, and returns its claims. If no cached key has signed it, reads the
    /// issuer's keys again and retries, because the issuer may have a new one.
    pub(crate) async fn check(&self, token: &str) -> Result<Claims, TokenRejection> {
        let check = || {
            self.keys
                .load()
                .check(token, &self.settings, self.env.clock.wall_ms())
        };
        // While another login reads the keys, the known ones will do.
        if let Ok(mut read_at) = self.read_at.try_lock() {
            self.refresh_keys(&mut read_at, self.settings.refresh.max(KEYS_READ_PAUSE))
                .await;
        }

        match check() {
            Err(TokenRejection::Signature) => {
                let wait_started_at = self.env.clock.monotonic();
                let mut read_at = self.read_at.lock().await;
                // Without any keys, read them now, unless another login has begun to read them
                // while this one waited.
                let age_max = if self.keys.load().is_empty() {
                    self.env.clock.monotonic().saturating_sub(wait_started_at)
                } else {
                    KEYS_READ_PAUSE
                };
                self.refresh_keys(&mut read_at, age_max).await;
            }
            result => return result,
        }
        check()
    }

    /// Reads the issuer's keys again, unless the last attempt at `read_at` is younger than
    /// `age_max`. After a failure, the cached keys stay.
    #[env::boxed]
    async fn refresh_keys(&self, read_at: &mut Option<Duration>, age_max: Duration) {
        let now = self.env.clock.monotonic();
        if read_at.is_some_and(|time| now.saturating_sub(time) < age_max) {
            return;
        }

        let previous_read = read_at.replace(now);
        // Unauthenticated clients can cause reads, so the warning is rate-limited.
        let may_warn = previous_read.is_none_or(|time| now.saturating_sub(time) >= KEYS_READ_PAUSE);
        if let Err(error) = self.read_keys().await
            && may_warn
        {
            tracing::warn!(url = self.settings.keys_url, %error, "cannot read the keys of the token issuer");
        }
    }

    /// Reads the issuer's key set (JWKS) from its file or server, and replaces the cached keys.
    /// Skips a byte order mark.
    async fn read_keys(&self) -> Result<(), HttpError> {
        let json = match &self.key_source {
            KeySource::File(path) => self.env.disk.read(path, STORE_BYTES_MAX)?.into(),
            KeySource::Server {
                url,
                allows_insecure,
            } => env::clock::timeout(
                FETCH_WITHIN / 2,
                Box::pin(download_keys(&self.env, url.clone(), *allows_insecure)),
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

/// The `host:port` of a URL from which keys may be read. `None` for plain HTTP to another machine,
/// unless `allows_insecure`.
fn permitted_address(url: &Uri, allows_insecure: bool) -> Option<String> {
    let is_local = |address: &String| {
        Listener::parse(&format!("http://{address}")).is_some_and(|listener| listener.is_loopback())
    };
    web::address(url)
        .filter(|address| url.scheme_str() == Some("https") || allows_insecure || is_local(address))
}

/// Resolves a `Location` header against `url`. `None` if it changes the scheme, which Kafka does
/// not follow either.
fn resolve_redirect(url: &Uri, location: &str) -> Option<Uri> {
    let scheme = url.scheme_str()?;
    let authority = url.authority()?;
    let absolute = match location.split('#').next()? {
        absolute if absolute.split(['/', '?']).next()?.ends_with(':') => absolute.to_owned(),
        rest if rest.starts_with("//") => format!("{scheme}:{rest}"),
        path if path.starts_with('/') => format!("{scheme}://{authority}{path}"),
        query if query.starts_with('?') => format!("{scheme}://{authority}{}{query}", url.path()),
        name => format!(
            "{scheme}://{authority}{}/{name}",
            url.path().rsplit_once('/')?.0
        ),
    };
    absolute
        .parse()
        .ok()
        .filter(|next: &Uri| next.scheme() == url.scheme())
}

/// Downloads an issuer's key set (JWKS), and follows up to [`REDIRECTS_MAX`] redirects. Each URL
/// needs TLS, unless it is local or `allows_insecure`.
async fn download_keys(env: &Env, mut url: Uri, allows_insecure: bool) -> Result<Bytes, HttpError> {
    for _ in 0..=REDIRECTS_MAX {
        permitted_address(&url, allows_insecure).ok_or_else(|| format!("{url} has no TLS"))?;
        let mut connection = Connection::open(env, &url).await?;
        let response = connection
            .send(Method::GET, &url, &[], Bytes::new())
            .await?;
        let location = response
            .headers()
            .get("location")
            .and_then(|value| value.to_str().ok());
        url = match (response.status(), location) {
            (hyper::StatusCode::OK, _) => {
                return web::read_body(response, usize::try_from(STORE_BYTES_MAX)?).await;
            }
            (status, Some(location)) if status.is_redirection() => resolve_redirect(&url, location)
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
