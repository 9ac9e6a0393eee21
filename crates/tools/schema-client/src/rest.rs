//! Sends calls to any registry with Confluent's REST API.
//!
//! Credentials go only to the server that their URL names: no redirect is followed, and the broker's credentials are never used. No
//! message shows a password.

mod routes;
/// What a registry says to a call.
pub type Answer<T> = Result<T, Refusal>;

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
use registry::{Call, Code, Refusal, Shown};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;

use self::routes::Request;
use crate::failure::{Failure, RegistryFailureKind};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// A list of schemas with their texts is the largest answer.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// A server may have cut a list of subjects that is this long.
const FULL_PAGE: usize = 1_000;
const LISTED_MAX: usize = 1_000_000;
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The name of the environment variable with the secret for an option, such as `WALSER_FROM_PASSWORD`. `end` is `PASSWORD` or `TOKEN`.
#[must_use]
pub fn variable(option: &str, end: &str) -> String {
    format!("WALSER_{}_{end}", option.trim_start_matches('-').to_uppercase())
}

pub(crate) struct Rest {
    env: Env,
    option: &'static str,
    /// Without a login, and without a slash at its end.
    base: String,
    authorization: Option<Secret>,
    idle: Mutex<Option<Connection>>,
}

impl Rest {
    /// Creates a client for the REST API of the registry that `access` describes. `option` names the source of the URL in error messages.
    pub(crate) fn new(
        env: &Env,
        option: &'static str,
        access: &RegistryAccess,
    ) -> Result<Rest, Failure> {
        let (base, login) = split(&access.url).ok_or_else(|| {
            Failure::usage(format!("{option} must be one URL, such as http://localhost:8081"))
        })?;
        let env = if base.starts_with("https:") {
            dial_with_tls(env, &access.tls).map_err(|error| Failure::usage(error.to_string()))?
        } else if access.tls.trust.is_some() || access.tls.keys.is_some() {
            let files = if option.starts_with('-') {
                format!("{option}-ca and {option}-cert")
            } else {
                "the registry's certificates".to_owned()
            };
            return Err(Failure::usage(format!("{files} need a URL that begins with https://")));
        } else {
            env.clone()
        };
        let authorization = authorization(option, access, login)?.map(Secret::new);
        Ok(Rest { env, option, base, authorization, idle: Mutex::default() })
    }

    /// Sends a call, and converts the answer to the form that a Walser node gives it.
    pub(crate) async fn send(&self, call: &Call) -> Result<Answer<Value>, Failure> {
        let request = Request::of(call);
        let answer = match self.exchange(&request).await? {
            Ok(answer) => answer,
            refused => return Ok(refused),
        };
        match call {
            // Before version 8, Confluent's registry answers with the id alone.
            Call::Register { subject, submission, normalize } if answer["schema"].is_null() => {
                let subject = subject.clone();
                let normalize = *normalize;
                let submission =
                    registry::Submission { id: None, version: None, ..submission.clone() };
                let call = Call::LookUp { subject, submission, normalize, shown: Shown::Live };
                self.exchange(&Request::of(&call)).await
            }
            Call::Subjects { prefix, .. } => {
                let all = self.all_pages::<String>(&request, answer).await?;
                Ok(all.map(|it| it.into_iter().filter(|name| name.starts_with(prefix)).collect()))
            }
            Call::Versions { .. } => {
                Ok(self.all_pages::<i32>(&request, answer).await?.map(Value::from_iter))
            }
            _ => Ok(Ok(routes::tidy(call, answer))),
        }
    }

    /// Collects all pages of a list, given its first `page`. Some servers truncate the list, and others ignore the prefix or the
    /// offset, so it stops when a page is short or adds nothing.
    async fn all_pages<T: Ord + DeserializeOwned>(
        &self,
        request: &Request,
        mut page: Value,
    ) -> Result<Answer<BTreeSet<T>>, Failure> {
        let mut all = BTreeSet::new();
        loop {
            let more: Vec<T> = serde_json::from_value(page).map_err(|_| self.not_a_registry())?;
            let before = all.len();
            let is_full = more.len() >= FULL_PAGE;
            all.extend(more);
            if !is_full || all.len() == before {
                return Ok(Ok(all));
            }

            if all.len() > LISTED_MAX {
                let base = &self.base;
                return Err(Failure::failed(format!(
                    "a list of {base} has over {LISTED_MAX} items"
                )));
            }

            page = match self.exchange(&request.clone().with("offset", all.len())).await? {
                Ok(page) => page,
                Err(refusal) => return Ok(Err(refusal)),
            };
        }
    }

