//! What S3 and a directory have in common.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The deadline of one attempt. A large transfer gets more time on top.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A slower transfer counts as hung.
pub(crate) const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// The deadline of a transfer of so many bytes.
pub(crate) fn deadline_for(bytes: u64) -> Duration {
    DEADLINE + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

pub(crate) fn silent_for(time: Duration) -> String {
    format!("no answer within {} s", time.as_secs())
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
pub(crate) enum Fault {
    /// Another attempt may succeed.
    Transient(String),
    /// Another attempt would get the same answer.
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
