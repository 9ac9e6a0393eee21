//! S3 as a bucket, through `object_store`.
//!
//! Without keys, that library asks the machine's metadata address. So each source of credentials is
//! checked here first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use config::{BucketConfig, BucketCredentials};
use env::Env;
use futures_util::StreamExt;
use hyper::{StatusCode, Uri};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use parking_lot::Mutex;

use crate::connections::{CANCELLED, ConnectionPool};
use crate::container::ContainerCredentials;
use crate::error_response::ErrorResponse;
use crate::store::{AttemptFuture, BucketError, Store, WriteMode};

/// An environment variable of AWS, and the setting of `object_store` that gets its value.
type EnvSetting = (&'static str, Key);

const ACCESS_KEY_VARIABLES: [EnvSetting; 2] = [
    ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
];
const WEB_IDENTITY_VARIABLES: [EnvSetting; 2] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
];
const OPTIONAL_VARIABLES: [EnvSetting; 3] = [
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
];
const INSTANCE_VARIABLES: [EnvSetting; 4] = [
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Key::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        Key::ContainerAuthorizationTokenFile,
    ),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(crate) struct S3 {
    client: AmazonS3,
    /// A second client, which sends `remote.storage.checksum`. It is dropped once the server has
    /// accepted an upload only without a checksum.
    checksum_client: Mutex<Option<AmazonS3>>,
    /// A third client, for stores without DeleteObjects.
    single_delete_client: AmazonS3,
    /// Whether the server has rejected `If-None-Match`.
    lacks_conditional_writes: AtomicBool,
    connections: ConnectionPool,
    /// Empty, or with a slash at its end.
    prefix: String,
}

impl S3 {
    /// Builds the S3 clients: a plain one, one that sends checksums, and one for stores without
    /// DeleteObjects. `location` is the URL without its scheme: the bucket's name and an optional
    /// prefix.
    pub(crate) fn open(env: &Env, config: &BucketConfig, location: &str) -> Result<S3, String> {
        let (bucket_name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_valid_name = |text: &str| {
            !text.is_empty()
                && text
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        };
        let env_var = |bucket_name: &str| std::env::var(bucket_name).ok();
        let address = BucketAddress::resolve(config, bucket_name, &env_var)?;
        if !is_valid_name(bucket_name) || !is_valid_name(&address.region) {
            return Err(
                "the name of a bucket and its region have only letters, digits, '.', '-' and '_'"
                    .to_owned(),
            );
        }

        let prefix = Path::parse(prefix.trim_matches('/'))
            .map_err(|error| format!("the prefix is not valid: {error}"))?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket_name)
            .with_region(address.region)
            .with_virtual_hosted_style_request(address.is_virtual_hosted)
            // `Bucket` retries the requests. The library's retries would cover neither the
            // directory store nor a request that hangs.
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            })
            // A signed payload costs a SHA-256, and the checksum already covers it.
            .with_unsigned_payload(true);
        let builder = match address.endpoint {
            Some(url) => builder.with_endpoint(url).with_allow_http(true),
            None => builder,
        };

        let connections = ConnectionPool::new(env, config.ca_file.as_deref())?;
        let mut builder = builder.with_http_connector(connections.clone());
        let settings = credential_settings(&config.credentials, &env_var)?;
        if let Some(url) = container_url_without_token_file(&settings) {
            let token =
                env_var("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(|token| token.trim().to_owned());
            let credentials = ContainerCredentials::new(env, &connections, url.clone(), token);
            builder = builder.with_credentials(Arc::new(credentials));
        }
        let builder = settings.into_iter().fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        });

        let client = builder.clone().build().map_err(|error| error.to_string())?;
        // The other clients share the first one's credentials.
        let builder = builder.with_credentials(client.credentials().clone());
        let checksum_client = config.checksum.as_ref().map(|algorithm| {
            builder
                .clone()
                .with_config(Key::Checksum, algorithm)
                .build()
        });
        let single_delete_client = builder.with_disable_bulk_delete(true).build();
        Ok(S3 {
            client,
            checksum_client: checksum_client
                .transpose()
                .map_err(|error| error.to_string())?
                .into(),
            single_delete_client: single_delete_client.map_err(|error| error.to_string())?,
            lacks_conditional_writes: AtomicBool::new(false),
            connections,
            prefix: if prefix.is_root() {
                String::new()
            } else {
                format!("{prefix}/")
            },
        })
    }

    fn path(&self, name: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| BucketError::Failed(error.to_string()))
    }

    /// Stores one object, with a checksum. If the server rejects that but accepts the same upload
    /// without one, no later upload has a checksum.
    async fn upload(
        &self,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let Some(checksum_client) = self.checksum_client.lock().clone() else {
            return self.upload_with(&self.client, path, content, mode).await;
        };

        let outcome = self
            .upload_with(&checksum_client, path, content, mode.clone())
            .await;
        // An older server does not know the header of a checksum.
        let may_reject_checksum = error_response_of(&outcome).is_some_and(|response| {
            response.is_unsupported()
                || (response.status == Some(StatusCode::BAD_REQUEST) && !response.is_transient())
        });
        if may_reject_checksum {
            let outcome_without_checksum =
                self.upload_with(&self.client, path, content, mode).await;
            if outcome_without_checksum.is_ok() {
                *self.checksum_client.lock() = None;
                return Ok(());
            }
        }
        outcome
    }

    /// Uploads one object with `client`, on the connection pool's threads.
    async fn upload_with(
        &self,
        client: &AmazonS3,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let client = client.clone();
        let path = path.clone();
        let payload = content.clone().into();

        // The library computes the checksum on the thread that calls it, which must not be one that
        // serves clients.
        let upload = async move { client.put_opts(&path, payload, mode.into()).await.map(drop) };
        let cancelled = || {
            Err(object_store::Error::Generic {
                store: "S3",
                source: CANCELLED.into(),
            })
        };
        self.connections
            .run_on_pool_threads(upload)
            .await
            .unwrap_or_else(cancelled)
    }

    /// Stores an object unless one has its name, which is no error. On a store without conditional
    /// writes, it checks with a GET first, so there two writers at the same moment can both
    /// succeed.
    async fn upload_if_absent(&self, path: &Path, content: &Bytes) -> object_store::Result<()> {
        if !self.lacks_conditional_writes.load(Ordering::Relaxed) {
            let outcome = self.upload(path, content, PutMode::Create).await;
            match error_response_of(&outcome) {
                Some(response) if response.is_unsupported() => {
                    self.lacks_conditional_writes.store(true, Ordering::Relaxed);
                }
                // The library takes 409 for an existing object too, but that status asks for
                // another attempt.
                Some(ErrorResponse {
                    status: Some(StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED),
                    ..
                }) => return Ok(()),
                _ => return outcome,
            }
        }

        match self.client.get(path).await {
            Err(object_store::Error::NotFound { .. }) => {
                self.upload(path, content, PutMode::Overwrite).await
            }
            existing => existing.map(drop),
        }
    }
}

