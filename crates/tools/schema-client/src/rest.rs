//! Sends calls to any registry with Confluent's REST API.
//!
//! Credentials go only to the server that their URL names: no redirect is followed, and the
//! broker's credentials are never used. No message shows a password.

mod routes;
/// A registry's response to a call, or the error with which it rejects the call.
pub type RegistryResponse<T> = Result<T, SchemaRegistryError>;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use broker::access::Secret;
use broker::security::dial_with_tls;
use broker::security::web::{self, Connection};
use bytes::Bytes;
use env::Env;
use gateway::dialing::RegistryAccess;
use hyper::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use registry::{DeletedFilter, RegistryCall, RegistryErrorCode, SchemaRegistryError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;

use self::routes::Request;
use crate::failure::{RegistryClientError, RegistryFailureKind};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A list of schemas with their texts is the largest response.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// A server may have truncated a list of subjects that is this long.
const FULL_PAGE_LEN: usize = 1_000;
const LISTED_MAX: usize = 1_000_000;
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The name of the environment variable with the secret for a command line option, such as
/// `WALSER_FROM_PASSWORD`. `suffix` is `PASSWORD` or `TOKEN`.
#[must_use]
pub fn secret_env_variable(option: &str, suffix: &str) -> String {
    format!(
        "WALSER_{}_{suffix}",
        option.trim_start_matches('-').to_uppercase()
    )
}

pub(crate) struct RestTransport {
    env: Env,
    url_option: &'static str,
    /// Without credentials, and without a slash at its end.
    base_url: String,
    authorization: Option<Secret>,
    idle_connection: Mutex<Option<Connection>>,
}

impl RestTransport {
    /// Creates a client for the REST API of the schema registry that `access` describes.
    /// `url_option` says in error messages where the URL came from: a command line option such as
    /// `--from`, or plain words.
    pub(crate) fn new(
        env: &Env,
        url_option: &'static str,
        access: &RegistryAccess,
    ) -> Result<RestTransport, RegistryClientError> {
        let (base_url, user_info) = split_url(&access.url).ok_or_else(|| {
            RegistryClientError::usage(format!(
                "{url_option} must be one URL, such as http://localhost:8081"
            ))
        })?;
        let env = if base_url.starts_with("https:") {
            dial_with_tls(env, &access.tls)
                .map_err(|error| RegistryClientError::usage(error.to_string()))?
        } else if access.tls.truststore.is_some() || access.tls.keystore.is_some() {
            let files = if url_option.starts_with('-') {
                format!("{url_option}-ca and {url_option}-cert")
            } else {
                "the registry's certificates".to_owned()
            };
            return Err(RegistryClientError::usage(format!(
                "{files} need a URL that begins with https://"
            )));
        } else {
            env.clone()
        };
        let authorization = authorization_header(url_option, access, user_info)?.map(Secret::new);
        Ok(RestTransport {
            env,
            url_option,
            base_url,
            authorization,
            idle_connection: Mutex::default(),
        })
    }

    /// Sends a call to a Confluent-compatible schema registry, and converts the response to the
    /// JSON that Walser's registry would return. Follows the pages of a list.
    pub(crate) async fn send(
        &self,
        call: &RegistryCall,
    ) -> Result<RegistryResponse<Value>, RegistryClientError> {
        let request = Request::for_call(call);
        let response = match self.request_json(&request).await? {
            Ok(response) => response,
            rejection => return Ok(rejection),
        };
        match call {
            // Before version 8, Confluent's registry responds with the id alone.
            RegistryCall::Register {
                subject,
                submission,
                normalize,
            } if response["schema"].is_null() => {
                let subject = subject.clone();
                let normalize = *normalize;
                let submission = registry::Submission {
                    id: None,
                    version: None,
                    ..submission.clone()
                };
                let call = RegistryCall::LookUp {
                    subject,
                    submission,
                    normalize,
                    shown: DeletedFilter::Live,
                };
                self.request_json(&Request::for_call(&call)).await
            }
            RegistryCall::Subjects { prefix, .. } => {
                let subjects = self.collect_pages::<String>(&request, response).await?;
                Ok(subjects.map(|names| {
                    names
                        .into_iter()
                        .filter(|name| name.starts_with(prefix))
                        .collect()
                }))
            }
            RegistryCall::Versions { .. } => Ok(self
                .collect_pages::<i32>(&request, response)
                .await?
                .map(Value::from_iter)),
            _ => Ok(Ok(routes::normalize_response(call, response))),
        }
    }

    /// Collects all pages of a list, given its first `page`. Some servers truncate the list, and
    /// others ignore the prefix or the offset, so it stops when a page is short or adds nothing.
    async fn collect_pages<T: Ord + DeserializeOwned>(
        &self,
        request: &Request,
        mut page: Value,
    ) -> Result<RegistryResponse<BTreeSet<T>>, RegistryClientError> {
        let mut items = BTreeSet::new();
        loop {
            let page_items: Vec<T> =
                serde_json::from_value(page).map_err(|_| self.not_a_registry())?;
            let count_before = items.len();
            let is_full = page_items.len() >= FULL_PAGE_LEN;
            items.extend(page_items);
            if !is_full || items.len() == count_before {
                return Ok(Ok(items));
            }

            if items.len() > LISTED_MAX {
                let base = &self.base_url;
                return Err(RegistryClientError::failed(format!(
                    "a list of {base} has over {LISTED_MAX} items"
                )));
            }

            page = match self
                .request_json(&request.clone().with_param("offset", items.len()))
                .await?
            {
                Ok(page) => page,
                Err(error) => return Ok(Err(error)),
            };
        }
    }

    /// Sends one HTTP request with a timeout, and parses the JSON of the response. The outer error
    /// is a failed transport, and the inner one the registry's rejection.
    async fn request_json(
        &self,
        request: &Request,
    ) -> Result<RegistryResponse<Value>, RegistryClientError> {
        let url: Uri = format!("{}{}", self.base_url, request.target)
            .parse()
            .map_err(|error| {
                RegistryClientError::usage(format!("the subject fits in no URL: {error}"))
            })?;
        let result = env::clock::timeout(REQUEST_TIMEOUT, self.send_http(request, &url)).await;
        let result =
            result.unwrap_or_else(|| Err(format!("{REQUEST_TIMEOUT:?} have passed").into()));
        let (status, body) = result.map_err(|error| {
            let mut cause: &dyn std::error::Error = &*error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            let message = format!("the registry at {} does not answer: {cause}", self.base_url);
            RegistryClientError::new(RegistryFailureKind::Unreachable, message)
        })?;

        match status {
            StatusCode::NO_CONTENT => Ok(Ok(Value::Null)),
            _ if status.is_success() => serde_json::from_slice(&body)
                .map(Ok)
                .map_err(|_| self.not_a_registry()),
            _ => Ok(Err(self.parse_error(status, &body))),
        }
    }

    /// Does one HTTP exchange, on the idle connection if there is one. Returns the status and the
    /// body.
    async fn send_http(
        &self,
        request: &Request,
        url: &Uri,
    ) -> Result<(StatusCode, Bytes), web::HttpError> {
        let mut headers = vec![(
            "accept",
            "application/vnd.schemaregistry.v1+json, application/json",
        )];
        headers.extend(request.body.as_ref().map(|_| ("content-type", MEDIA_TYPE)));
        headers.extend(
            self.authorization
                .as_ref()
                .map(|secret| ("authorization", secret.expose_text())),
        );

        let body = Bytes::from(
            request
                .body
                .as_ref()
                .map(Value::to_string)
                .unwrap_or_default(),
        );
        let mut idle = self.idle_connection.lock().await;
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => env::clock::timeout(CONNECT_TIMEOUT, Connection::open(&self.env, url))
                    .await
                    .ok_or("the connection timed out")??,
            };

            let response = match connection
                .send(request.method.clone(), url, &headers, body.clone())
                .await
            {
                // The server may have closed an idle connection.
                Err(_) if is_reused => continue,
                response => response?,
            };
            let status_and_body = (
                response.status(),
                web::read_body(response, RESPONSE_BYTES_MAX).await?,
            );
            *idle = Some(connection);
            return Ok(status_and_body);
        }
    }

    /// Turns a schema registry's HTTP error response into an error, with advice for missing
    /// credentials and for a wrong URL.
    fn parse_error(&self, status: StatusCode, body: &[u8]) -> SchemaRegistryError {
        let base_url = &self.base_url;
        let url_option = self.url_option;
        let http_code = RegistryErrorCode(status.as_u16().into());
        match serde_json::from_slice::<SchemaRegistryError>(body) {
            _ if status == StatusCode::UNAUTHORIZED => http_code.with_message(match self.authorization {
                Some(_) => format!("{base_url} does not accept the credentials"),
                None if !url_option.starts_with('-') => format!("{base_url} needs credentials"),
                None => format!(
                    "{base_url} needs credentials; give {url_option}-user, and set {}",
                    secret_env_variable(url_option, "PASSWORD")
                ),
            }),
            Ok(error) if error.error_code.0 != 404 => error,
            _ if status == StatusCode::NOT_FOUND => http_code.with_message(format_args!(
                "{base_url} answers {status}; is that the registry's URL? Walser's ends in /registry"
            )),
            _ => http_code.with_message(format_args!("{base_url} answers {status}")),
        }
    }

    fn not_a_registry(&self) -> RegistryClientError {
        RegistryClientError::failed(format!(
            "{} does not answer like a schema registry; Walser's URL ends in /registry",
            self.base_url
        ))
    }
}

