//! A [`Bucket`] stores whole objects by name, in S3 or in a directory.
//!
//! Most callers name an object after its content. So a write may be repeated, or land after its
//! caller has timed out, and the store needs no conditional writes. An attempt lasts for as long as
//! it makes progress. A request is retried with exponential backoff, unless the error is permanent.

mod connections;
mod container;
mod directory;
mod error_response;
mod s3;
mod store;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::BucketConfig;
use env::{Backoff, Env};
use parking_lot::Mutex;

pub use crate::store::BucketError;
use crate::store::{AttemptError, AttemptFuture, STALL_TIMEOUT, Store, WriteMode};

/// The pauses between two attempts double from the first to the longest.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// How long a request is retried by default. A node then reports the failure on its health page,
/// and tries again in its next cycle.
pub const DEFAULT_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Objects in one request to delete, which is the limit of S3.
const DELETE_BATCH_MAX: usize = 1_000;

/// Counters of the traffic with a bucket since the process started.
#[derive(Debug, Default)]
pub struct BucketTraffic {
    /// The size of the stored objects.
    pub bytes_written: AtomicU64,
    /// The size of the objects that were read.
    pub bytes_read: AtomicU64,
    /// Attempts that have failed.
    pub failures: AtomicU64,
    /// The cause of the latest failed attempt, if its request has waited for longer than
    /// [`DEFAULT_RETRY_TIMEOUT`].
    pub slow_request_cause: Mutex<Option<String>>,
}

/// An object store. The names of objects are paths with `/` as the separator. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn Store>,
    url: Arc<str>,
    traffic: Arc<BucketTraffic>,
    env: Env,
    retry_timeout: Duration,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

impl Bucket {
    /// Creates the client for the S3 bucket or the directory that the URL in `config` names. It
    /// checks the settings, and sends no request yet. The error says what to change.
    pub fn open(env: &Env, config: &BucketConfig) -> Result<Bucket, String> {
        let url = config.url.trim();
        let (scheme, location) = url.split_once("://").unwrap_or_default();
        let store: Arc<dyn Store> =
            match scheme.to_ascii_lowercase().as_str() {
                "s3" => Arc::new(s3::S3::open(env, config, location)?),
                "file" if location.starts_with('/') => {
                    Arc::new(directory::DirectoryStore::new(env, location))
                }
                _ => return Err(
                    "the URL of a bucket is s3://BUCKET/PREFIX, or file:///PATH with three slashes"
                        .to_owned(),
                ),
            };

        Ok(Bucket {
            store,
            url: url.trim_end_matches('/').into(),
            traffic: Arc::default(),
            env: env.clone(),
            retry_timeout: DEFAULT_RETRY_TIMEOUT,
        })
    }

    /// A handle to this bucket that retries a request for `retry_timeout` after its first failure.
    #[must_use]
    pub fn with_retry_timeout(&self, retry_timeout: Duration) -> Bucket {
        Bucket {
            retry_timeout,
            ..self.clone()
        }
    }

    /// A handle to this bucket that creates a missing directory for its owner only. An existing
    /// directory keeps its permissions.
    #[must_use]
    pub fn with_private_root(&self) -> Bucket {
        let store = self
            .store
            .with_private_root()
            .unwrap_or_else(|| self.store.clone());
        Bucket {
            store,
            ..self.clone()
        }
    }

    /// How long a request is retried after its first failure.
    #[must_use]
    pub fn retry_timeout(&self) -> Duration {
        self.retry_timeout
    }

    /// Its URL, which has no secret.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Its counters.
    #[must_use]
    pub fn traffic(&self) -> &BucketTraffic {
        &self.traffic
    }

