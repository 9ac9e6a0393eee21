//! Typed settings of the bucket.

use std::path::PathBuf;
use std::time::Duration;

use access::Secret;

use crate::reader::SettingsReader;

/// Where the credentials for S3 come from. No source falls back to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketCredentials {
    /// The id and the secret of an access key. Either may be empty.
    Keys(String, Secret),
    /// AWS's variables.
    Environment,
    /// The metadata service of the machine or container.
    Instance,
}

/// How to reach a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketConfig {
    /// `remote.storage.url`.
    pub url: String,
    /// `remote.storage.endpoint`.
    pub endpoint: Option<String>,
    /// `remote.storage.region`.
    pub region: Option<String>,
    /// `remote.storage.addressing`: whether the bucket's name is part of the host. `None` chooses
    /// by the endpoint.
    pub is_virtual_hosted: Option<bool>,
    /// `remote.storage.checksum`, unless that is `none`.
    pub checksum: Option<String>,
    /// `remote.storage.ca.file`.
    pub ca_file: Option<PathBuf>,
    /// `remote.storage.credentials`.
    pub credentials: BucketCredentials,
}

impl BucketConfig {
    /// An object store at `url` without further settings, which is enough for a `file:` URL.
    #[must_use]
    pub fn from_url(url: &str) -> BucketConfig {
        BucketConfig {
            url: url.to_owned(),
            endpoint: None,
            region: None,
            is_virtual_hosted: None,
            checksum: None,
            ca_file: None,
            credentials: BucketCredentials::Environment,
        }
    }
}

/// The settings in [`REMOTE_KEYS`](crate::remote_keys::REMOTE_KEYS).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteStorageConfig {
    /// `None` without a URL.
    pub bucket: Option<BucketConfig>,
    /// `remote.storage.cache.bytes`.
    pub cache_bytes: u64,
    /// `remote.log.manager.copy.max.bytes.per.second`.
    pub upload_rate: u64,
    /// `remote.log.manager.task.interval.ms`.
    pub interval: Duration,
    /// `remote.storage.check.interval.ms`.
    pub check_interval: Duration,
    /// `remote.storage.delete.grace.ms`.
    pub delete_grace_ms: i64,
    /// `remote.storage.delete.paused`.
    pub is_delete_paused: bool,
    /// `remote.storage.owner.id`.
    pub owner_id: String,
    /// `remote.storage.ahead.found.ms`.
    pub unknown_uploads_found_ms: i64,
    /// `log.retention.hold`.
    pub holds_retention: bool,
    /// `remote.storage.read.only`.
    pub is_read_only: bool,
}

impl RemoteStorageConfig {
    /// Reads the settings of tiered storage. There is a bucket only if `remote.storage.url` is set.
    pub(crate) fn read(reader: SettingsReader<'_>) -> RemoteStorageConfig {
        let text = |name: &str| {
            reader
                .text(&format!("remote.storage.{name}"))
                .filter(|value| !value.is_empty())
        };
        let credentials = match text("credentials").as_deref() {
            Some("environment") => BucketCredentials::Environment,
            Some("instance") => BucketCredentials::Instance,
            _ => BucketCredentials::Keys(
                text("access.key.id").unwrap_or_default(),
                Secret::new(text("secret.access.key").unwrap_or_default()),
            ),
        };
        RemoteStorageConfig {
            bucket: text("url").map(|url| BucketConfig {
                url,
                endpoint: text("endpoint"),
                region: text("region"),
                is_virtual_hosted: text("addressing")
                    .filter(|style| style != "auto")
                    .map(|style| style == "virtual"),
                checksum: text("checksum").filter(|algorithm| algorithm != "none"),
                ca_file: text("ca.file").map(PathBuf::from),
                credentials,
            }),
            cache_bytes: reader.parsed("remote.storage.cache.bytes"),
            upload_rate: reader.parsed("remote.log.manager.copy.max.bytes.per.second"),
            interval: Duration::from_millis(reader.ms("remote.log.manager.task.interval.ms")),
            check_interval: Duration::from_millis(reader.ms("remote.storage.check.interval.ms")),
            delete_grace_ms: reader.parsed("remote.storage.delete.grace.ms"),
            owner_id: reader.text("remote.storage.owner.id").unwrap_or_default(),
            is_delete_paused: reader.boolean("remote.storage.delete.paused"),
            unknown_uploads_found_ms: reader.parsed("remote.storage.ahead.found.ms"),
            holds_retention: reader.boolean("log.retention.hold"),
            is_read_only: reader.boolean("remote.storage.read.only"),
        }
    }
}
