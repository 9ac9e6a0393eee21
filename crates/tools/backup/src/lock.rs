//! Mutual exclusion between `prune` and backups or restores, without conditional writes. Each stores its own lock, and then looks for a conflicting
//! one.
//!
//! A lock is an empty object whose name has a time. Its owner keeps storing newer ones, and stops its work well before others would
//! consider the last one expired. That margin covers clock skew and requests that land late.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bucket::{Bucket, BucketError, SHORT_PATIENCE};
use bytes::Bytes;
use env::{Backoff, Env};
use parking_lot::Mutex;

use crate::error::BackupError;
use crate::index::Backup;
use crate::progress::Progress;

const FOLDER: &str = "locks";
const RENEW_EVERY: Duration = Duration::from_secs(20);
/// The owner relies on its lock up to this age.
const RELIABLE_MS: i64 = 120_000;
/// Other processes ignore a lock from this age on.
const DEAD_MS: i64 = 300_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Create,
    Prune,
    Restore,
    /// A backup has failed, and the next one can use its objects.
    Resume,
}

impl Purpose {
    fn ending(self) -> &'static str {
        match self {
            Purpose::Create => ".create",
            Purpose::Prune => ".prune",
            Purpose::Restore => ".restore",
            Purpose::Resume => ".resume",
        }
    }
}

/// Runs a restore, and keeps `prune` out meanwhile. With credentials that may only read, it runs without a lock.
pub async fn while_restoring<T>(
    env: &Env,
    bucket: &Bucket,
    progress: &Progress,
    restore: impl Future<Output = T>,
) -> Result<T, BackupError> {
    // A lock would create a mistyped directory.
    if Backup::ids(bucket).await?.is_empty() {
        return Ok(restore.await);
    }
    let impatient = bucket.with_patience(Duration::ZERO);
    let lock = match Lock::take(env, &impatient, Purpose::Restore, progress).await {
        Ok(lock) => lock,
        Err(BackupError::Conflict(_)) => {
            Lock::take(env, bucket, Purpose::Restore, progress).await?
        }
        Err(_) => return Ok(restore.await),
    };

    // A restore notices a missing object, so it goes on after its lock has expired.
    let outcome = tokio::select! {
        biased;
        outcome = restore => outcome,
        never = lock.renew() => never,
    };
    lock.release().await;
    Ok(outcome)
}

/// A lock in the bucket.
pub(crate) struct LockObject {
    pub(crate) name: String,
    pub(crate) purpose: Purpose,
    pub(crate) time_ms: i64,
}

impl LockObject {
    pub(crate) async fn all(bucket: &Bucket) -> Result<Vec<LockObject>, BucketError> {
        Ok(bucket
            .list(FOLDER, usize::MAX)
            .await?
            .into_iter()
            .filter_map(LockObject::parse)
            .collect())
    }

    fn parse(name: String) -> Option<LockObject> {
        let purpose = [Purpose::Create, Purpose::Prune, Purpose::Restore, Purpose::Resume]
            .into_iter()
            .find(|it| name.ends_with(it.ending()))?;
        let time_ms = name.rsplit('/').next()?.split('-').next()?.parse().ok()?;
        Some(LockObject { name, purpose, time_ms })
    }

    pub(crate) fn is_alive(&self, now_ms: i64) -> bool {
        self.purpose != Purpose::Resume && now_ms.saturating_sub(self.time_ms) < DEAD_MS
    }
}

/// The lock of this process.
pub(crate) struct Lock<'a> {
    env: &'a Env,
    /// Renewals and releases are not worth a long wait.
    bucket: Bucket,
    purpose: Purpose,
    names: Mutex<Vec<String>>,
    renewed_ms: AtomicI64,
}