    /// Stores an object durably. It appears whole or not at all.
    #[env::boxed]
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let bytes = content.len() as u64;
        self.with_retries(&|| self.store.put(name, content.clone(), WriteMode::Overwrite))
            .await?;
        self.traffic
            .bytes_written
            .fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Stores an object, reads it back, and fails unless the content is the same. A checksum is not
    /// enough, because some stores accept a wrong one.
    #[env::boxed]
    pub async fn put_verified(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        self.put(name, content.clone()).await?;
        let is_same = match self.get(name, content.len() as u64).await {
            // The comparison would hold up a thread that serves clients.
            Ok(stored) => env::blocking(move || stored == content)
                .await
                .unwrap_or(false),
            Err(error @ BucketError::Failed(_)) => return Err(error),
            // The object is missing, or larger than what was stored.
            Err(_) => false,
        };
        if is_same {
            Ok(())
        } else {
            Err(BucketError::Failed(format!(
                "it does not return {name} as it was stored"
            )))
        }
    }

    /// Stores an object whose name does not follow from its content. Returns false if a different
    /// object already has the name.
    #[env::boxed]
    pub async fn put_if_absent(&self, name: &str, content: Bytes) -> Result<bool, BucketError> {
        let bytes = content.len() as u64;
        self.with_retries(&|| {
            self.store
                .put(name, content.clone(), WriteMode::KeepExisting)
        })
        .await?;
        // Compare the content: an attempt that timed out may have stored the object, so that the
        // retry found the name taken.
        match self.get(name, bytes).await {
            // The stored object is larger than `content`.
            Err(BucketError::Damaged(_)) => Ok(false),
            stored => Ok(stored? == content),
        }
    }

    /// Reads an object. One with more than `bytes_max` is damaged.
    #[env::boxed]
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes, BucketError> {
        let content = self
            .with_retries(&|| self.store.get(name, bytes_max))
            .await?;
        self.traffic
            .bytes_read
            .fetch_add(content.len() as u64, Ordering::Relaxed);
        Ok(content)
    }

    /// The full names of up to `count_max` objects below `prefix`, at any depth. Most stores sort
    /// them by their bytes.
    #[env::boxed]
    pub async fn list(&self, prefix: &str, count_max: usize) -> Result<Vec<String>, BucketError> {
        self.with_retries(&|| self.store.list(prefix, count_max))
            .await
    }

    /// Deletes objects. They need not exist.
    #[env::boxed]
    pub async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        for batch in names.chunks(DELETE_BATCH_MAX) {
            self.with_retries(&|| self.store.delete(batch)).await?;
        }
        Ok(())
    }

    /// Runs `request`, and retries transient failures with backoff until the retry timeout has
    /// passed. Counts the failed attempts, and publishes the cause of a slow request for the health
    /// page.
    async fn with_retries<'a, T>(
        &self,
        request: &(dyn Fn() -> AttemptFuture<'a, T> + Sync),
    ) -> Result<T, BucketError> {
        let mut backoff = None;
        loop {
            let failure = match request().await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let has_stalled = matches!(failure, AttemptError::Stalled);
            let (cause, is_transient) = match failure {
                AttemptError::Permanent(BucketError::Failed(cause)) => (cause, false),
                // A missing or damaged object is a result, and no failure of the store.
                AttemptError::Permanent(error) => return Err(error),
                AttemptError::Transient(cause) => (cause, true),
                // A stalled attempt has already taken longer than a short retry timeout allows.
                AttemptError::Stalled => (failure.to_string(), self.retry_timeout > STALL_TIMEOUT),
            };
            self.traffic.failures.fetch_add(1, Ordering::Relaxed);

            let backoff = backoff.get_or_insert_with(|| {
                Backoff::new(&self.env, BACKOFF_MIN, BACKOFF_MAX, self.retry_timeout)
            });
            if has_stalled
                || self.retry_timeout.saturating_sub(backoff.time_left()) > DEFAULT_RETRY_TIMEOUT
            {
                *self.traffic.slow_request_cause.lock() = Some(cause.clone());
            }
            if !is_transient {
                return Err(BucketError::Failed(cause));
            }
            let has_time_left = backoff.wait().await;
            if !has_time_left {
                return Err(BucketError::Failed(cause));
            }
        }
    }
}

#[cfg(test)]
mod tests;
