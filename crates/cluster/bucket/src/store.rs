//! What S3 and a directory have in common.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// An attempt fails once it has made no progress for so long. The AWS SDKs wait 30 to 60 seconds for a byte.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` for as long as `progress` keeps changing, however long that takes.
pub(crate) async fn while_progressing<T>(
    progress: impl Fn() -> u64,
    work: impl Future<Output = T>,
) -> Result<T, Fault> {
    let mut work = pin!(work);
    let mut last_seen = progress();
    let mut silence = Duration::ZERO;
    while silence < SILENCE_MAX {
        if let Some(outcome) = env::clock::timeout(PROGRESS_CHECK_INTERVAL, &mut work).await {
            return Ok(outcome);
        }

        let seen = progress();
        silence =
            if seen == last_seen { silence + PROGRESS_CHECK_INTERVAL } else { Duration::ZERO };
        last_seen = seen;
    }
    Err(Fault::Silent)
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
    /// The store refuses, or does not answer.
    #[error("the bucket fails: {0}")]
    Failed(String),
}

/// Why one attempt has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// Another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    /// The attempt has stopped making progress.
    #[error("no answer within {} s", SILENCE_MAX.as_secs())]
    Silent,
    /// Another attempt would get the same answer.
    #[error("{0}")]
    Final(BucketError),
}

impl From<BucketError> for Fault {
    fn from(error: BucketError) -> Fault {
        Fault::Final(error)
    }
}

pub(crate) type Request<'a, T> = BoxFuture<'a, Result<T, Fault>>;

/// One attempt of each operation of a [`crate::Bucket`].
pub(crate) trait Store: Send + Sync {
    /// This store, if it can keep other users of the machine out of a root directory that it creates.
    fn private(&self) -> Option<Arc<dyn Store>> {
        None
    }
    /// With `is_new`, an object that has the name stays as it is.
    fn put<'a>(&'a self, name: &'a str, content: Bytes, is_new: bool) -> Request<'a, ()>;
    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> Request<'a, Bytes>;
    fn list<'a>(&'a self, folder: &'a str, count_max: usize) -> Request<'a, Vec<String>>;
    fn delete<'a>(&'a self, names: &'a [String]) -> Request<'a, ()>;
}
