//! Drives the session shards that this node leads: passes them the time, the loss of nodes and the
//! records of the mapped partitions, and runs their jobs. It sleeps on a node that leads none.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::NodeId;
use broker::queues::anchored;
use env::JoinSet;
use env::clock::{sleep, timeout};
use gateway::limits::{CALL_TIME_MAX, RETRY_BACKOFF};
use gateway::{Eviction, Kind, Result, unavailable};
use records::delivery::QueueId;
use tokio::task::AbortHandle;

use super::client::ShardClient;
use super::shards::Job;
use super::wills::DueWill;
use super::{mapping, scan};
use crate::limits::{CONCURRENT_JOBS_MAX, MAINTENANCE_PERIOD, STEP_PAUSE};
use crate::machine::{Request, SessionTask, Work};
use crate::metrics::Dropped;

/// Drives the session shards that this node leads, until the broker stops. It runs their periodic
/// maintenance, and concurrently their jobs: work outside the shard, such as publishing a will.
pub(crate) async fn run(shard_client: Arc<ShardClient>) {
    let sessions = &shard_client.local_shards;
    let maintaining = async {
        loop {
            sessions.coordinator.wait_until_leader().await;
            maintain_shards(&shard_client).await;
        }
    };

    let working = async {
        let mut jobs = JoinSet::supervised(&shard_client.node().env.supervisor);
        while let Some(job) = sessions.next_job().await {
            while jobs.try_join_next().is_some() {}
            if jobs.len() >= CONCURRENT_JOBS_MAX {
                jobs.join_next().await;
            }
            jobs.spawn(Box::pin(run_job(shard_client.clone(), job)));
        }
    };

    tokio::select! {
        () = maintaining => {}
        () = working => {}
    }
}

/// Periodically starts a scan for each mapped partition, and passes the mappings, the time and the
/// lost nodes to the shards. Returns when the node leads no shard.
async fn maintain_shards(shard_client: &Arc<ShardClient>) {
    let mut scans = JoinSet::supervised(&shard_client.node().env.supervisor);
    let mut running_scans = HashMap::<_, AbortHandle>::new();
    let mut scan_requests = shard_client.scan_requested.subscribe();
    while shard_client.local_shards.leads_any() {
        // Read the mappings before their partitions, so that a mapping that arrives in between is
        // still new in the next iteration.
        let config = shard_client.node().config();
        let prefixes = config
            .mqtt
            .mapping_rules()
            .map(|mapping| (mapping.topic.clone(), mapping.prefix.clone()))
            .collect();
        let mapped = mapping::mapped_partitions(shard_client.node(), |_| true)
            .into_iter()
            .map(|partition| (partition.id, partition.mapping.prefix));
        let mapped: BTreeMap<_, _> = mapped.collect();
        while scans.try_join_next().is_some() {}
        running_scans.retain(|_, task| !task.is_finished());

        for &partition in mapped.keys() {
            running_scans.entry(partition).or_insert_with(|| {
                scans.spawn(Box::pin(scan::run(shard_client.clone(), partition)))
            });
        }

        let image = shard_client.node().image();
        let mut lost_connections = BTreeMap::<_, Vec<_>>::new();
        let mut has_pending_steps = false;
        let is_lost = |node, epoch| {
            image.broker(NodeId(node)).is_none_or(|broker| {
                broker.epoch > epoch || (broker.epoch == epoch && broker.fenced)
            })
        };
        shard_client
            .local_shards
            .update_all(|shard, context, changes| {
                for (partition, waiting) in
                    shard.update_mappings(&mapped, &prefixes, context.now_ms, changes)
                {
                    mapping::report_dropped(shard_client.node(), partition, waiting);
                }
                let retained = shard.stats().retained;
                for holder in shard.tick(context.now_ms, is_lost, changes) {
                    lost_connections
                        .entry(holder.node)
                        .or_default()
                        .push(holder.token);
                }
                Dropped::Expired.add((retained - shard.stats().retained) as u64);
                has_pending_steps |= shard.has_pending_steps();
            });
        lost_connections.into_iter().for_each(|(node, tokens)| {
            shard_client.evict_later(NodeId(node), tokens, Eviction::Lost);
        });

        if has_pending_steps {
            sleep(STEP_PAUSE).await;
            continue;
        }

        // A subscription may wait for the scan of a new partition.
        if timeout(MAINTENANCE_PERIOD, scan_requests.changed())
            .await
            .is_some()
        {
            sleep(MAINTENANCE_PERIOD / 25).await;
        }
    }
}