fn error_response_of(outcome: &object_store::Result<()>) -> Option<ErrorResponse> {
    outcome
        .as_ref()
        .err()
        .and_then(ErrorResponse::from_store_error)
}

/// Deletes objects with `client`. A missing one is no error.
async fn delete_with(client: &AmazonS3, paths: Vec<Path>) -> object_store::Result<()> {
    let mut outcomes = client.delete_stream(futures_util::stream::iter(paths).map(Ok).boxed());
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Where the requests go. A setting comes before AWS's variables.
pub(crate) struct BucketAddress {
    pub(crate) region: String,
    /// `None` for Amazon.
    pub(crate) endpoint: Option<String>,
    is_virtual_hosted: bool,
}

impl BucketAddress {
    /// Determines the region, the endpoint and the addressing style of a bucket. Settings come
    /// before AWS's environment variables, which `env_var` reads.
    pub(crate) fn resolve(
        config: &BucketConfig,
        bucket: &str,
        env_var: &dyn Fn(&str) -> Option<String>,
    ) -> Result<BucketAddress, String> {
        let first_set = |names: [&str; 2]| {
            names
                .into_iter()
                .filter_map(env_var)
                .map(|value| value.trim().to_owned())
                .find(|value| !value.is_empty())
        };
        let region = config
            .region
            .clone()
            .or_else(|| first_set(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let url = config
            .endpoint
            .clone()
            .or_else(|| first_set(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let url = url.as_deref().map(normalize_endpoint).transpose()?;

        // Amazon's certificate does not cover a name with dots.
        let is_virtual_hosted = config
            .is_virtual_hosted
            .unwrap_or(url.is_none() && !bucket.contains('.'));
        let bucket_host_prefix = format!("://{bucket}.");
        let endpoint = url.map(|url| {
            if is_virtual_hosted && !url.contains(&bucket_host_prefix) {
                url.replacen("://", &bucket_host_prefix, 1)
            } else {
                url
            }
        });
        Ok(BucketAddress {
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            endpoint,
            is_virtual_hosted,
        })
    }
}

/// Validates and normalizes the URL of an endpoint. Removes the scheme's default port, as the
/// request signature does.
fn normalize_endpoint(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    let url = text
        .parse::<Uri>()
        .ok()
        .filter(|url| security::web::address(url).is_some() && !text.contains(['@', '?', '#']));
    let url = url.ok_or(
        "the endpoint must be a URL such as https://minio.example:9000, without credentials",
    )?;
    let default_port = if url.scheme_str() == Some("https") {
        ":443"
    } else {
        ":80"
    };
    Ok(text
        .strip_suffix(default_port)
        .unwrap_or(text)
        .to_ascii_lowercase())
}

/// Returns the credential settings for the `object_store` library: the configured keys, or the AWS
/// environment variables of the chosen source, which `env_var` reads. Fails if keys are incomplete,
/// because the library would then fall back to the machine's role.
pub(crate) fn credential_settings(
    source: &BucketCredentials,
    env_var: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<(Key, String)>, String> {
    let read_variables = |variables: &[EnvSetting]| {
        let values = variables
            .iter()
            .map(|(name, key)| Some((*key, env_var(name)?.trim().to_owned())));
        Vec::from_iter(values.flatten().filter(|(_, value)| !value.is_empty()))
    };

    let settings = match source {
        BucketCredentials::Keys(id, secret) if id.is_empty() || secret.expose().is_empty() => {
            return Err("S3 needs remote.storage.access.key.id and remote.storage.secret.access.key, or another source in \
                        remote.storage.credentials".to_owned());
        }
        BucketCredentials::Keys(id, secret) => {
            vec![
                (Key::AccessKeyId, id.clone()),
                (
                    Key::SecretAccessKey,
                    String::from_utf8_lossy(secret.expose()).into_owned(),
                ),
            ]
        }
        BucketCredentials::Environment => {
            // Each of these sources needs both of its variables.
            let complete_source = [ACCESS_KEY_VARIABLES, WEB_IDENTITY_VARIABLES]
                .into_iter()
                .map(|variables| read_variables(&variables))
                .find(|values| values.len() == 2);
            let message = "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN";
            [
                complete_source.ok_or(message)?,
                read_variables(&OPTIONAL_VARIABLES),
            ]
            .concat()
        }
        BucketCredentials::Instance => read_variables(&INSTANCE_VARIABLES),
    };

    // The library panics on a value that no header can hold.
    if settings
        .iter()
        .any(|(_, value)| value.chars().any(char::is_control))
    {
        Err("the credentials for S3 have a line break or another control character".to_owned())
    } else {
        Ok(settings)
    }
}

/// The full URL of a container's credentials endpoint, if the `object_store` library would ignore
/// it because there is no token file. `None` also if there is a relative URL, which comes first as
/// in the AWS SDKs.
pub(crate) fn container_url_without_token_file(settings: &[(Key, String)]) -> Option<&String> {
    let get = |setting| {
        settings
            .iter()
            .find(|(key, _)| *key == setting)
            .map(|(_, value)| value)
    };
    let is_ignored = get(Key::ContainerCredentialsRelativeUri).is_none()
        && get(Key::ContainerAuthorizationTokenFile).is_none();
    get(Key::ContainerCredentialsFullUri).filter(|_| is_ignored)
}

impl Store for S3 {
    fn put<'a>(&'a self, name: &'a str, content: Bytes, mode: WriteMode) -> AttemptFuture<'a, ()> {
        Box::pin(async move {
            let path = self.path(name)?;
            match mode {
                WriteMode::KeepExisting => Ok(self.upload_if_absent(&path, &content).await?),
                WriteMode::Overwrite => {
                    Ok(self.upload(&path, &content, PutMode::Overwrite).await?)
                }
            }
        })
    }

    /// Downloads an object. One with more than `bytes_max` cannot be what was stored, so it counts
    /// as damaged.
    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> AttemptFuture<'a, Bytes> {
        Box::pin(async move {
            match self.client.get(&self.path(name)?).await {
                Ok(object) if object.meta.size > bytes_max => {
                    Err(BucketError::Damaged(name.to_owned()).into())
                }
                Ok(object) => Ok(object.bytes().await?),
                Err(object_store::Error::NotFound { .. }) => {
                    Err(BucketError::Missing(name.to_owned()).into())
                }
                Err(error) => Err(error.into()),
            }
        })
    }

    /// The names of up to `count_max` objects below `prefix`, relative to the bucket's configured
    /// prefix.
    fn list<'a>(&'a self, prefix: &'a str, count_max: usize) -> AttemptFuture<'a, Vec<String>> {
        Box::pin(async move {
            let mut objects = self.client.list(Some(&self.path(prefix)?)).take(count_max);
            let mut names = Vec::new();

            while let Some(object) = objects.next().await {
                let name = object?.location;
                names.push(
                    name.as_ref()
                        .strip_prefix(&self.prefix)
                        .unwrap_or_default()
                        .to_owned(),
                );
            }
            Ok(names)
        })
    }

    /// Deletes objects with one DeleteObjects request, or one by one if the store lacks that
    /// operation.
    fn delete<'a>(&'a self, names: &'a [String]) -> AttemptFuture<'a, ()> {
        Box::pin(async move {
            let paths = names
                .iter()
                .map(|name| self.path(name))
                .collect::<Result<Vec<_>, _>>()?;
            let outcome = delete_with(&self.client, paths.clone()).await;
            if error_response_of(&outcome).is_some_and(|response| response.is_unsupported()) {
                return Ok(delete_with(&self.single_delete_client, paths).await?);
            }
            Ok(outcome?)
        })
    }
}
