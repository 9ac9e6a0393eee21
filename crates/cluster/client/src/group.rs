//! A member of a classic consumer group: joins, reads its assigned partitions, commits.
//!
//! [`GroupConsumer::poll`] joins when the group asks for it, reads the assigned partitions from
//! their committed offsets, and returns records. A background task sends heartbeats and notes when
//! the group rebalances; the next poll then joins again. Assignment is eager and uses the "range"
//! assignor: a member revokes all its partitions before it joins again.
//!
//! [`GroupConsumer::commit`] commits what poll has returned. A caller that commits after handling a
//! poll's records gets each record at least once. With [`GroupOptions::auto_commit`], each poll
//! commits the records of the polls before it.

mod assignor;
mod membership;
pub(crate) mod options;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use records::Offset;

use self::options::GroupOptions;
use crate::cluster::Cluster;
use crate::consumer::Consumer;
use crate::consumer::options::OffsetReset;
use crate::consumer::partition::{ConsumedRecord, PartitionState};
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use crate::offsets::OffsetSpec;
use membership::{Membership, MembershipLoss};

pub use assignor::{Subscriber, range_assignment};

/// Reads topics together with the other members of its group.
#[derive(Debug)]
pub struct GroupConsumer {
    cluster: Cluster,
    options: GroupOptions,
    topics: Vec<Arc<str>>,
    consumer: Consumer,
    membership: Membership,
    committed: BTreeMap<TopicPartition, Offset>,
}

impl GroupConsumer {
    /// A member of a group that reads these topics. It joins with the first poll.
    #[must_use]
    pub fn new(cluster: &Cluster, topics: &[&str], options: GroupOptions) -> Self {
        GroupConsumer {
            cluster: cluster.clone(),
            consumer: Consumer::new(cluster, options.consumer.clone()),
            membership: Membership::new(cluster, &options),
            topics: topics.iter().map(|topic| Arc::from(*topic)).collect(),
            options,
            committed: BTreeMap::new(),
        }
    }

    /// Returns the next records of the assigned partitions, or none if none arrive within
    /// `max_wait`. First joins the group if this consumer is not a member or the group rebalances,
    /// which takes longer.
    ///
    /// If the coordinator rejects this member permanently, this and every later call return that
    /// error. It does so when another member takes over the instance id, or when the permission to
    /// read in the group is missing.
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        match self.membership.loss() {
            None if self.membership.is_member() => {}
            None | Some(MembershipLoss::Evicted) => self.join().await?,
            Some(MembershipLoss::Rebalance) => {
                // Still a member until it joins again, so it may commit what it has read.
                if self.options.auto_commit {
                    self.commit_ignoring_rebalance().await?;
                }
                self.join().await?;
            }
            Some(MembershipLoss::Rejected(error)) => return Err(error),
        }
        if self.options.auto_commit {
            self.commit_ignoring_rebalance().await?;
        }
        self.consumer.poll(max_wait).await
    }

    /// Commits what poll has returned so far. Fails if the member has lost its partitions; other
    /// members may then handle the same records again.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.membership.ensure_not_rejected()?;
        let offsets: Vec<_> = self
            .consumer
            .partitions()
            .filter(|(topic_partition, state)| {
                self.committed.get(topic_partition) != Some(&state.position)
            })
            .map(|(topic_partition, state)| (topic_partition.clone(), *state))
            .collect();
        if offsets.is_empty() {
            return Ok(());
        }

        self.membership.commit(&offsets).await?;
        self.committed.extend(
            offsets
                .into_iter()
                .map(|(topic_partition, state)| (topic_partition, state.position)),
        );
        Ok(())
    }

    /// Moves the position of a partition, which is also what the next commit stores. Returns false
    /// if the partition is not assigned to this member.
    pub fn seek(&mut self, topic_partition: &TopicPartition, position: Offset) -> bool {
        self.consumer.seek(topic_partition, position)
    }

    /// The assigned partitions and their states.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicPartition, &PartitionState)> {
        self.consumer.partitions()
    }

    /// Whether every assigned partition was read to its high watermark, as last reported.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.membership.is_member() && self.consumer.is_at_end()
    }

    /// Like [`Consumer::blocked_by_transactions`], but `None` while this consumer is not a member
    /// of its group.
    #[must_use]
    pub fn blocked_by_transactions(&self) -> Option<Vec<(&TopicPartition, Offset)>> {
        self.consumer
            .blocked_by_transactions()
            .filter(|_| self.membership.is_member())
    }

    /// The member id, once the member has joined.
    #[must_use]
    pub fn member_id(&self) -> Option<&str> {
        self.membership.member_id()
    }

    /// Commits if `auto_commit` is set, and leaves the group, so that other members get the
    /// partitions at once. A static member does not leave; the group removes it when its session
    /// times out.
    pub async fn close(mut self) -> Result<(), ClientError> {
        let commit_result = if self.options.auto_commit && self.membership.is_member() {
            self.commit().await
        } else {
            Ok(())
        };
        let leave_result = self.membership.leave().await;
        commit_result.and(leave_result)
    }

    /// Commits, and ignores errors that only mean a rebalance or a new generation. The next poll
    /// then joins again.
    async fn commit_ignoring_rebalance(&mut self) -> Result<(), ClientError> {
        match self.commit().await {
            Err(error)
                if matches!(
                    MembershipLoss::from_error(&error),
                    Some(MembershipLoss::Rebalance | MembershipLoss::Evicted)
                ) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Joins the group, and positions each assigned partition at its committed offset, or as the
    /// reset option says if it has none.
    async fn join(&mut self) -> Result<(), ClientError> {
        // Eager assignment: a member holds no partitions while the group rebalances.
        self.consumer.assign([]).await?;
        self.committed.clear();
        let assigned = self.membership.join(&self.topics).await?;
        let committed = self.membership.fetch_committed_offsets(&assigned).await?;
        let mut positions = Vec::with_capacity(assigned.len());
        for topic_partition in assigned {
            let start = match (committed.get(&topic_partition), self.options.consumer.reset) {
                (Some(offset), _) => {
                    self.committed.insert(topic_partition.clone(), *offset);
                    OffsetSpec::Exact(*offset)
                }
                (None, OffsetReset::Earliest) => OffsetSpec::Earliest,
                (None, OffsetReset::Latest) => OffsetSpec::Latest,
                (None, OffsetReset::Fail) => {
                    let api = "OffsetFetch";
                    let subject = format!("{topic_partition} in group {}", self.options.group);
                    return Err(ClientError::MissingInResponse { api, subject });
                }
            };
            positions.push((topic_partition, start));
        }

        tracing::info!(group = %self.options.group, partitions = positions.len(), "joined group");
        self.consumer.assign(positions).await
    }

    /// The cluster this member reads from.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }
}

#[cfg(test)]
mod tests;