impl<'a> Lock<'a> {
    /// Acquires the lock, and waits for conflicting ones as long as the bucket retries its requests. Backups do not wait for each
    /// other, and have priority over a waiting `prune`.
    pub(crate) async fn take(
        env: &'a Env,
        bucket: &Bucket,
        purpose: Purpose,
        progress: &Progress,
    ) -> Result<Lock<'a>, BackupError> {
        let lock = Lock {
            env,
            bucket: bucket.with_patience(SHORT_PATIENCE),
            purpose,
            names: Mutex::default(),
            renewed_ms: AtomicI64::new(0),
        };
        let mut backoff =
            Backoff::new(env, Duration::from_millis(500), RENEW_EVERY, bucket.patience());
        loop {
            let time_ms = lock.store(bucket).await?;
            lock.renewed_ms.store(time_ms, Ordering::Relaxed);
            let is_rival = |it: &LockObject| {
                let excludes = purpose == Purpose::Prune || it.purpose == Purpose::Prune;
                excludes && it.is_alive(time_ms) && !lock.names.lock().contains(&it.name)
            };
            let Some(rival) = LockObject::all(bucket).await?.into_iter().find(is_rival) else {
                return Ok(lock);
            };

            let cause = format!(
                "another command holds {}; if it was killed, that lock ends after {} minutes",
                rival.name,
                DEAD_MS / 60_000
            );
            progress.note_wait(cause.clone());
            if purpose == Purpose::Prune {
                lock.release().await;
            }
            if !backoff.wait().await {
                lock.release().await;
                return Err(BackupError::Conflict(cause));
            }
        }
    }

    /// Runs `work`, and renews the lock meanwhile. Cancels the work and returns `None` if renewals have failed for too long.
    pub(crate) async fn hold<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut renewing = pin!(self.renew());
        poll_fn(|context| {
            // The age is checked before each poll, because the process may have been suspended.
            if self.env.clock.wall_ms() - self.renewed_ms.load(Ordering::Relaxed) > RELIABLE_MS {
                return Poll::Ready(None);
            }
            _ = renewing.as_mut().poll(context);
            work.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// Stores a new lock object at intervals, and deletes this process's expired ones.
    async fn renew(&self) -> ! {
        loop {
            env::clock::sleep(RENEW_EVERY).await;
            if let Ok(time_ms) = self.store(&self.bucket).await {
                self.renewed_ms.store(time_ms, Ordering::Relaxed);
                // A concurrent listing could miss both the new object and a deleted one, so only expired objects are deleted.
                let is_dead = |name: &mut String| {
                    LockObject::parse(name.clone()).is_none_or(|it| !it.is_alive(time_ms))
                };
                let dead = Vec::from_iter(self.names.lock().extract_if(.., is_dead));
                _ = self.bucket.delete(&dead).await;
            }
        }
    }

    /// Stores a new lock object, and returns the time in its name.
    async fn store(&self, bucket: &Bucket) -> Result<i64, BucketError> {
        let time_ms = self.env.clock.wall_ms();
        let name = self.name(self.purpose, time_ms);
        self.names.lock().push(name.clone());
        bucket.put(&name, Bytes::new()).await.map(|()| time_ms)
    }

    fn name(&self, purpose: Purpose, time_ms: i64) -> String {
        format!("{FOLDER}/{time_ms}-{:016x}{}", self.env.random.next_u64(), purpose.ending())
    }

    /// Deletes this process's lock objects. If that fails, as with credentials that may not delete, the lock expires by itself.
    pub(crate) async fn release(&self) {
        let names = self.names.lock().clone();
        _ = self.bucket.delete(&names).await;
    }

    /// Releases the lock, and leaves a `Resume` marker so that `prune` does not delete the objects that no backup lists yet.
    pub(crate) async fn release_unfinished(&self) {
        let name = self.name(Purpose::Resume, self.env.clock.wall_ms());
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
        let bucket = Bucket::open(&env, &BucketConfig::at("file:///backups"))
            .unwrap()
            .with_patience(Duration::ZERO);
        let take = |purpose| Lock::take(&env, &bucket, purpose, &progress);

        let backup = take(Purpose::Create).await.unwrap();
        take(Purpose::Create).await.unwrap().release().await;
        assert_eq!(backup.hold(async {}).await, Some(()));

        sim.clock.advance(Duration::from_secs(200));
        assert_eq!(backup.hold(async {}).await, None);
        assert!(take(Purpose::Prune).await.is_err());

        sim.clock.advance(Duration::from_secs(200));
        let prune = take(Purpose::Prune).await.unwrap();
        assert!(take(Purpose::Create).await.is_err());
        prune.release().await;
        assert!(take(Purpose::Create).await.is_ok());
    }

    #[tokio::test]
    async fn a_restore_keeps_prune_out_and_lets_backups_run() {
        let env = Sim::new(1).env();
        let progress = Progress::default();
        let bucket = Bucket::open(&env, &BucketConfig::at("file:///backups"))
            .unwrap()
            .with_patience(Duration::ZERO);
        let take = |purpose| Lock::take(&env, &bucket, purpose, &progress);

        let restore = take(Purpose::Restore).await.unwrap();
        assert!(take(Purpose::Prune).await.is_err());
        take(Purpose::Create).await.unwrap().release().await;
        restore.release().await;
        assert!(take(Purpose::Prune).await.is_ok());
    }
}
