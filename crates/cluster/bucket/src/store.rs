//! What S3 and a directory have in common.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// An attempt fails once it has made no progress for so long. The AWS SDKs wait 30 to 60 seconds
/// for a byte.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` for as long as the counter `progress` keeps changing, however long that takes. Fails
/// once it has stood still for the stall timeout.
pub(crate) async fn run_with_stall_timeout<T>(
    progress: impl Fn() -> u64,
    work: impl Future<Output = T>,
) -> Result<T, AttemptError> {
    let mut work = pin!(work);
    let mut last_progress = progress();
    let mut stalled_for = Duration::ZERO;
    while stalled_for < STALL_TIMEOUT {
        if let Some(outcome) = env::clock::timeout(PROGRESS_CHECK_INTERVAL, &mut work).await {
            return Ok(outcome);
        }

        let current_progress = progress();
        stalled_for = if current_progress == last_progress {
            stalled_for + PROGRESS_CHECK_INTERVAL
        } else {
            Duration::ZERO
        };
        last_progress = current_progress;
    }
    Err(AttemptError::Stalled)
}

/// Why an object cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// There is no object with this name.
    #[error("the bucket lacks {0}")]
    Missing(String),
    /// The object with this name is not what was stored.
    #[error("{0} in the bucket is damaged")]
    Damaged(String),
    /// The store rejects the request, or does not respond.
    #[error("the bucket fails: {0}")]
    Failed(String),
}

/// Why one attempt has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    /// Another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    /// The attempt has stopped making progress.
    #[error("no answer within {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// Another attempt would get the same result.
    #[error("{0}")]
    Permanent(BucketError),
}

impl From<BucketError> for AttemptError {
    fn from(error: BucketError) -> AttemptError {
        AttemptError::Permanent(error)
    }
}

pub(crate) type AttemptFuture<'a, T> = BoxFuture<'a, Result<T, AttemptError>>;

/// What a write does with an existing object of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    Overwrite,
    /// The object stays as it is, and the write succeeds.
    KeepExisting,
}

/// One attempt of each operation of a [`crate::Bucket`].
pub(crate) trait Store: Send + Sync {
    /// A copy of this store that keeps other users of the machine out of a root directory that it
    /// creates. `None` if it has no such directory.
    fn with_private_root(&self) -> Option<Arc<dyn Store>> {
        None
    }
    fn put<'a>(&'a self, name: &'a str, content: Bytes, mode: WriteMode) -> AttemptFuture<'a, ()>;
    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> AttemptFuture<'a, Bytes>;
    fn list<'a>(&'a self, prefix: &'a str, count_max: usize) -> AttemptFuture<'a, Vec<String>>;
    fn delete<'a>(&'a self, names: &'a [String]) -> AttemptFuture<'a, ()>;
}