/// Runs work that a session shard has requested, such as publishing a will, once the record that
/// caused it is committed. It retries after transient errors, and then reports the outcome to the
/// shard.
async fn run_job(shard_client: Arc<ShardClient>, job: Job) {
    let sessions = &shard_client.local_shards;
    let has_failed = loop {
        if !sessions.wait_until_committed(&job).await {
            return;
        }

        // Stop when this node loses or reloads the shard, because the next load repeats the job.
        let leadership_lost = async {
            while sessions.leads_shard_of(&job) {
                sleep(MAINTENANCE_PERIOD / 5).await;
            }
        };
        let outcome = tokio::select! {
        outcome = try_job(&shard_client, &job) => outcome,
        () = leadership_lost => return,
        };

        match outcome {
            Ok(()) => break false,
            Err(error) if matches!(error.kind, Kind::Unavailable | Kind::TimedOut | Kind::Busy) => {
                sleep(RETRY_BACKOFF).await;
            }
            Err(error) => {
                tracing::warn!(
                    error = error.message,
                    "the will or the last message of an MQTT client was not stored"
                );
                if error.is(Kind::Denied) {
                    Dropped::Denied
                } else {
                    Dropped::Refused
                }
                .count();
                break true;
            }
        }
    };
    while !sessions.finish(&job, has_failed) {
        sleep(RETRY_BACKOFF).await;
    }
}

/// Makes one attempt at a shard's job: appends a session's QoS 2 batch, publishes a will, or cleans
/// up after a shared subscription.
async fn try_job(shard_client: &ShardClient, job: &Job) -> Result<()> {
    match job.work() {
        Work::SessionTask(_, SessionTask::Append(packed)) => {
            let storing = shard_client.append_with_producer_id(
                packed.partition,
                packed.batch.clone(),
                shard_client.router.deadlines_after(CALL_TIME_MAX),
            );
            shard_client.ignore_if_queue_deleted(packed, storing.await.map(drop))
        }
        Work::SessionTask(client, SessionTask::Publish(will, peer)) => {
            shard_client
                .publish_will(
                    job,
                    DueWill {
                        client_id: client,
                        will,
                        peer,
                        orphaned_connection_start_ms: None,
                    },
                )
                .await
        }
        Work::SessionTask(client, SessionTask::PublishOrphaned(will, peer, since_ms)) => {
            shard_client
                .publish_will(
                    job,
                    DueWill {
                        client_id: client,
                        will,
                        peer,
                        orphaned_connection_start_ms: Some(*since_ms),
                    },
                )
                .await
        }
        Work::SessionTask(_, SessionTask::Leave(membership)) => shard_client
            .call(&membership.share, Request::Leave(membership.clone()))
            .await
            .map(drop),
        // The queues count for a deleted topic themselves.
        Work::CountUnmapped(_, id, _) if id.in_image(&shard_client.node().image()).is_none() => {
            Ok(())
        }
        Work::CountUnmapped(generation, id, offsets) => {
            let name = anchored::queue_name(*generation, offsets.start);
            let queues = &shard_client.drivers.queues;
            let queue = QueueId {
                topic: id.topic,
                partition: id.number,
            };
            let unfinished_count = queues.count_unfinished(&name, queue, offsets.clone()).await;
            mapping::report_dropped(
                shard_client.node(),
                *id,
                unfinished_count.ok_or_else(|| unavailable("the queue has no coordinator"))?,
            );
            Ok(())
        }
        Work::DeleteShareQueues(generation, starts) => {
            for (id, start) in starts {
                let queue = QueueId {
                    topic: id.topic,
                    partition: id.number,
                };
                shard_client
                    .drivers
                    .queues
                    .delete_anchored(&anchored::queue_name(*generation, *start), queue)
                    .await?;
            }
            Ok(())
        }
    }
}
