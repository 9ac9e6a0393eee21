//! Mutual exclusion between `prune` and backups or restores, without conditional writes. Each
//! stores its own lock, and then looks for a conflicting one.
//!
//! A lock is an empty object whose name has a time. Its owner keeps storing newer ones, and stops
//! its work well before others would consider the last one expired. That margin covers clock skew
//! and requests that land late.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bucket::{Bucket, BucketError, DEFAULT_RETRY_TIMEOUT};
use bytes::Bytes;
use env::{Backoff, Env};
use parking_lot::Mutex;

use crate::error::BackupError;
use crate::index::Backup;
use crate::progress::Progress;

const LOCK_PREFIX: &str = "locks";
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// The owner relies on its lock up to this age.
const OWNER_VALIDITY_MS: i64 = 120_000;
/// Other processes ignore a lock from this age on.
const LOCK_EXPIRY_MS: i64 = 300_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockPurpose {
    Create,
    Prune,
    Restore,
    /// A backup has failed, and the next one can use its objects.
    Resume,
}

impl LockPurpose {
    fn suffix(self) -> &'static str {
        match self {
            LockPurpose::Create => ".create",
            LockPurpose::Prune => ".prune",
            LockPurpose::Restore => ".restore",
            LockPurpose::Resume => ".resume",
        }
    }
}

/// Runs `restore` under a bucket lock, so that `prune` deletes no backup meanwhile. With read-only
/// credentials, it runs without a lock.
pub async fn with_restore_lock<T>(
    env: &Env,
    bucket: &Bucket,
    progress: &Progress,
    restore: impl Future<Output = T>,
) -> Result<T, BackupError> {
    // Writing a lock would create the directory of a mistyped bucket path.
    if Backup::list_ids(bucket).await?.is_empty() {
        return Ok(restore.await);
    }
    // The first attempt does not retry, so that read-only credentials cause no delay.
    let bucket_without_retries = bucket.with_retry_timeout(Duration::ZERO);
    let lock =
        match BucketLock::acquire(env, &bucket_without_retries, LockPurpose::Restore, progress)
            .await
        {
            Ok(lock) => lock,
            // A `prune` is running and the bucket is writable, so wait for the lock.
            Err(BackupError::Conflict(_)) => {
                BucketLock::acquire(env, bucket, LockPurpose::Restore, progress).await?
            }
            Err(_) => return Ok(restore.await),
        };

    // A restore notices a missing object, so it goes on after its lock has expired.
    let outcome = tokio::select! {
        biased;
        outcome = restore => outcome,
        never = lock.renew_forever() => never,
    };
    lock.release().await;
    Ok(outcome)
}

/// A lock in the bucket.
pub(crate) struct LockObject {
    pub(crate) name: String,
    pub(crate) purpose: LockPurpose,
    pub(crate) time_ms: i64,
}

impl LockObject {
    pub(crate) async fn list(bucket: &Bucket) -> Result<Vec<LockObject>, BucketError> {
        Ok(bucket
            .list(LOCK_PREFIX, usize::MAX)
            .await?
            .into_iter()
            .filter_map(LockObject::parse)
            .collect())
    }

    /// Parses the name of a lock object, `locks/TIME-RANDOM.PURPOSE`. `None` for any other name.
    fn parse(name: String) -> Option<LockObject> {
        let purpose = [
            LockPurpose::Create,
            LockPurpose::Prune,
            LockPurpose::Restore,
            LockPurpose::Resume,
        ]
        .into_iter()
        .find(|purpose| name.ends_with(purpose.suffix()))?;
        let time_ms = name.rsplit('/').next()?.split('-').next()?.parse().ok()?;
        Some(LockObject {
            name,
            purpose,
            time_ms,
        })
    }

    pub(crate) fn is_active(&self, now_ms: i64) -> bool {
        self.purpose != LockPurpose::Resume && now_ms.saturating_sub(self.time_ms) < LOCK_EXPIRY_MS
    }
}

/// The lock of this process.
pub(crate) struct BucketLock<'a> {
    env: &'a Env,
    /// Renewals and releases are not worth a long wait.
    bucket: Bucket,
    purpose: LockPurpose,
    object_names: Mutex<Vec<String>>,
    renewed_ms: AtomicI64,
}

