//! The issuer of bearer tokens: reads its public keys, and checks tokens with them.
//!
//! The keys come from the one place that the settings name. Nothing in a token makes the broker connect anywhere
//! else. If the issuer cannot be reached, the keys that are known stay in use.

mod token;

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use config::{Listener, OauthSettings, TlsSettings};
use env::Env;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;

use self::token::{Keys, Rejected};
use crate::limits::{KEYS_READ_PAUSE, LOGIN_WITHIN, STORE_BYTES_MAX};
use crate::{SetupError, because, tls};

type Failure = Box<dyn Error + Send + Sync>;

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
    /// A URL with its `host:port`.
    Server(Uri, String),
}

impl Issuer {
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
                let address = |port| {
                    format!("{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(port))
                };
                let is_local = Listener::parse(&format!("http://{}", address(80)))
                    .is_some_and(|it| it.is_loopback());
                let (env, address) = match url.scheme_str() {
                    Some("https") => {
                        (tls::dial_with_tls(env, &TlsSettings::default())?, address(443))
                    }
                    Some("http") if is_local || allows_insecure => (env.clone(), address(80)),
                    _ => {
                        return Err(SetupError(format!(
                            "{SETTING} has to begin with https: or file:"
                        )));
                    }
                };
                (env, Place::Server(url, address))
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

    /// The user of a valid token, and its expiry.
    pub(crate) async fn check(&self, token: &str) -> Result<(String, i64), Rejected> {
        let check = || self.keys.load().check(token, &self.settings, self.env.clock.wall_ms());
        // While another login reads the keys, the known ones will do.
        if let Ok(mut read_at) = self.read_at.try_lock() {
            self.refresh(&mut read_at, self.settings.refresh.max(KEYS_READ_PAUSE)).await;
        }
        match check() {
            Err(Rejected::Signature) => {
                self.refresh(&mut *self.read_at.lock().await, KEYS_READ_PAUSE).await;
            }
            decided => return decided,
        }
        check()
    }

    async fn refresh(&self, read_at: &mut Option<Duration>, age_max: Duration) {
        let now = self.env.clock.monotonic();
        if read_at.is_some_and(|at| now.saturating_sub(at) < age_max) {
            return;
        }
        *read_at = Some(now);
        if let Err(error) = self.read().await {
            tracing::warn!(url = self.settings.keys_url, %error, "cannot read the keys of the token issuer");
        }
    }

    async fn read(&self) -> Result<(), Failure> {
        let json = match &self.place {
            Place::File(path) => self.env.disk.read(path, STORE_BYTES_MAX)?.into(),
            Place::Server(url, address) => {
                env::clock::timeout(LOGIN_WITHIN / 2, Box::pin(get(&self.env, url, address)))
                    .await
                    .ok_or("no answer in time")??
            }
        };
        self.keys.store(Arc::new(serde_json::from_slice(
            json.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&json),
        )?));
        Ok(())
    }
}

async fn get(env: &Env, url: &Uri, address: &str) -> Result<Bytes, Failure> {
    let stream = TokioIo::new(tls::connect(env, address).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let request = Request::get(url.path_and_query().map_or("/", |it| it.as_str()))
        .header("host", url.authority().map_or("", |it| it.as_str()))
        .header("user-agent", "walser")
        .body(Empty::<Bytes>::new())?;
    // Dropping the set ends the connection.
    let mut running = tokio::task::JoinSet::new();
    running.spawn(connection);
    let response = sender.send_request(request).await?;
    if response.status() != hyper::StatusCode::OK {
        return Err(format!("the server answered {}", response.status()).into());
    }
    let body = Limited::new(response.into_body(), usize::try_from(STORE_BYTES_MAX)?);
    Ok(body.collect().await?.to_bytes())
}
