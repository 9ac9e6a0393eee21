//! The client's side of OAuth: gets bearer tokens with client credentials (RFC 6749, section 4.4),
//! or from a file.
//!
//! The secret goes only to the server that the URL names, so no redirect is followed. No error
//! quotes a secret or a token.

use std::path::PathBuf;
use std::time::Duration;

use access::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::TlsSettings;
use env::Env;
use hyper::{Method, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::error::SetupError;
use crate::limits::{FETCH_WITHIN, STORE_BYTES_MAX};
use crate::tls;
use crate::web::{self, Connection, HttpError};

/// The characters that are percent-encoded in a form.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'*');
/// The lifetime of a token whose issuer states none.
const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(60);

/// How a client is known to an issuer.
#[derive(Debug, Default)]
pub struct OauthClient {
    /// The client id.
    pub id: String,
    /// The client secret.
    pub secret: Secret,
    /// The scopes to ask for, separated by spaces.
    pub scope: Option<String>,
    /// Whether the header has the id and the secret escaped. Kafka's clients leave that out by
    /// default.
    pub url_encodes_credentials: bool,
    /// How to check the issuer's certificate.
    pub tls: TlsSettings,
}

/// Why there is no token.
#[derive(Debug)]
pub struct TokenError {
    /// The message for an operator.
    pub reason: String,
    /// Whether the issuer has refused the client, as opposed to being unavailable.
    pub is_refused: bool,
}

/// Where a client gets its tokens.
#[derive(Debug)]
pub struct TokenEndpoint {
    env: Env,
    source: TokenOrigin,
    /// Held during a request, so that many connections cause only one.
    cached_token: Mutex<Option<CachedToken>>,
}

#[derive(Debug)]
enum TokenOrigin {
    /// Another program keeps the token in this file current.
    File(PathBuf),
    Server {
        url: Uri,
        client: Box<OauthClient>,
    },
}

#[derive(Debug)]
struct CachedToken {
    token: Secret,
    /// On the monotonic clock.
    renews_at: Duration,
}

impl TokenEndpoint {
    /// Creates a source of OAuth tokens from a URL that begins with `https:`, `http:` or `file:`.
    /// Does not connect yet.
    pub fn new(env: &Env, url: &str, client: OauthClient) -> Result<TokenEndpoint, SetupError> {
        let cached_token = Mutex::default();
        if let Some(path) = url.strip_prefix("file:") {
            let origin = TokenOrigin::File(path.strip_prefix("//").unwrap_or(path).into());
            return Ok(TokenEndpoint {
                env: env.clone(),
                source: origin,
                cached_token,
            });
        }

        let parsed = url.parse::<Uri>().ok().filter(|parsed| {
            web::address(parsed).is_some()
                && parsed
                    .authority()
                    .is_some_and(|authority| !authority.as_str().contains('@'))
        });
        let url = parsed.ok_or_else(|| {
            SetupError(
                "it has to begin with https:, http: or file:, and have no credentials".to_owned(),
            )
        })?;
        let env = match url.scheme_str() {
            Some("https") => tls::dial_with_tls(env, &client.tls)?,
            _ => env.clone(),
        };
        Ok(TokenEndpoint {
            env,
            source: TokenOrigin::Server {
                url,
                client: Box::new(client),
            },
            cached_token,
        })
    }

    /// Returns the cached OAuth token while a fifth of its TTL is left, and otherwise requests a
    /// new one. A file is read each time.
    #[env::boxed]
    pub async fn token(&self) -> Result<Secret, TokenError> {
        let (url, client) = match &self.source {
            TokenOrigin::File(path) => return self.read_token_file(path.clone()).await,
            TokenOrigin::Server { url, client } => (url, client),
        };

        let mut cached_token = self.cached_token.lock().await;
        let now = self.env.clock.monotonic();
        if let Some(cached) = cached_token
            .as_ref()
            .filter(|cached| now < cached.renews_at)
        {
            return Ok(cached.token.clone());
        }

        let response =
            env::clock::timeout(FETCH_WITHIN, request_token(&self.env, url, client)).await;
        let (status, body) = response
            .unwrap_or_else(|| Err("no answer in time".into()))
            .map_err(|error| TokenError {
                reason: format!("{url} does not answer: {error}"),
                is_refused: false,
            })?;
        let Some(token) = body["access_token"]
            .as_str()
            .filter(|_| status.is_success())
        else {
            let code = body["error"].as_str().unwrap_or("no access_token");
            return Err(TokenError {
                reason: format!("{url} answers {status}: {code:.64}"),
                is_refused: !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS,
            });
        };

        let ttl = body["expires_in"]
            .as_u64()
            .map_or(DEFAULT_TOKEN_TTL, Duration::from_secs);
        let token = Secret::new(token);
        *cached_token = Some(CachedToken {
            token: token.clone(),
            renews_at: now.saturating_add(ttl / 5 * 4),
        });
        Ok(token)
    }

    /// Reads a token from a file, without a byte order mark and surrounding white space.
    async fn read_token_file(&self, path: PathBuf) -> Result<Secret, TokenError> {
        let disk = self.env.disk.clone();
        let reading = env::blocking(move || {
            let bytes = disk.read(&path, STORE_BYTES_MAX);
            bytes.map_err(|error| format!("cannot read {}: {error}", path.display()))
        });
        let bytes = reading.await.unwrap_or_else(|error| Err(error.to_string()));
        // `is_refused` keeps the client from retrying.
        let bytes = bytes.map_err(|reason| TokenError {
            reason,
            is_refused: true,
        })?;
        Ok(Secret::new(
            bytes
                .strip_prefix(b"\xef\xbb\xbf")
                .unwrap_or(&bytes)
                .trim_ascii(),
        ))
    }
}

/// Requests an OAuth token with the client credentials grant. Returns the status and the JSON of
/// the response. Any other body counts as null.
async fn request_token(
    env: &Env,
    url: &Uri,
    client: &OauthClient,
) -> Result<(StatusCode, Value), HttpError> {
    let escaped = |text| utf8_percent_encode(text, ESCAPED);
    let credentials = if client.url_encodes_credentials {
        format!(
            "{}:{}",
            escaped(&client.id),
            escaped(client.secret.expose_text())
        )
    } else {
        format!("{}:{}", client.id, client.secret.expose_text())
    };
    let authorization = format!("Basic {}", STANDARD.encode(credentials));
    let headers = [
        ("accept", "application/json"),
        ("content-type", "application/x-www-form-urlencoded"),
        ("authorization", &authorization),
    ];
    let scope = client
        .scope
        .as_deref()
        .map(|scope| format!("&scope={}", escaped(scope)));
    let form = format!("grant_type=client_credentials{}", scope.unwrap_or_default());

    let mut connection = Connection::open(env, url).await?;
    let response = connection
        .send(Method::POST, url, &headers, form.into())
        .await?;
    let status = response.status();
    let body = web::read_body(response, usize::try_from(STORE_BYTES_MAX)?).await?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}
