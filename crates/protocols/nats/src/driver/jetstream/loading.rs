//! Builds a stream at its new leader, from its checkpoints and the end of its log.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use broker::append::wait_for_acks;
use broker::streams::StreamDeclaration;
use env::clock::sleep;
use gateway::limits::RETRY_BACKOFF;
use gateway::{Kind, Result, unavailable};
use records::{LeaderEpoch, Offset};
use streams::{Replay, Stream, StreamConfig};

use super::hosted::{HostedStream, not_hosted};
use super::offsets::{offset_of, sequence_of};
use crate::driver::router::SubjectRouter;
use crate::record::StreamRecord;

/// What one step of a replay reads.
const READ_BYTES: usize = 256 << 10;

pub(super) struct LoadedStream {
    pub stream: Stream,
    pub declaration: Arc<StreamDeclaration>,
    /// Only this load may store checkpoints.
    pub load_id: u64,
}

impl SubjectRouter {
    /// Tries until it succeeds.
    pub(super) async fn load_stream(&self, hosted: &HostedStream) -> LoadedStream {
        let load_id = self.node().env.random.next_u64();
        let mut has_warned = false;
        loop {
            match self.try_load(hosted, load_id).await {
                Ok(loaded) => return loaded,
                Err(error) if error.is(Kind::Failed) && !has_warned => {
                    has_warned = true;
                    tracing::warn!(stream = %hosted.name(), %error, "cannot load the stream; trying again");
                }
                Err(error) => {
                    tracing::debug!(stream = %hosted.name(), %error, "the stream is not loaded yet");
                }
            }
            sleep(RETRY_BACKOFF / 5).await;
        }
    }

    async fn try_load(&self, hosted: &HostedStream, load_id: u64) -> Result<LoadedStream> {
        let replicas = &self.internal_client.replicas;
        let partition = &hosted.partition;
        let declaration = hosted.declaration().ok_or_else(not_hosted)?;
        let config = StreamConfig::from_json(&declaration.config)
            .map_err(|error| Kind::Failed.error(error))?;
        let entries = self.load_checkpoints(hosted, load_id).await?;
        let mut replay = Replay::new(config, entries, hosted.now())
            .map_err(|error| Kind::Failed.error(error))?;

        // Nothing is appended until the stream is loaded.
        let opened = partition.clone();
        let end = replicas
            .cold_reads
            .run(move || opened.log().map(|log| log.log_end()));
        let end = end.await.map_err(unavailable)?.map_err(unavailable)?;
        wait_for_acks(partition, end, hosted.epoch)
            .await
            .map_err(unavailable)?;
        if let Some(epoch) = replay.leader_epoch() {
            let epoch_end = replicas
                .end_offset_for_epoch(partition, LeaderEpoch(epoch))
                .await;
            replay.truncate(sequence_of(epoch_end.map_err(unavailable)?.min(end)) - 1);
        }

        let first_unsummarized = loop {
            match replay.add_next_summary() {
                ControlFlow::Continue(()) => tokio::task::yield_now().await,
                ControlFlow::Break(sequence) => break offset_of(sequence),
            }
        };
        let start = partition.log_start();
        self.replay_log(hosted, start.max(first_unsummarized)..end, &mut replay)
            .await?;
        while replay.expire_some(hosted.now()) {
            tokio::task::yield_now().await;
        }

        Ok(LoadedStream {
            stream: replay.finish(sequence_of(start)),
            declaration,
            load_id,
        })
    }

    async fn replay_log(
        &self,
        hosted: &HostedStream,
        mut offsets: Range<Offset>,
        replay: &mut Replay,
    ) -> Result<()> {
        let replicas = &self.internal_client.replicas;
        while !offsets.is_empty() {
            let window = match replicas
                .read_stored_entries(&hosted.partition, offsets.clone(), READ_BYTES)
                .await
            {
                Err(error) if error.is_waiting_for_bucket() => {
                    error.wait_before_retry().await;
                    continue;
                }
                window => window?,
            };
            Kind::Unavailable.ensure(!window.offsets.is_empty(), "the log ends early")?;

            for entry in &window.entries {
                let message = StreamRecord::new(hosted.name(), &entry.record());
                replay.add(
                    sequence_of(entry.offset),
                    entry.timestamp.0,
                    &message.publication(),
                );
            }
            offsets.start = window.offsets.end;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