/// Splits a registry's URL into the base of all requests and its `USER:PASSWORD`. `None` if the URL
/// is invalid.
fn split_url(url: &str) -> Option<(String, Option<String>)> {
    let url = url.trim().trim_matches(['"', '\'']);
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    // Keys of cloud services have slashes, which people do not escape.
    let (user_info, rest) = rest
        .rsplit_once('@')
        .map_or((None, rest), |(a, b)| (Some(a), b));
    let base = format!("{}://{}", scheme.to_lowercase(), rest.trim_end_matches('/'));
    if rest.contains([',', '?', '#']) {
        return None;
    }
    let parsed: Uri = base.parse().ok()?;
    let has_bad_port = parsed.port().is_none() && parsed.authority()?.as_str() != parsed.host()?;
    if web::address(&parsed).is_none() || has_bad_port || parsed.host() == Some("") {
        return None;
    }
    Some((
        base,
        user_info.map(|user_info| {
            percent_decode_str(user_info)
                .decode_utf8_lossy()
                .into_owned()
        }),
    ))
}

/// Builds the `Authorization` header for a schema registry: Basic if there is a user, in `access`
/// or in the URL's `user_info`, and otherwise Bearer if there is a token. Fails if the user has no
/// password.
fn authorization_header(
    url_option: &str,
    access: &RegistryAccess,
    user_info: Option<String>,
) -> Result<Option<String>, RegistryClientError> {
    let expose = |secret: &Option<Secret>| {
        secret
            .as_ref()
            .map(|secret| secret.expose_text().to_owned())
    };
    let user = access.user.as_deref().filter(|user| !user.is_empty());
    let credentials = match (user, user_info.as_deref()) {
        (None, None) => {
            return Ok(expose(&access.token).map(|token| format!("Bearer {}", token.trim())));
        }
        (None, Some(credentials)) if credentials.contains(':') => user_info,
        (Some(user), _) | (None, Some(user)) => {
            expose(&access.password).map(|password| format!("{user}:{password}"))
        }
    };

    let credentials = credentials.ok_or_else(|| {
        let name = secret_env_variable(url_option, "PASSWORD");
        RegistryClientError::usage(format!(
            "authentication at the registry needs a password; set {name}"
        ))
    })?;
    Ok(Some(format!("Basic {}", STANDARD.encode(credentials))))
}
