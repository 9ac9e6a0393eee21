//! Serves the shards of the sessions that this node leads: passes on the time, the loss of nodes and the records of the
//! mapped partitions, and does their jobs. It sleeps on a node that leads none.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::NodeId;
use broker::queues::anchored;
use env::JoinSet;
use env::clock::{sleep, timeout};
use gateway::limits::{CALL_TIME_MAX, RETRY_PAUSE};
use gateway::{Eviction, Kind, Result, unavailable};
use records::delivery::QueueId;
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::shards::Job;
use super::wills::DueWill;
use super::{mapping, scan};
use crate::limits::{CHORES_MAX, PATROL_PERIOD};
use crate::machine::{Request, SessionTask, Work};
use crate::metrics::Dropped;

/// Runs the periodic patrol and the jobs of this node's shards, until the broker stops.
pub(crate) async fn run(remote: Arc<ShardClient>) {
    let sessions = &remote.sessions;
    let patrolling = async {
        loop {
            sessions.coordinator.until_leading().await;
            patrol(&remote).await;
        }
    };

    let working = async {
        let mut jobs = JoinSet::supervised(&remote.node().env.supervisor);
        while let Some(job) = sessions.next_job().await {
            while jobs.try_join_next().is_some() {}
            if jobs.len() >= CHORES_MAX {
                jobs.join_next().await;
            }
            jobs.spawn(Box::pin(work(remote.clone(), job)));
        }
    };

    tokio::select! {
        () = patrolling => {}
        () = working => {}
    }
}

/// Periodically starts a scan for each mapped partition, and passes the mappings, the time and the lost nodes to the shards. Returns
/// when the node leads no shard.
async fn patrol(remote: &Arc<ShardClient>) {
    let mut scans = JoinSet::supervised(&remote.node().env.supervisor);
    let mut scanned = HashMap::<_, AbortHandle>::new();
    let mut wanted = remote.scan_wanted.subscribe();
    while remote.sessions.leads() {
        // Read the mappings before their partitions, so that a mapping that arrives in between is still new in the next iteration.
        let config = remote.node().config();
        let rules = config.mqtt.rules().map(|it| (it.topic.clone(), it.prefix.clone())).collect();
        let mapped =
            mapping::all(remote.node(), |_| true).into_iter().map(|it| (it.id, it.rule.prefix));
        let mapped: BTreeMap<_, _> = mapped.collect();
        while scans.try_join_next().is_some() {}
        scanned.retain(|_, it| !it.is_finished());

        for &partition in mapped.keys() {
            scanned
                .entry(partition)
                .or_insert_with(|| scans.spawn(Box::pin(scan::run(remote.clone(), partition))));
        }

        let image = remote.node().image();
        let mut lost = BTreeMap::<_, Vec<_>>::new();
        let is_lost = |node, epoch| {
            image
                .broker(NodeId(node))
                .is_none_or(|it| it.epoch > epoch || (it.epoch == epoch && it.fenced))
        };
        remote.sessions.change(|shard, turn, changes| {
            for (partition, waiting) in shard.map(&mapped, &rules, turn.now_ms, changes) {
                mapping::report_loss(remote.node(), partition, waiting);
            }
            let retained = shard.census().retained;
            for holder in shard.tick(turn.now_ms, is_lost, changes) {
                lost.entry(holder.node).or_default().push(holder.token);
            }
            Dropped::Expired.add((retained - shard.census().retained) as u64);
        });
        lost.into_iter()
            .for_each(|(node, tokens)| remote.evict_later(NodeId(node), tokens, Eviction::Lost));

        // A subscription may wait for the scan of a new partition.
        if timeout(PATROL_PERIOD, wanted.changed()).await.is_some() {
            sleep(PATROL_PERIOD / 25).await;
        }
    }
}

/// Runs a job once its cause is committed, retries it after passing failures, and reports its end to the shard.
async fn work(remote: Arc<ShardClient>, job: Job) {
    let sessions = &remote.sessions;
    let is_refused = loop {
        if !sessions.is_due(&job).await {
            return;
        }

        // Stop when this node loses the shard, because the next leader repeats the job.
        let deposed = async {
            while sessions.has(&job) {
                sleep(PATROL_PERIOD / 5).await;
            }
        };
        let outcome = tokio::select! {
        outcome = attempt(&remote, &job) => outcome,
        () = deposed => return,
        };

        match outcome {
            Ok(()) => break false,
            Err(error) if matches!(error.kind, Kind::Unavailable | Kind::TimedOut | Kind::Busy) => {
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => {
                tracing::warn!(
                    error = error.message,
                    "the will or the last message of an MQTT client was not stored"
                );
                if error.is(Kind::Denied) { Dropped::Denied } else { Dropped::Refused }.count();
                break true;
            }
        }
    };
    while !sessions.finish(&job, is_refused) {
        sleep(RETRY_PAUSE).await;
    }
}

/// Tries once to do the work of a shard.
async fn attempt(remote: &ShardClient, job: &Job) -> Result<()> {
    match job.work() {
        Work::SessionTask(_, SessionTask::Append(parcel)) => {
            let storing = remote.store(
                parcel.partition,
                parcel.batch.clone(),
                remote.router.within(CALL_TIME_MAX),
            );
            remote.unless_deleted(parcel, storing.await.map(drop))
        }
        Work::SessionTask(client, SessionTask::Publish(will, peer)) => {
            remote.publish_will(job, DueWill { client, will, peer, orphan_since_ms: None }).await
        }
        Work::SessionTask(client, SessionTask::PublishOrphaned(will, peer, since_ms)) => {
            remote
                .publish_will(job, DueWill { client, will, peer, orphan_since_ms: Some(*since_ms) })
                .await
        }
        Work::SessionTask(_, SessionTask::Leave(membership)) => {
            remote.ask(&membership.share, Request::Leave(membership.clone())).await.map(drop)
        }
        // The queues count for a deleted topic themselves.
        Work::CountUnmapped(_, id, _) if id.in_image(&remote.node().image()).is_none() => Ok(()),
        Work::CountUnmapped(generation, id, offsets) => {
            let name = anchored::name(*generation, offsets.start);
            let queues = &remote.drivers.queues;
            let queue = QueueId { topic: id.topic, partition: id.number };
            let waiting = queues.unfinished(&name, queue, offsets.clone()).await;
            mapping::report_loss(
                remote.node(),
                *id,
                waiting.ok_or_else(|| unavailable("the queue has no coordinator"))?,
            );
            Ok(())
        }
        Work::Retire(generation, starts) => {
            for (id, start) in starts {
                let queue = QueueId { topic: id.topic, partition: id.number };
                remote
                    .drivers
                    .queues
                    .delete_anchored(&anchored::name(*generation, *start), queue)
                    .await?;
            }
            Ok(())
        }
    }
}