    /// Sends one request with a timeout, and parses the JSON of the answer or of the refusal.
    async fn exchange(&self, request: &Request) -> Result<Answer<Value>, Failure> {
        let url: Uri = format!("{}{}", self.base, request.target)
            .parse()
            .map_err(|error| Failure::usage(format!("the subject fits in no URL: {error}")))?;
        let answer = env::clock::timeout(ANSWER_WITHIN, self.transfer(request, &url)).await;
        let answer = answer.unwrap_or_else(|| Err(format!("{ANSWER_WITHIN:?} have passed").into()));
        let (status, body) = answer.map_err(|error| {
            let mut cause: &dyn std::error::Error = &*error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            let line = format!("the registry at {} does not answer: {cause}", self.base);
            Failure::new(RegistryFailureKind::Unreachable, line)
        })?;

        match status {
            StatusCode::NO_CONTENT => Ok(Ok(Value::Null)),
            _ if status.is_success() => {
                serde_json::from_slice(&body).map(Ok).map_err(|_| self.not_a_registry())
            }
            _ => Ok(Err(self.refusal(status, &body))),
        }
    }

    /// Does one HTTP exchange, on the idle connection if there is one. Returns the status and the body.
    async fn transfer(
        &self,
        request: &Request,
        url: &Uri,
    ) -> Result<(StatusCode, Bytes), web::Failure> {
        let mut headers =
            vec![("accept", "application/vnd.schemaregistry.v1+json, application/json")];
        headers.extend(request.body.as_ref().map(|_| ("content-type", MEDIA_TYPE)));
        headers.extend(self.authorization.as_ref().map(|it| ("authorization", it.expose_text())));

        let body = Bytes::from(request.body.as_ref().map(Value::to_string).unwrap_or_default());
        let mut idle = self.idle.lock().await;
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => env::clock::timeout(CONNECT_WITHIN, Connection::open(&self.env, url))
                    .await
                    .ok_or("the connection timed out")??,
            };

            let response =
                match connection.send(request.method.clone(), url, &headers, body.clone()).await {
                    // The server may have closed an idle connection.
                    Err(_) if is_reused => continue,
                    response => response?,
                };
            let answer = (response.status(), web::body(response, ANSWER_BYTES_MAX).await?);
            *idle = Some(connection);
            return Ok(answer);
        }
    }

    /// Turns an error response into a refusal, with advice for missing credentials and for a wrong URL.
    fn refusal(&self, status: StatusCode, body: &[u8]) -> Refusal {
        let base = &self.base;
        let option = self.option;
        let plain = Code(status.as_u16().into());
        match serde_json::from_slice::<Refusal>(body) {
            _ if status == StatusCode::UNAUTHORIZED => plain.because(match self.authorization {
                Some(_) => format!("{base} does not accept the credentials"),
                None if !option.starts_with('-') => format!("{base} needs credentials"),
                None => format!(
                    "{base} needs credentials; give {option}-user, and set {}",
                    variable(option, "PASSWORD")
                ),
            }),
            Ok(refusal) if refusal.error_code.0 != 404 => refusal,
            _ if status == StatusCode::NOT_FOUND => plain.because(format_args!(
                "{base} answers {status}; is that the registry's URL? Walser's ends in /registry"
            )),
            _ => plain.because(format_args!("{base} answers {status}")),
        }
    }

    fn not_a_registry(&self) -> Failure {
        Failure::failed(format!(
            "{} does not answer like a schema registry; Walser's URL ends in /registry",
            self.base
        ))
    }
}

/// Splits a registry's URL into the base of all requests and its `USER:PASSWORD`. `None` if the URL is invalid.
fn split(url: &str) -> Option<(String, Option<String>)> {
    let url = url.trim().trim_matches(['"', '\'']);
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    // Keys of cloud services have slashes, which people do not escape.
    let (login, rest) = rest.rsplit_once('@').map_or((None, rest), |(a, b)| (Some(a), b));
    let base = format!("{}://{}", scheme.to_lowercase(), rest.trim_end_matches('/'));
    if rest.contains([',', '?', '#']) {
        return None;
    }
    let parsed: Uri = base.parse().ok()?;
    let has_bad_port = parsed.port().is_none() && parsed.authority()?.as_str() != parsed.host()?;
    if web::address(&parsed).is_none() || has_bad_port || parsed.host() == Some("") {
        return None;
    }
    Some((base, login.map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned())))
}

/// The value of the header `Authorization`.
fn authorization(
    option: &str,
    access: &RegistryAccess,
    login: Option<String>,
) -> Result<Option<String>, Failure> {
    let secret = |it: &Option<Secret>| it.as_ref().map(|it| it.expose_text().to_owned());
    let user = access.user.as_deref().filter(|it| !it.is_empty());
    let pair = match (user, login.as_deref()) {
        (None, None) => return Ok(secret(&access.token).map(|it| format!("Bearer {}", it.trim()))),
        (None, Some(pair)) if pair.contains(':') => login,
        (Some(user), _) | (None, Some(user)) => {
            secret(&access.password).map(|it| format!("{user}:{it}"))
        }
    };

    let pair = pair.ok_or_else(|| {
        let name = variable(option, "PASSWORD");
        Failure::usage(format!("authentication at the registry needs a password; set {name}"))
    })?;
    Ok(Some(format!("Basic {}", STANDARD.encode(pair))))
}
