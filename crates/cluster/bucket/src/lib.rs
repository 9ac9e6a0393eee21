//! A [`Bucket`] stores whole objects by name, in S3 or in a directory.
//!
//! Most callers name an object after its content. So a write may be repeated, or land after its caller has timed out, and the store
//! needs no conditional writes. An attempt lasts for as long as it makes progress. A request is retried with exponential backoff, unless the store has
//! refused it for good.

mod connections;
mod container;
mod directory;
mod refusal;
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
use crate::store::{Fault, Request, SILENCE_MAX, Store};

/// The pauses between two attempts double from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// How long a request is retried by default. A node then reports the failure on its health page, and tries again in its next cycle.
pub const SHORT_PATIENCE: Duration = Duration::from_secs(1);
/// Objects in one request to delete, which is the limit of S3.
const DELETED_AT_ONCE: usize = 1_000;

/// Counters of the traffic with a bucket since the process started.
#[derive(Debug, Default)]
pub struct Traffic {
    /// The size of the stored objects.
    pub bytes_written: AtomicU64,
    /// The size of the objects that were read.
    pub bytes_read: AtomicU64,
    /// Attempts that have failed.
    pub failures: AtomicU64,
    /// The cause of the latest failed attempt, if its request has waited for longer than [`SHORT_PATIENCE`].
    pub waiting_for: Mutex<Option<String>>,
}

/// An object store. The names of objects have `/` between folders. Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn Store>,
    url: Arc<str>,
    traffic: Arc<Traffic>,
    env: Env,
    patience: Duration,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

impl Bucket {
    /// Checks the settings, and sends no request yet. The error says what to change.
    pub fn open(env: &Env, config: &BucketConfig) -> Result<Bucket, String> {
        let url = config.url.trim();
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let store: Arc<dyn Store> =
            match scheme.to_ascii_lowercase().as_str() {
                "s3" => Arc::new(s3::S3::open(env, config, rest)?),
                "file" if rest.starts_with('/') => Arc::new(directory::Directory::new(env, rest)),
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
            patience: SHORT_PATIENCE,
        })
    }

    /// A handle to this bucket that retries a request for `patience` after its first failure.
    #[must_use]
    pub fn with_patience(&self, patience: Duration) -> Bucket {
        Bucket { patience, ..self.clone() }
    }

    /// A handle to this bucket that creates a missing directory for its owner only. An existing directory keeps its permissions.
    #[must_use]
    pub fn with_private_root(&self) -> Bucket {
        let store = self.store.private().unwrap_or_else(|| self.store.clone());
        Bucket { store, ..self.clone() }
    }

    /// How long its requests are repeated.
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.patience
    }

    /// Its URL, which has no secret.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Its counters.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Stores an object durably. It appears whole or not at all.
    #[env::boxed]
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let bytes = content.len() as u64;
        self.attempt(&|| self.store.put(name, content.clone(), false)).await?;
        self.traffic.bytes_written.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Stores an object, and reads it back. Some stores accept a wrong checksum.
    #[env::boxed]
    pub async fn put_verified(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        self.put(name, content.clone()).await?;
        let is_same = match self.get(name, content.len() as u64).await {
            // The comparison would hold up a thread that serves clients.
            Ok(stored) => env::blocking(move || stored == content).await.unwrap_or(false),
            Err(failed @ BucketError::Failed(_)) => return Err(failed),
            Err(_) => false,
        };
        if is_same {
            Ok(())
        } else {
            Err(BucketError::Failed(format!("it does not return {name} as it was stored")))
        }
    }

    /// Stores an object whose name does not follow from its content. Returns false if a different object already has the name.
    #[env::boxed]
    pub async fn put_new(&self, name: &str, content: Bytes) -> Result<bool, BucketError> {
        let bytes = content.len() as u64;
        self.attempt(&|| self.store.put(name, content.clone(), true)).await?;
        // Compare the content: an attempt that timed out may have stored the object, so that the retry found the name taken.
        match self.get(name, bytes).await {
            Err(BucketError::Damaged(_)) => Ok(false),
            stored => Ok(stored? == content),
        }
    }

    /// Reads an object. One with more than `bytes_max` is damaged.
    #[env::boxed]
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes, BucketError> {
        let content = self.attempt(&|| self.store.get(name, bytes_max)).await?;
        self.traffic.bytes_read.fetch_add(content.len() as u64, Ordering::Relaxed);
        Ok(content)
    }

    /// The whole names of the first objects in a folder and below it. Most stores sort them by their bytes.
    #[env::boxed]
    pub async fn list(&self, folder: &str, count_max: usize) -> Result<Vec<String>, BucketError> {
        self.attempt(&|| self.store.list(folder, count_max)).await
    }

    /// Deletes objects. They need not exist.
    #[env::boxed]
    pub async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        for some in names.chunks(DELETED_AT_ONCE) {
            self.attempt(&|| self.store.delete(some)).await?;
        }
        Ok(())
    }

    /// Runs `request`, and retries transient failures with backoff for as long as `patience` allows.
    async fn attempt<'a, T>(
        &self,
        request: &(dyn Fn() -> Request<'a, T> + Sync),
    ) -> Result<T, BucketError> {
        let mut backoff = None;
        loop {
            let fault = match request().await {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            let has_hung = matches!(fault, Fault::Silent);
            let (cause, is_transient) = match fault {
                Fault::Final(BucketError::Failed(cause)) => (cause, false),
                Fault::Final(error) => return Err(error),
                Fault::Transient(cause) => (cause, true),
                Fault::Silent => (fault.to_string(), self.patience > SILENCE_MAX),
            };
            self.traffic.failures.fetch_add(1, Ordering::Relaxed);

            let backoff = backoff.get_or_insert_with(|| {
                Backoff::new(&self.env, FIRST_PAUSE, LONGEST_PAUSE, self.patience)
            });
            if has_hung || self.patience.saturating_sub(backoff.left()) > SHORT_PATIENCE {
                *self.traffic.waiting_for.lock() = Some(cause.clone());
            }
            if !is_transient || !backoff.wait().await {
                return Err(BucketError::Failed(cause));
            }
        }
    }
}

#[cfg(test)]
mod tests;
