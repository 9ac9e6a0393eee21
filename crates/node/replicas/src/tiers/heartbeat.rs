//! Keeps two clones of a cluster from changing each other's objects.
//!
//! A clone of whole disks has the same files, so only the bucket can tell it from the original. Each node that writes
//! reads its heartbeat there, and then replaces it. If another process with the same node id keeps changing the heartbeat,
//! the node makes its own cluster read-only.
//!
//! A new process waits until the heartbeat has stopped, and writes its own. It begins to upload one period later. So of two
//! processes that start together, only the last writer goes on.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bucket::{Bucket, BucketError};
use metadata::{Operation, Outcome};

use super::{HEARTBEAT_PERIOD_MAX, Setback, Tiers};

/// A heartbeat has stopped when it stays the same for so many periods.
const QUIET_PERIODS: u32 = 3;
/// The requests of a beat take time too.
const QUIET_MIN: Duration = Duration::from_secs(3);
/// One change can be a late write of this node's last process.
const CHANGES_MAX: u32 = 1;
const BYTES_MAX: u64 = 4_096;
/// The most heartbeats in one listing.
const NODES_MAX: usize = 10_000;

/// The content of a heartbeat.
#[derive(Clone, Copy, Debug)]
struct Beat {
    period: Duration,
    process: u64,
    /// The number of beats that the process knows to be stored.
    count: u64,
}

impl Beat {
    fn parse(content: &[u8]) -> Option<Beat> {
        let mut numbers = str::from_utf8(content).ok()?.split_whitespace().map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        Some(Beat { period: Duration::from_millis(next()?), process: next()?, count: next()? })
    }

    fn text(self) -> String {
        format!("{} {} {}\n", self.period.as_millis(), self.process, self.count)
    }
}

/// What a process has seen of its node's heartbeat.
#[derive(Debug, Default)]
struct Watch {
    /// The latest beat of another process.
    other: Option<Beat>,
    changes: u32,
    /// The monotonic time from which on that one counts as stopped. `None` before the first look.
    quiet_at: Option<Duration>,
    has_claimed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Wait,
    /// Beat, but do not change other objects yet.
    Claim,
    Write,
    /// Another process runs.
    Yield,
}

impl Watch {
    fn see(&mut self, found: Option<Beat>, own: Beat, now: Duration) -> Verdict {
        let news = found.filter(|it| {
            it.process != own.process
                && self.other.is_none_or(|last| it.process != last.process || it.count > last.count)
        });
        if news.is_some() || self.quiet_at.is_none() {
            self.changes += u32::from(self.quiet_at.is_some());
            let period =
                news.map_or(own.period, |it| it.period.clamp(own.period, HEARTBEAT_PERIOD_MAX));
            self.quiet_at = Some(now + QUIET_MIN.max(period * QUIET_PERIODS));
            (self.other, self.has_claimed) = (news, false);
        }
        if self.changes > CHANGES_MAX {
            return Verdict::Yield;
        }
        if self.quiet_at.is_some_and(|it| now < it) {
            return Verdict::Wait;
        }
        self.changes = 0;
        if std::mem::replace(&mut self.has_claimed, true) { Verdict::Write } else { Verdict::Claim }
    }
}

impl Tiers {
    /// Watches and beats until the task is aborted.
    #[env::boxed]
    pub(super) async fn run_heartbeat(&self, bucket: &Bucket) {
        let (mut watch, process) = (Watch::default(), self.node().env.random.next_u64());
        let period = self.node().config().remote.interval.min(HEARTBEAT_PERIOD_MAX);
        let mut own = Beat { period, process, count: 0 };
        loop {
            if let Err(Setback::Bucket(error)) = self.beat(bucket, &mut watch, &mut own).await {
                *self.is_only_writer.lock() = Err(error);
                // The time of an outage does not count as quiet.
                if !watch.has_claimed {
                    watch = Watch::default();
                }
            }
            env::clock::sleep(period).await;
        }
    }

    async fn beat(
        &self,
        bucket: &Bucket,
        watch: &mut Watch,
        own: &mut Beat,
    ) -> Result<(), Setback> {
        let node = self.node();
        node.catch_up().await;
        if node.config().remote.is_read_only {
            (*self.is_only_writer.lock(), *watch) = (Ok(false), Watch::default());
            return Ok(());
        }
        let Some(cluster) = self.cluster_folder(bucket, false).await? else {
            // A clone would claim another folder.
            *self.is_only_writer.lock() = Ok(true);
            (watch.quiet_at, watch.has_claimed) = (Some(Duration::ZERO), true);
            return Ok(());
        };
        let folder = format!("{cluster}/heartbeats");
        let name = format!("{folder}/{}", node.id);
        let found = read(bucket, &folder, &name).await?;
        let verdict = watch.see(found, *own, node.env.clock.monotonic());
        *self.is_only_writer.lock() = Ok(verdict == Verdict::Write);
        match verdict {
            // The cluster may have replaced a node that is cut off.
            Verdict::Claim | Verdict::Write if !node.is_cut_off() => {
                // Retention has to run on a full bucket too.
                own.count += u64::from(bucket.put(&name, own.text().into()).await.is_ok());
            }
            Verdict::Yield => {
                let outcome = node.submit(Operation::protect_bucket()).await;
                if matches!(outcome, Ok(Outcome::ConfigsAltered(_))) {
                    tracing::warn!(
                        "another process with this node's id writes to the bucket, so this cluster only reads it. One of the two clusters is a clone"
                    );
                    *watch = Watch::default();
                }
            }
            Verdict::Wait | Verdict::Claim | Verdict::Write => {}
        }
        Ok(())
    }
}

async fn read(bucket: &Bucket, folder: &str, name: &str) -> Result<Option<Beat>, BucketError> {
    match bucket.get(name, BYTES_MAX).await {
        // S3 can deny the read of a missing object to a login that may list only its prefix.
        Err(failed @ BucketError::Failed(_)) => {
            let exists = bucket.list(folder, NODES_MAX).await?.iter().any(|it| it == name);
            if exists { Err(failed) } else { Ok(None) }
        }
        other => Ok(other.ok().and_then(|it| Beat::parse(&it))),
    }
}
