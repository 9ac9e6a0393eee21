//! Stores a stream's checkpoints one after the other, and then frees what they have removed.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::OffsetSet;
use broker::coordinator::partition_for;
use broker::internal::JETSTREAM_TOPIC;
use broker::offsets::delete_records;
use env::clock::{sleep, timeout};
use gateway::limits::{NODE_TIMEOUT, RETRY_BACKOFF};
use gateway::{Result, unavailable};
use streams::limits::CHECKPOINT_BYTES_MAX;
use streams::{Change, Sequence, Urgency};
use tokio::sync::watch;

use super::checkpoint_store::{AccessCheckpoints, Entries, Fence};
use super::hosted::{HostedStream, not_hosted};
use super::offsets::offset_of;
use crate::driver::router::SubjectRouter;
use crate::limits::{PROGRESS_DELAY, RECLAIM_PERIOD, REMOVAL_DELAY};

/// The id of the topic in a key, and the framing of a record.
const RECORD_OVERHEAD_BYTES: usize = 32;

/// What the stored checkpoints still need of the log.
#[derive(Clone, Default)]
struct Needs {
    first: Sequence,
    /// The last list of the needed messages below a sequence.
    runs: Option<Arc<(Vec<Range<Sequence>>, Sequence)>>,
}

impl SubjectRouter {
    pub(super) async fn serve_checkpoint_access(
        self: Arc<Self>,
        request: AccessCheckpoints,
    ) -> Result<Option<Entries>> {
        let store = &self.jetstream.checkpoint_store;
        let shard = store.shard(request.shard);
        let shard =
            shard.ok_or_else(|| unavailable("another node has the stream's checkpoints"))?;
        store.submit(&shard, request, None).await
    }

    pub(super) fn forget_deleted_checkpoints(&self) {
        let store = &self.jetstream.checkpoint_store;
        for shard in store.shards() {
            store.update_machine(&shard, |machine, now, _| machine.request_sweep(now));
        }
    }

    /// Reads a stream's keys, and fences all earlier loads.
    pub(super) async fn load_checkpoints(
        &self,
        hosted: &HostedStream,
        load_id: u64,
    ) -> Result<Entries> {
        let client = self.internal_client();
        client
            .ensure_topic(
                JETSTREAM_TOPIC,
                client.replicas.auto_create(JETSTREAM_TOPIC),
            )
            .await?;
        let mut request = self.checkpoint_request(hosted, load_id, 0, Vec::new())?;
        let mut entries = Vec::new();
        loop {
            let part = self.access_checkpoints(&request).await?;
            let part = part.ok_or_else(not_hosted)?;
            let Some((last_key, _)) = part.last() else {
                return Ok(entries);
            };
            request.after.clone_from(last_key);
            entries.extend(part);
        }
    }

    fn checkpoint_request(
        &self,
        hosted: &HostedStream,
        load_id: u64,
        revision: u64,
        changes: Vec<Change>,
    ) -> Result<AccessCheckpoints> {
        let shard_count = self
            .internal_client
            .topic(JETSTREAM_TOPIC)?
            .partitions
            .len();
        let shard = partition_for(&hosted.topic().to_string(), shard_count as u32);
        Ok(AccessCheckpoints {
            topic: hosted.topic(),
            shard: shard.cast_signed(),
            fence: Fence {
                leader_epoch: hosted.epoch.0,
                load_id,
                revision,
            },
            changes,
            after: Vec::new(),
        })
    }

    async fn access_checkpoints(&self, request: &AccessCheckpoints) -> Result<Option<Entries>> {
        let link = &self.internal_client.router;
        let shard = (JETSTREAM_TOPIC.into(), request.shard);
        link.call_leader(&shard, request, link.deadlines_after(NODE_TIMEOUT))
            .await
    }

    /// Runs until the stream has ended or is fenced.
    pub(super) async fn run_checkpoints(&self, hosted: &HostedStream, load_id: u64) -> Result<()> {
        let (needs, needs_updates) = watch::channel(Needs::default());
        let storing = async {
            loop {
                wait_until_checkpoint_is_due(hosted).await?;
                Box::pin(self.store_checkpoint(hosted, load_id, &needs)).await?;
            }
        };
        tokio::select! {
            biased;
            ended = storing => ended,
            () = self.reclaim_space(hosted, needs_updates) => Ok(()),
        }
    }

