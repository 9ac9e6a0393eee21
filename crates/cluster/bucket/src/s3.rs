//! S3 as a bucket, through `object_store`.
//!
//! Without keys, that library asks the machine's metadata address. So each source of credentials is checked here first.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use config::{BucketConfig, BucketLogin};
use env::Env;
use env::clock::timeout;
use futures_util::StreamExt;
use hyper::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig, RetryError};
use parking_lot::Mutex;
use quick_xml::events::Event;

use crate::connections::{CANCELLED, Connections};
use crate::store::{BucketError, DEADLINE, Fault, Request, Store, deadline_for, silent_for};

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

/// The most characters of a failure's text.
const FAILURE_CHARS_MAX: usize = 200;

pub(crate) struct S3 {
    store: AmazonS3,
    /// A second client, which sends `remote.storage.checksum`. It is dropped once the server has accepted an upload
    /// only without a checksum.
    with_checksums: Mutex<Option<AmazonS3>>,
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
        let builder = login(&config.login, &variable)?
            .into_iter()
            .fold(builder, |builder, (key, value)| builder.with_config(key, value))
            .with_http_connector(connections.clone());
        let store = builder.clone().build().map_err(|error| error.to_string())?;
        let with_checksums = config.checksum.as_ref().map(|algorithm| {
            let builder = builder.with_credentials(store.credentials().clone());
            builder.with_config(Key::Checksum, algorithm).build()
        });
        Ok(S3 {
            store,
            with_checksums: with_checksums.transpose().map_err(|error| error.to_string())?.into(),
            connections,
            prefix: if prefix.is_root() { String::new() } else { format!("{prefix}/") },
        })
    }

    fn path(&self, name: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| BucketError::Failed(error.to_string()))
    }

    /// Stores one object through `store`. With `is_new`, an existing object stays as it is, and that counts as success.
    async fn upload(
        &self,
        store: AmazonS3,
        path: Path,
        content: Bytes,
        is_new: bool,
    ) -> Result<(), Fault> {
        let mode = if is_new { PutMode::Create } else { PutMode::Overwrite };

        // The library computes the checksum on the thread that calls it.
        let putting = self.connections.on_own_threads(async move {
            store.put_opts(&path, content.into(), mode.into()).await
        });
        match putting.await.ok_or_else(|| Fault::Transient(CANCELLED.to_owned()))? {
            Err(object_store::Error::AlreadyExists { .. }) if is_new => Ok(()),
            outcome => outcome.map(drop).map_err(|it| failed(&it)),
        }
    }
}

/// Whether an older server could answer so because it does not know the header of a checksum.
fn may_refuse_checksum(fault: &Fault) -> bool {
    let Fault::Final(BucketError::Failed(cause)) = fault else { return false };
    cause.starts_with("400 ") || cause.starts_with("501 ")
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

/// Waits for one step of a request. Another attempt follows if that takes too long.
async fn within<T>(time: Duration, step: impl Future<Output = T>) -> Result<T, Fault> {
    timeout(time, step).await.ok_or_else(|| Fault::Transient(silent_for(time)))
}

/// The text of the first element `Code`, where S3 and STS name an error.
fn error_code(answer: &str) -> Option<String> {
    let mut reader = quick_xml::Reader::from_str(answer);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) if tag.name().as_ref() == "Code" => {
                return Some(reader.read_text(tag.name()).ok()?.into_inner().into_owned());
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

/// Classifies an error of `object_store` as transient or final. Of the server's answer, only the status and the error code are
/// retained, because the rest can repeat the request with its token.
fn failed(error: &object_store::Error) -> Fault {
    let causes = || std::iter::successors(Some(error as &dyn Error), |cause| (*cause).source());
    let answer = causes().find_map(|cause| cause.downcast_ref::<RetryError>());
    let cause = match answer.and_then(|answer| Some((answer.status()?, answer.body()))) {
        Some((status, body)) => {
            format!("{status} {}", body.and_then(error_code).unwrap_or_default())
        }
        None => causes().last().map(ToString::to_string).unwrap_or_default(),
    };
    let cause: String =
        cause.trim().chars().filter(|it| !it.is_control()).take(FAILURE_CHARS_MAX).collect();
    if is_final(&cause) { BucketError::Failed(cause).into() } else { Fault::Transient(cause) }
}

/// Whether a person has to change something before the request can succeed. `cause` begins with the status, if there is one.
pub(crate) fn is_final(cause: &str) -> bool {
    match cause.split(' ').next().and_then(|it| it.parse::<u16>().ok()) {
        Some(408 | 409 | 429) => false,
        Some(400) => {
            !["RequestTimeout", "IncompleteBody", "BadDigest"].iter().any(|it| cause.contains(it))
        }
        Some(status @ 300..=501) => status != 500,
        _ => ["certificate", "redirect", "AccessDenied"].iter().any(|it| cause.contains(it)),
    }
}

impl Store for S3 {
    fn put<'a>(&'a self, name: &'a str, content: Bytes, is_new: bool) -> Request<'a, ()> {
        Box::pin(async move {
            let path = self.path(name)?;
            let Some(checking) = self.with_checksums.lock().clone() else {
                return self.upload(self.store.clone(), path, content, is_new).await;
            };

            let outcome = self.upload(checking, path.clone(), content.clone(), is_new).await;
            if outcome.as_ref().is_err_and(may_refuse_checksum)
                && self.upload(self.store.clone(), path, content, is_new).await.is_ok()
            {
                *self.with_checksums.lock() = None;
                return Ok(());
            }
            outcome
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> Request<'a, Bytes> {
        Box::pin(async move {
            // The caller's deadline is that of the largest possible object, which is too late for a request that hangs.
            match within(DEADLINE, self.store.get(&self.path(name)?)).await? {
                Ok(found) if found.meta.size > bytes_max => {
                    Err(BucketError::Damaged(name.to_owned()).into())
                }
                Ok(found) => within(deadline_for(found.meta.size), found.bytes())
                    .await?
                    .map_err(|it| failed(&it)),
                Err(object_store::Error::NotFound { .. }) => {
                    Err(BucketError::Missing(name.to_owned()).into())
                }
                Err(error) => Err(failed(&error)),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str, count_max: usize) -> Request<'a, Vec<String>> {
        Box::pin(async move {
            let mut found = self.store.list(Some(&self.path(folder)?)).take(count_max);
            let mut names = Vec::new();

            // The deadline of a long listing is too late for a page that hangs.
            while let Some(next) = within(DEADLINE, found.next()).await? {
                let name = next.map_err(|it| failed(&it))?.location;
                names.push(name.as_ref().strip_prefix(&self.prefix).unwrap_or_default().to_owned());
            }
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> Request<'a, ()> {
        Box::pin(async move {
            let paths = names.iter().map(|it| self.path(it)).collect::<Result<Vec<_>, _>>()?;
            let mut outcomes =
                self.store.delete_stream(futures_util::stream::iter(paths).map(Ok).boxed());
            while let Some(outcome) = outcomes.next().await {
                match outcome {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failed(&error)),
                }
            }
            Ok(())
        })
    }
}
