//! S3 as a bucket, through `object_store`.
//!
//! Without keys, that library asks the machine's metadata address. So each source of credentials is checked here first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use config::{BucketConfig, BucketLogin};
use env::Env;
use futures_util::StreamExt;
use hyper::{StatusCode, Uri};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use parking_lot::Mutex;

use crate::connections::{CANCELLED, Connections};
use crate::container::ContainerCredentials;
use crate::refusal::Refusal;
use crate::store::{BucketError, Request, Store};

/// An environment variable of AWS, and the setting of `object_store` that gets its value.
type Variable = (&'static str, Key);

const KEY: [Variable; 2] =
    [("AWS_ACCESS_KEY_ID", Key::AccessKeyId), ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey)];
const WEB_IDENTITY: [Variable; 2] =
    [("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile), ("AWS_ROLE_ARN", Key::RoleArn)];
const OPTIONAL: [Variable; 3] = [
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
];
const INSTANCE: [Variable; 4] = [
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(crate) struct S3 {
    store: AmazonS3,
    /// A second client, which sends `remote.storage.checksum`. It is dropped once the server has accepted an upload
    /// only without a checksum.
    with_checksums: Mutex<Option<AmazonS3>>,
    /// A third client, for stores without DeleteObjects.
    deleting_singly: AmazonS3,
    /// Whether the server has refused `If-None-Match`.
    lacks_conditional_writes: AtomicBool,
    connections: Connections,
    /// Empty, or with a slash at its end.
    prefix: String,
}

impl S3 {
    /// Builds the client. `location` is the URL without its scheme: the bucket's name and an optional prefix.
    pub(crate) fn open(env: &Env, config: &BucketConfig, location: &str) -> Result<S3, String> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_plain = |text: &str| {
            !text.is_empty()
                && text.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
        };
        let variable = |name: &str| std::env::var(name).ok();
        let address = Address::of(config, name, &variable)?;
        if !is_plain(name) || !is_plain(&address.region) {
            return Err(
                "the name of a bucket and its region have only letters, digits, '.', '-' and '_'"
                    .to_owned(),
            );
        }

        let prefix = Path::parse(prefix.trim_matches('/'))
            .map_err(|error| format!("the prefix is not valid: {error}"))?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(name)
            .with_region(address.region)
            .with_virtual_hosted_style_request(address.is_virtual_hosted)
            // `Bucket` repeats the requests. The library would cover neither a directory nor a request that hangs.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            // A signed payload costs a SHA-256, and the checksum already covers it.
            .with_unsigned_payload(true);
        let builder = match address.endpoint {
            Some(url) => builder.with_endpoint(url).with_allow_http(true),
            None => builder,
        };

        let connections = Connections::new(env, config.authorities.as_deref())?;
        let mut builder = builder.with_http_connector(connections.clone());
        let settings = login(&config.login, &variable)?;
        if let Some(url) = container_url_without_token_file(&settings) {
            let token =
                variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(|it| it.trim().to_owned());
            let credentials = ContainerCredentials::new(env, &connections, url.clone(), token);
            builder = builder.with_credentials(Arc::new(credentials));
        }
        let builder = settings
            .into_iter()
            .fold(builder, |builder, (key, value)| builder.with_config(key, value));

        let store = builder.clone().build().map_err(|error| error.to_string())?;
        let builder = builder.with_credentials(store.credentials().clone());
        let with_checksums = config
            .checksum
            .as_ref()
            .map(|algorithm| builder.clone().with_config(Key::Checksum, algorithm).build());
        let deleting_singly = builder.with_disable_bulk_delete(true).build();
        Ok(S3 {
            store,
            with_checksums: with_checksums.transpose().map_err(|error| error.to_string())?.into(),
            deleting_singly: deleting_singly.map_err(|error| error.to_string())?,
            lacks_conditional_writes: AtomicBool::new(false),
            connections,
            prefix: if prefix.is_root() { String::new() } else { format!("{prefix}/") },
        })
    }

    fn path(&self, name: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| BucketError::Failed(error.to_string()))
    }

    /// Stores one object, with a checksum unless the server refuses that.
    async fn upload(
        &self,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let Some(checking) = self.with_checksums.lock().clone() else {
            return self.upload_through(&self.store, path, content, mode).await;
        };

        let outcome = self.upload_through(&checking, path, content, mode.clone()).await;
        // An older server does not know the header of a checksum.
        let may_refuse_checksum = refusal_in(&outcome).is_some_and(|refusal| {
            refusal.is_unsupported()
                || (refusal.status == Some(StatusCode::BAD_REQUEST) && !refusal.is_transient())
        });
        if may_refuse_checksum
            && self.upload_through(&self.store, path, content, mode).await.is_ok()
        {
            *self.with_checksums.lock() = None;
            return Ok(());
        }
        outcome
    }

    async fn upload_through(
        &self,
        store: &AmazonS3,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> object_store::Result<()> {
        let store = store.clone();
        let path = path.clone();
        let payload = content.clone().into();

        // The library computes the checksum on the thread that calls it.
        let putting = async move { store.put_opts(&path, payload, mode.into()).await.map(drop) };
        let cancelled =
            || Err(object_store::Error::Generic { store: "S3", source: CANCELLED.into() });
        self.connections.on_own_threads(putting).await.unwrap_or_else(cancelled)
    }

    /// Stores an object unless one has its name. A store without conditional writes is asked first, so there two writers at the same
    /// moment can both succeed.
    async fn upload_new(&self, path: &Path, content: &Bytes) -> object_store::Result<()> {
        if !self.lacks_conditional_writes.load(Ordering::Relaxed) {
            let outcome = self.upload(path, content, PutMode::Create).await;
            match refusal_in(&outcome) {
                Some(refusal) if refusal.is_unsupported() => {
                    self.lacks_conditional_writes.store(true, Ordering::Relaxed);
                }
                // The library takes 409 for an existing object too, but that status asks for another attempt.
                Some(Refusal {
                    status: Some(StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED),
                    ..
                }) => return Ok(()),
                _ => return outcome,
            }
        }

        match self.store.get(path).await {
            Err(object_store::Error::NotFound { .. }) => {
                self.upload(path, content, PutMode::Overwrite).await
            }
            existing => existing.map(drop),
        }
    }
}

fn refusal_in(outcome: &object_store::Result<()>) -> Option<Refusal> {
    outcome.as_ref().err().and_then(Refusal::of)
}

async fn delete_through(store: &AmazonS3, paths: Vec<Path>) -> object_store::Result<()> {
    let mut outcomes = store.delete_stream(futures_util::stream::iter(paths).map(Ok).boxed());
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Where the requests go. A setting comes before AWS's variables.
pub(crate) struct Address {
    pub(crate) region: String,
    /// `None` for Amazon.
    pub(crate) endpoint: Option<String>,
    is_virtual_hosted: bool,
}

impl Address {
    /// Determines the region, the endpoint and the addressing style of a bucket. Settings come before AWS's environment variables, which
    /// `variable` reads.
    pub(crate) fn of(
        config: &BucketConfig,
        bucket: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Address, String> {
        let first = |names: [&str; 2]| {
            names
                .into_iter()
                .filter_map(variable)
                .map(|it| it.trim().to_owned())
                .find(|it| !it.is_empty())
        };
        let region = config.region.clone().or_else(|| first(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let url =
            config.endpoint.clone().or_else(|| first(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let url = url.as_deref().map(endpoint).transpose()?;

        // Amazon's certificate does not cover a name with dots.
        let is_virtual_hosted =
            config.is_virtual_hosted.unwrap_or(url.is_none() && !bucket.contains('.'));
        let with_bucket = format!("://{bucket}.");
        let endpoint = url.map(|url| {
            if is_virtual_hosted && !url.contains(&with_bucket) {
                url.replacen("://", &with_bucket, 1)
            } else {
                url
            }
        });
        Ok(Address {
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            endpoint,
            is_virtual_hosted,
        })
    }
}

/// Validates and normalizes the URL of an endpoint. Removes the scheme's default port, as the request signature does.
fn endpoint(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    let url = text
        .parse::<Uri>()
        .ok()
        .filter(|it| security::web::address(it).is_some() && !text.contains(['@', '?', '#']));
    let url = url.ok_or(
        "the endpoint must be a URL such as https://minio.example:9000, without credentials",
    )?;
    let default_port = if url.scheme_str() == Some("https") { ":443" } else { ":80" };
    Ok(text.strip_suffix(default_port).unwrap_or(text).to_ascii_lowercase())
}

/// Returns the credential settings for `object_store`. `variable` reads an environment variable.
pub(crate) fn login(
    login: &BucketLogin,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<(Key, String)>, String> {
    let given = |variables: &[Variable]| {
        let values =
            variables.iter().map(|(name, key)| Some((*key, variable(name)?.trim().to_owned())));
        Vec::from_iter(values.flatten().filter(|(_, value)| !value.is_empty()))
    };

    let settings = match login {
        BucketLogin::Keys(id, secret) if id.is_empty() || secret.expose().is_empty() => {
            return Err("S3 needs remote.storage.access.key.id and remote.storage.secret.access.key, or another source in \
                        remote.storage.credentials".to_owned());
        }
        BucketLogin::Keys(id, secret) => {
            vec![
                (Key::AccessKeyId, id.clone()),
                (Key::SecretAccessKey, String::from_utf8_lossy(secret.expose()).into_owned()),
            ]
        }
        BucketLogin::Environment => {
            let whole =
                [KEY, WEB_IDENTITY].into_iter().map(|it| given(&it)).find(|it| it.len() == 2);
            let lack = "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN";
            [whole.ok_or(lack)?, given(&OPTIONAL)].concat()
        }
        BucketLogin::Instance => given(&INSTANCE),
    };

    // The library panics on a value that no header can hold.
    if settings.iter().any(|(_, value)| value.chars().any(char::is_control)) {
        Err("the credentials for S3 have a line break or another control character".to_owned())
    } else {
        Ok(settings)
    }
}

/// The URL of a container's credentials, if the library would ignore it. The relative URL comes first, as in the AWS SDKs.
pub(crate) fn container_url_without_token_file(settings: &[(Key, String)]) -> Option<&String> {
    let get = |wanted| settings.iter().find(|(key, _)| *key == wanted).map(|(_, value)| value);
    let is_ignored = get(Key::ContainerCredentialsRelativeUri).is_none()
        && get(Key::ContainerAuthorizationTokenFile).is_none();
    get(Key::ContainerCredentialsFullUri).filter(|_| is_ignored)
}

impl Store for S3 {
    fn put<'a>(&'a self, name: &'a str, content: Bytes, is_new: bool) -> Request<'a, ()> {
        Box::pin(async move {
            let path = self.path(name)?;
            if is_new {
                Ok(self.upload_new(&path, &content).await?)
            } else {
                Ok(self.upload(&path, &content, PutMode::Overwrite).await?)
            }
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> Request<'a, Bytes> {
        Box::pin(async move {
            match self.store.get(&self.path(name)?).await {
                Ok(found) if found.meta.size > bytes_max => {
                    Err(BucketError::Damaged(name.to_owned()).into())
                }
                Ok(found) => Ok(found.bytes().await?),
                Err(object_store::Error::NotFound { .. }) => {
                    Err(BucketError::Missing(name.to_owned()).into())
                }
                Err(error) => Err(error.into()),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str, count_max: usize) -> Request<'a, Vec<String>> {
        Box::pin(async move {
            let mut found = self.store.list(Some(&self.path(folder)?)).take(count_max);
            let mut names = Vec::new();

            while let Some(next) = found.next().await {
                let name = next?.location;
                names.push(name.as_ref().strip_prefix(&self.prefix).unwrap_or_default().to_owned());
            }
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> Request<'a, ()> {
        Box::pin(async move {
            let paths = names.iter().map(|it| self.path(it)).collect::<Result<Vec<_>, _>>()?;
            let outcome = delete_through(&self.store, paths.clone()).await;
            if refusal_in(&outcome).is_some_and(|refusal| refusal.is_unsupported()) {
                return Ok(delete_through(&self.deleting_singly, paths).await?);
            }
            Ok(outcome?)
        })
    }
}