impl<'a> BucketLock<'a> {
    /// Acquires a lock in the bucket without conditional writes: stores a lock object, and then
    /// lists the others. A `prune` conflicts with every other command; backups and restores can run
    /// together.
    ///
    /// After a conflict, retries until the bucket's retry timeout has passed.
    pub(crate) async fn acquire(
        env: &'a Env,
        bucket: &Bucket,
        purpose: LockPurpose,
        progress: &Progress,
    ) -> Result<BucketLock<'a>, BackupError> {
        let lock = BucketLock {
            env,
            bucket: bucket.with_retry_timeout(DEFAULT_RETRY_TIMEOUT),
            purpose,
            object_names: Mutex::default(),
            renewed_ms: AtomicI64::new(0),
        };
        let mut backoff = Backoff::new(
            env,
            Duration::from_millis(500),
            RENEW_INTERVAL,
            bucket.retry_timeout(),
        );
        loop {
            let time_ms = lock.put_lock_object(bucket).await?;
            lock.renewed_ms.store(time_ms, Ordering::Relaxed);
            let is_conflicting = |other: &LockObject| {
                let is_exclusive =
                    purpose == LockPurpose::Prune || other.purpose == LockPurpose::Prune;
                is_exclusive
                    && other.is_active(time_ms)
                    && !lock.object_names.lock().contains(&other.name)
            };
            let Some(conflicting_lock) = LockObject::list(bucket)
                .await?
                .into_iter()
                .find(is_conflicting)
            else {
                return Ok(lock);
            };

            let cause = format!(
                "another command holds {}; if it was killed, that lock ends after {} minutes",
                conflicting_lock.name,
                LOCK_EXPIRY_MS / 60_000
            );
            progress.set_wait_reason(cause.clone());
            // A waiting `prune` steps back, so that backups and restores have priority.
            if purpose == LockPurpose::Prune {
                lock.release().await;
            }
            if !backoff.wait().await {
                lock.release().await;
                return Err(BackupError::Conflict(cause));
            }
        }
    }

    /// Runs `work`, and renews the lock meanwhile. Cancels the work and returns `None` if renewals
    /// have failed for too long.
    pub(crate) async fn run_while_held<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut renewing = pin!(self.renew_forever());
        poll_fn(|context| {
            // The age is checked before each poll, because the process may have been suspended.
            if self.env.clock.wall_ms() - self.renewed_ms.load(Ordering::Relaxed)
                > OWNER_VALIDITY_MS
            {
                return Poll::Ready(None);
            }
            _ = renewing.as_mut().poll(context);
            work.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// Stores a new lock object at intervals, and deletes this process's expired ones.
    async fn renew_forever(&self) -> ! {
        loop {
            env::clock::sleep(RENEW_INTERVAL).await;
            if let Ok(time_ms) = self.put_lock_object(&self.bucket).await {
                self.renewed_ms.store(time_ms, Ordering::Relaxed);
                // Only expired objects are deleted. If the previous one were deleted too, another
                // process that lists the locks at this moment could miss both it and the new one.
                let is_expired = |name: &mut String| {
                    LockObject::parse(name.clone()).is_none_or(|object| !object.is_active(time_ms))
                };
                let expired_names =
                    Vec::from_iter(self.object_names.lock().extract_if(.., is_expired));
                _ = self.bucket.delete(&expired_names).await;
            }
        }
    }

    /// Stores a new lock object, and returns the time in its name.
    async fn put_lock_object(&self, bucket: &Bucket) -> Result<i64, BucketError> {
        let time_ms = self.env.clock.wall_ms();
        let name = self.new_object_name(self.purpose, time_ms);
        self.object_names.lock().push(name.clone());
        bucket.put(&name, Bytes::new()).await.map(|()| time_ms)
    }

    fn new_object_name(&self, purpose: LockPurpose, time_ms: i64) -> String {
        format!(
            "{LOCK_PREFIX}/{time_ms}-{:016x}{}",
            self.env.random.next_u64(),
            purpose.suffix()
        )
    }

    /// Deletes this process's lock objects. If that fails, as with credentials that may not delete,
    /// the lock expires by itself.
    pub(crate) async fn release(&self) {
        let names = self.object_names.lock().clone();
        _ = self.bucket.delete(&names).await;
    }

    /// Releases the lock, and leaves a `Resume` marker so that `prune` does not delete the objects
    /// that no backup lists yet.
    pub(crate) async fn release_unfinished(&self) {
        let name = self.new_object_name(LockPurpose::Resume, self.env.clock.wall_ms());
        if self.bucket.put(&name, Bytes::new()).await.is_ok() {
            self.release().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use broker::config::BucketConfig;
    use env::sim::Sim;

    use super::*;

    #[tokio::test]
    async fn an_owner_stops_before_a_rival_may_begin() {
        let sim = Sim::new(1);
        let env = sim.env();
        let progress = Progress::default();
        let bucket = Bucket::open(&env, &BucketConfig::from_url("file:///backups"))
            .unwrap()
            .with_retry_timeout(Duration::ZERO);
        let take = |purpose| BucketLock::acquire(&env, &bucket, purpose, &progress);

        let backup = take(LockPurpose::Create).await.unwrap();
        take(LockPurpose::Create).await.unwrap().release().await;
        assert_eq!(backup.run_while_held(async {}).await, Some(()));

        sim.clock.advance(Duration::from_secs(200));
        assert_eq!(backup.run_while_held(async {}).await, None);
        assert!(take(LockPurpose::Prune).await.is_err());

        sim.clock.advance(Duration::from_secs(200));
        let prune = take(LockPurpose::Prune).await.unwrap();
        assert!(take(LockPurpose::Create).await.is_err());
        prune.release().await;
        assert!(take(LockPurpose::Create).await.is_ok());
    }

    #[tokio::test]
    async fn a_restore_keeps_prune_out_and_lets_backups_run() {
        let env = Sim::new(1).env();
        let progress = Progress::default();
        let bucket = Bucket::open(&env, &BucketConfig::from_url("file:///backups"))
            .unwrap()
            .with_retry_timeout(Duration::ZERO);
        let take = |purpose| BucketLock::acquire(&env, &bucket, purpose, &progress);

        let restore = take(LockPurpose::Restore).await.unwrap();
        assert!(take(LockPurpose::Prune).await.is_err());
        take(LockPurpose::Create).await.unwrap().release().await;
        restore.release().await;
        assert!(take(LockPurpose::Prune).await.is_ok());
    }
}