    async fn store_checkpoint(
        &self,
        hosted: &HostedStream,
        load_id: u64,
        needs: &watch::Sender<Needs>,
    ) -> Result<()> {
        let checkpoint =
            hosted.update(|state, now| state.stream.checkpoint(hosted.epoch.0, now))?;
        let sizes = checkpoint.changes.iter().map(Change::size);
        let bytes: usize = sizes.map(|size| size + RECORD_OVERHEAD_BYTES).sum();
        if bytes > CHECKPOINT_BYTES_MAX {
            tracing::warn!(stream = %hosted.name(), bytes, "a checkpoint is too large, so the stream returns to the last one; purge it in parts");
            return Err(not_hosted());
        }

        let revision = checkpoint.revision;
        let request = self.checkpoint_request(hosted, load_id, revision, checkpoint.changes)?;
        loop {
            match self.access_checkpoints(&request).await {
                Ok(Some(_)) => break,
                Ok(None) => return Err(not_hosted()),
                Err(error) => {
                    tracing::debug!(stream = %hosted.name(), %error, "a checkpoint is not stored yet");
                }
            }
            sleep(RETRY_BACKOFF).await;
        }

        hosted.update(|state, _| {
            state.stream.on_stored(revision);
            // No repetition of a message may follow the confirmation of its acknowledgement.
            for subject in checkpoint.confirmations {
                state.stream.reply_in_order(subject, String::new());
            }
        })?;
        hosted
            .progress
            .send_modify(|progress| progress.stored_revision = revision);

        needs.send_if_modified(|needs| {
            let is_changed = needs.first != checkpoint.first_needed || checkpoint.needed.is_some();
            needs.first = checkpoint.first_needed;
            needs.runs = checkpoint.needed.map(Arc::new).or(needs.runs.take());
            is_changed
        });
        Ok(())
    }

    /// Moves the log start, and frees the middle of the log. Each costs a sync, so this pauses
    /// between two runs.
    async fn reclaim_space(&self, hosted: &HostedStream, mut updates: watch::Receiver<Needs>) {
        let replicas = &self.internal_client.replicas;
        let mut freed = Weak::new();
        while updates.changed().await.is_ok() {
            let Needs { first, runs } = updates.borrow_and_update().clone();
            let runs = runs.filter(|runs| Arc::as_ptr(runs) != freed.as_ptr());
            if offset_of(first) <= hosted.partition.log_start() && runs.is_none() {
                continue;
            }

            // A backup or an operator may hold all deletions back.
            let may_delete = replicas.node.may_apply_retention(&hosted.partition)
                && !replicas.are_deletions_blocked();
            if !may_delete || Box::pin(self.trim_log(hosted, first)).await.is_err() {
                updates.mark_changed();
            } else if let Some(list) = runs {
                let (runs, end) = &*list;
                let needed = OffsetSet::from_iter(
                    runs.iter()
                        .map(|run| offset_of(run.start)..offset_of(run.end)),
                );
                let freeing = replicas.free_records_on_replicas(
                    &hosted.partition,
                    hosted.epoch,
                    &needed,
                    offset_of(*end),
                );
                if Box::pin(freeing).await {
                    freed = Arc::downgrade(&list);
                } else {
                    updates.mark_changed();
                }
            }
            sleep(RECLAIM_PERIOD).await;
        }
    }

    async fn trim_log(&self, hosted: &HostedStream, first: Sequence) -> Result<()> {
        let node = hosted.node.clone();
        let partition = hosted.partition.clone();
        let trim = move || delete_records(&node, &partition, Some(offset_of(first)), |_| Ok(()));
        let trimmed = self
            .internal_client
            .replicas
            .cold_reads
            .run(trim)
            .await
            .map_err(unavailable)?;
        trimmed
            .map(drop)
            .map_err(|_| unavailable("the log start has not moved"))
    }
}

/// Changes that nobody waits for gather for a while.
async fn wait_until_checkpoint_is_due(hosted: &HostedStream) -> Result<()> {
    let clock = &hosted.node.env.clock;
    let mut due_at = Duration::MAX;
    loop {
        let delay = match hosted.update(|state, _| state.stream.urgency())? {
            Urgency::Awaited => return Ok(()),
            Urgency::Progress => PROGRESS_DELAY,
            Urgency::Space => REMOVAL_DELAY,
            Urgency::None => {
                hosted.has_changes.notified().await;
                continue;
            }
        };

        let now = clock.monotonic();
        due_at = due_at.min(now + delay);
        if timeout(due_at.saturating_sub(now), hosted.has_changes.notified())
            .await
            .is_none()
        {
            return Ok(());
        }
    }
}
