//! Serves the consumers of RocketMQ's lite topics at a leader. Each lite topic is a key that is
//! read like a group of its own.
//!
//! Requests look in all partitions, because adding partitions moves a lite topic and leaves its old
//! messages behind.

use std::sync::Arc;
use std::time::Duration;

use broker::queues::{LEASE_RESPONSE_BYTES, Lease, PartitionOrder, RecordSelector};
use broker::read::wait_for_records;
use env::clock::timeout;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use records::Offset;

use super::RequestHandler;
use crate::error::Result;
use crate::request::{KeySeekTarget, LeaseSource, Position};
use crate::stored::{Response, TopicAndPartition};

/// A lease request returns what it has after this time. Otherwise its caller would time out and
/// lose the messages.
const LEASE_TIME_MAX: Duration = Duration::from_millis(200);

/// A wait looks at all lite topics of its client after each append, so it pauses in between.
const RESCAN_BACKOFF: Duration = Duration::from_millis(5);

impl RequestHandler {
    /// Lists the queues that may have unconsumed messages for a consumer of RocketMQ lite topics.
    ///
    /// A lite topic is one record key within a topic. The consumer's group has a separate queue for
    /// each key and partition, which is named like a group.
    pub(super) async fn queues_with_backlog(
        &self,
        source: &LeaseSource,
    ) -> Result<Vec<LeaseSource>> {
        let keys = source.lite_topics.clone().unwrap_or_default();
        let mut queues = Vec::new();
        for &partition_index in &source.partitions {
            let partition = self.leader_partition(&(source.topic.clone(), partition_index))?;
            for group in self
                .drivers
                .queues
                .keyed_queues_with_backlog(&source.group, &partition, &*keys)
                .await?
            {
                let topic = source.topic.clone();
                queues.push(LeaseSource {
                    group,
                    topic,
                    partitions: vec![partition_index],
                    lite_topics: None,
                });
            }
        }
        Ok(queues)
    }

    /// Leases up to `max_count` messages from the per-key queues of a consumer's RocketMQ lite
    /// topics, within limits on bytes and time.
    ///
    /// The error of one queue is returned only if no message was leased.
    pub(super) async fn lease_from_lite_topics(
        &self,
        source: &LeaseSource,
        lease: &Lease,
        max_count: usize,
        selector: &dyn RecordSelector,
    ) -> Result<Response> {
        // After a timeout, there are no queues, and the response is empty.
        let sources = timeout(LEASE_TIME_MAX, self.queues_with_backlog(source))
            .await
            .transpose()?;
        let deadline = self.now() + LEASE_TIME_MAX;
        let mut leased = Vec::new();
        let mut leased_bytes = 0;
        let mut last_error = None;
        for source in sources.unwrap_or_default() {
            if leased.len() >= max_count
                || leased_bytes >= LEASE_RESPONSE_BYTES
                || self.now() >= deadline
            {
                break;
            }

            let partitions = &source.partitions;
            let remaining_count = max_count - leased.len();
            let acquire = async {
                Result::Ok(
                    self.subscription(&source)?
                        .lease(
                            partitions,
                            PartitionOrder::SkipUnready,
                            lease,
                            remaining_count,
                            selector,
                        )
                        .await?,
                )
            };

            match acquire.await {
                Ok(messages) => {
                    for message in messages.into_iter().flatten() {
                        leased_bytes += message.entry.bytes.len();
                        leased.push(message);
                    }
                }
                Err(error) => last_error = Some(error),
            }
        }

        match last_error {
            Some(error) if leased.is_empty() => Err(error),
            _ => Ok(Response::from(leased)),
        }
    }

    /// Waits until one of a consumer's RocketMQ lite topics may have messages. Lists their queues
    /// again after each append or seek.
    pub(super) async fn wait_for_lite_topics(&self, source: LeaseSource) -> Result<Response> {
        loop {
            let key_seek = self.key_seeks.notified();
            let mut high_watermarks = Vec::new();
            for &partition_index in &source.partitions {
                let partition = self.leader_partition(&(source.topic.clone(), partition_index))?;
                high_watermarks.push((partition.clone(), partition.high_watermark()));
            }

            let mut waits: FuturesUnordered<_> = self
                .queues_with_backlog(&source)
                .await?
                .into_iter()
                .map(|queue| self.wait_for_messages(queue))
                .collect();
            let appended = async {
                // The sleep limits how often the queues are listed under steady appends.
                tokio::join!(
                    wait_for_records(&high_watermarks),
                    env::clock::sleep(RESCAN_BACKOFF)
                )
            };
            tokio::select! {
                Some(outcome) = waits.next() => return outcome,
                _ = appended => {}
                () = key_seek => {}
            }
        }
    }

    /// Moves a group's position for one record key (a RocketMQ lite topic) to `start`: a position
    /// in the log, an offset, or a number of messages before the end. The response has the new
    /// offset.
    pub(super) async fn seek_key(
        &self,
        topic_partition: TopicAndPartition,
        group: Arc<str>,
        key: Arc<str>,
        start: KeySeekTarget,
    ) -> Result<Response> {
        let partition = self.leader_partition(&topic_partition)?;
        let offset = match start {
            KeySeekTarget::At(position) => {
                Offset(self.resolve_offset(topic_partition, position).await?.offset)
            }
            KeySeekTarget::Offset(offset) => Offset(
                offset.clamp(
                    0,
                    self.resolve_offset(topic_partition, Position::End)
                        .await?
                        .offset,
                ),
            ),
            KeySeekTarget::Tail(count) => {
                self.drivers
                    .queues
                    .offset_of_last_records(&group, &key, &partition, count)
                    .await?
            }
        };
        self.drivers
            .queues
            .reset_keyed_queue(&group, &key, &partition, offset)
            .await?;
        self.key_seeks.notify_waiters();
        Ok(offset.into())
    }
}
