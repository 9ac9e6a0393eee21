//! An agent's reads for consumers that pull.

use crate::agent::RocketAgent;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use gateway::{Position, Pull, PullResult, Result, TopicAndPartition, incomplete_response};
use messages::{RETRY_HEADER, header_text};

use super::retries::{RETRY_PREFIX, RetryInfo};
use crate::driver::rpc::{NodeReply, NodeRequest, PartitionBounds};

impl RocketAgent {
    /// Fetches messages from a partition's leader, within the caller's ACLs, fetch quota and the
    /// memory for deliveries. Commits nothing. `timeout` is the time allowed in addition to the
    /// pull's own wait.
    pub async fn pull_queue(&self, pull: Pull, timeout: Duration) -> Result<PullResult> {
        let topic_partition = pull.topic_partition.clone();
        let long_poll_time = pull.wait;
        // The permission on a group covers its retry topic.
        let resource = topic_partition
            .0
            .strip_prefix(RETRY_PREFIX)
            .map_or(Resource::topic(&topic_partition.0), Resource::group);
        self.require(Action::Read, resource)?;

        let timeout = self.wait_for_quota(QuotaKind::Fetch, timeout).await?;
        let read = || async {
            match self
                .call_leader(
                    &topic_partition,
                    NodeRequest::Pull(pull.clone()),
                    timeout + long_poll_time,
                )
                .await?
            {
                NodeReply::Pulled(pulled) => Ok(pulled),
                _ => Err(incomplete_response()),
            }
        };

        let mut pulled = gateway::stored::read_within_budget(
            self.new_delivery_reservation(&topic_partition.0),
            |pulled: &mut PullResult| &mut pulled.messages,
            read,
        )
        .await?;

        // The ACLs may have changed during the wait.
        self.require(Action::Read, resource)?;
        if topic_partition.0.starts_with(RETRY_PREFIX) {
            self.require_not_denied(Action::Read, &topic_partition.0)?;
            self.truncate_at_forbidden_retry(&mut pulled)?;
        }

        self.charge_quota(
            QuotaKind::Fetch,
            pulled
                .messages
                .iter()
                .map(|message| message.record.len())
                .sum(),
        );
        Ok(pulled)
    }

    /// Truncates the messages pulled from a group's retry topic, which holds copies of failed
    /// messages from several topics. They end before the first one whose original topic the caller
    /// may not read. Fails if that is the very first.
    ///
    /// The permission on a group must not reveal the topics that its other members read. Such a
    /// message is not skipped, because the group would then lose it.
    fn truncate_at_forbidden_retry(&self, pulled: &mut PullResult) -> Result<()> {
        let forbidden = pulled
            .messages
            .iter()
            .enumerate()
            .find_map(|(index, stored)| {
                let retry = header_text(&stored.entry().record(), RETRY_HEADER)
                    .and_then(RetryInfo::parse)?;
                (!self.is_allowed(Action::Read, Resource::topic(&retry.origin.0))).then_some((
                    index,
                    stored.offset,
                    retry.origin.0,
                ))
            });

        let Some((index, offset, topic)) = forbidden else {
            return Ok(());
        };
        if index == 0 {
            self.require(Action::Read, Resource::topic(&topic))
                .map_err(|error| {
                    error.kind.error(format_args!(
                        "{} Grant it, or move the group past its retry at the offset {offset}.",
                        error.message
                    ))
                })?;
        }

        pulled.messages.truncate(index);
        pulled.next = offset;
        Ok(())
    }

    /// Asks a partition's leader for its start offset, end offset and size.
    pub async fn partition_bounds(
        &self,
        topic_partition: &TopicAndPartition,
        timeout: Duration,
    ) -> Result<PartitionBounds> {
        self.require_topic_visible(&topic_partition.0)?;
        match self
            .call_leader(
                topic_partition,
                NodeRequest::Bounds(topic_partition.clone()),
                timeout,
            )
            .await?
        {
            NodeReply::Bounds(bounds) => Ok(bounds),
            _ => Err(incomplete_response()),
        }
    }

    /// Returns the first offset at or after a timestamp, or else the end offset.
    pub async fn offset_for_timestamp(
        &self,
        topic_partition: &TopicAndPartition,
        timestamp_ms: i64,
        timeout: Duration,
    ) -> Result<i64> {
        self.require_topic_visible(&topic_partition.0)?;
        self.driver
            .internal_client
            .offset_at(
                topic_partition,
                Position::Time(timestamp_ms.max(0)),
                timeout,
            )
            .await
    }

    async fn call_leader(
        &self,
        topic_partition: &TopicAndPartition,
        request: NodeRequest,
        timeout: Duration,
    ) -> Result<NodeReply> {
        let router = &self.driver.internal_client.router;
        router
            .call_leader(topic_partition, &request, router.deadlines_after(timeout))
            .await
    }
}
