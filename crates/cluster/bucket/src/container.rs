//! The credentials that a container gets from the URL in `AWS_CONTAINER_CREDENTIALS_FULL_URI`.
//!
//! `object_store` uses that URL only with a token in a file. Without one, it would take the role of
//! the machine.

use std::sync::Arc;

use env::Env;
use futures_util::future::BoxFuture;
use hyper::Request;
use hyper::header::AUTHORIZATION;
use jiff::Timestamp;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::client::{HttpRequestBody, HttpService};
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::connections::ConnectionPool;
use crate::error_response::ErrorResponse;
use crate::store::{AttemptError, BucketError};

/// Credentials are renewed so long before they expire, as in `object_store`.
const RENEWAL_MARGIN_MS: i64 = 5 * 60 * 1_000;

pub(crate) struct ContainerCredentials {
    env: Env,
    connections: ConnectionPool,
    url: String,
    /// The value of `AWS_CONTAINER_AUTHORIZATION_TOKEN`.
    token: Option<String>,
    cached: Mutex<Option<CachedCredential>>,
}

struct CachedCredential {
    credential: Arc<AwsCredential>,
    renew_at_ms: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CredentialsResponse {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
    expiration: Option<String>,
}

impl ContainerCredentials {
    pub(crate) fn new(
        env: &Env,
        connections: &ConnectionPool,
        url: String,
        token: Option<String>,
    ) -> ContainerCredentials {
        ContainerCredentials {
            env: env.clone(),
            connections: connections.clone(),
            url,
            token,
            cached: Mutex::default(),
        }
    }

    /// The cached credentials, or new ones if they are about to expire.
    async fn cached_or_fetch(&self) -> Result<Arc<AwsCredential>, AttemptError> {
        // The lock is held during the fetch, so that concurrent requests share one.
        let mut cached = self.cached.lock().await;
        let now_ms = self.env.clock.wall_ms();
        if let Some(fresh) = cached.as_ref().filter(|entry| now_ms < entry.renew_at_ms) {
            return Ok(fresh.credential.clone());
        }
        Ok(cached.insert(self.fetch().await?).credential.clone())
    }

    /// Fetches temporary AWS credentials from the container's credentials endpoint, and works out
    /// when to renew them.
    async fn fetch(&self) -> Result<CachedCredential, AttemptError> {
        let permanent_error = |problem: &str| {
            AttemptError::from(BucketError::Failed(format!(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI {problem}"
            )))
        };
        let mut request = Request::get(&self.url);
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request
            .body(HttpRequestBody::empty())
            .map_err(|_| permanent_error("is no URL"))?;

        let transient_error =
            |error: object_store::client::HttpError| AttemptError::Transient(error.to_string());
        let response = self
            .connections
            .call(request)
            .await
            .map_err(transient_error)?;
        if !response.status().is_success() {
            let code = "from AWS_CONTAINER_CREDENTIALS_FULL_URI".to_owned();
            return Err(ErrorResponse {
                status: Some(response.status()),
                code,
            }
            .into());
        }

        let body = response
            .into_body()
            .bytes()
            .await
            .map_err(transient_error)?;
        let fields: CredentialsResponse =
            serde_json::from_slice(&body).map_err(|_| permanent_error("returns no credentials"))?;
        let expires_ms = match fields.expiration.as_deref().map(str::parse::<Timestamp>) {
            Some(time) => time
                .map_err(|_| permanent_error("returns no valid expiration"))?
                .as_millisecond(),
            None => i64::MAX,
        };

        let credential = AwsCredential {
            key_id: fields.access_key_id,
            secret_key: fields.secret_access_key,
            token: fields.token,
        };
        // The `object_store` library panics on a value that no header can hold.
        if credential
            .token
            .iter()
            .chain([&credential.key_id])
            .any(|value| value.contains(char::is_control))
        {
            return Err(permanent_error("returns a control character"));
        }
        Ok(CachedCredential {
            credential: Arc::new(credential),
            renew_at_ms: expires_ms - RENEWAL_MARGIN_MS,
        })
    }
}

impl std::fmt::Debug for ContainerCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ContainerCredentials")
    }
}

impl CredentialProvider for ContainerCredentials {
    type Credential = AwsCredential;

    /// Supplies the container's current credentials to the `object_store` library.
    fn get_credential<'a, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let to_store_error = |error| object_store::Error::Generic {
                store: "S3",
                source: Box::new(error),
            };
            self.cached_or_fetch().await.map_err(to_store_error)
        })
    }
}
