//! Groups and committed offsets: the state machine of `coordinators`, driven over the partitions
//! of `__consumer_offsets`.

mod cluster;
mod legacy;
mod recovered;

// Front ends use the requests and replies of the state machine.
pub use coordinators::*;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use log::{TransactionMarker, VerificationGuard};
use records::{ProducerEpoch, ProducerId, Timestamp};
use replicas::Replicas;
use replication::{AppendedBatches, Partition, PartitionAppendError};
use tokio::sync::mpsc;

pub use replicas::topics::OFFSETS_TOPIC;

use self::cluster::GroupCluster;
use crate::coordinator::{Coordinator, Machine, ShardError, Step};

/// Which offsets an OffsetFetch request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchScope {
    /// It names its partitions, as a consumer does that resumes from the response.
    NamedPartitions,
    /// All offsets of the group, as an admin tool asks for.
    AllOffsets,
}

/// All groups that this broker coordinates.
#[derive(Debug)]
pub struct Groups {
    pub(crate) coordinator: Arc<Coordinator<GroupShard>>,
    replicas: Arc<Replicas>,
}

impl Groups {
    /// Creates the group coordinator of this node, with no shard loaded yet.
    pub(crate) fn new(replicas: Arc<Replicas>) -> Groups {
        let node = &replicas.node;
        let env = node.env.clone();
        let broker_config = node.config();
        let config = group_config(&broker_config);
        let commit_timeout = Duration::from_millis(broker_config.offsets_commit_timeout_ms);
        let cluster = GroupCluster::new(
            node.quorum.clone(),
            &broker_config,
            node.group_settings.clone(),
        );

        // The machine has no tasks.
        let (tasks, _) = mpsc::unbounded_channel();
        let quorum = cluster.quorum.clone();
        let config = (config, Arc::new(cluster));
        let coordinator = Arc::new(Coordinator::new(env, config, commit_timeout, quorum, tasks));
        Groups {
            coordinator,
            replicas,
        }
    }

    /// Passes a request to the group's coordinator on this broker, and returns the reply once its
    /// records are committed. Fetched offsets are first corrected if their partition has lost
    /// records in an unclean election.
    pub async fn request(&self, request: GroupRequest) -> GroupReply {
        let GroupRequest::FetchOffsets(fetch) = &request else {
            return self.request_in_transaction(request, None).await;
        };

        let group = fetch.group_id.clone();
        let scope = match fetch.topics {
            Some(_) => FetchScope::NamedPartitions,
            None => FetchScope::AllOffsets,
        };
        match self.request_in_transaction(request, None).await {
            GroupReply::FetchOffsets(Ok(topics)) => {
                GroupReply::FetchOffsets(self.rewind_truncated_offsets(&group, topics, scope).await)
            }
            error_reply => error_reply,
        }
    }

    /// Passes a request to the group's coordinator on this broker, and returns the reply once its
    /// records are committed. A transaction's first offset commit needs `verification`, which
    /// proves that the group's partition belongs to the transaction.
    pub(crate) async fn request_in_transaction(
        &self,
        request: GroupRequest,
        verification: Option<VerificationGuard>,
    ) -> GroupReply {
        match request
            .group_id()
            .and_then(|group| self.coordinator.shard_of(group))
        {
            Some(shard) => self.coordinator.submit(&shard, request, verification).await,
            None => request.error_reply(GroupError::NotCoordinator),
        }
    }

    /// Reads or changes the topics for which a share group has queue state.
    #[env::boxed]
    pub async fn share_topics(
        &self,
        group_id: &str,
        change: ShareChange,
    ) -> Result<ShareTopics, GroupError> {
        match self
            .request(GroupRequest::ShareTopics {
                group_id: group_id.to_owned(),
                change,
            })
            .await
        {
            GroupReply::ShareTopics(outcome) => outcome,
            other => unreachable!("a request for topics was answered with {other:?}"),
        }
    }

    /// All groups that match the filter. Fails if a shard cannot answer.
    pub async fn list(&self, filter: &ListFilter) -> Result<Vec<ListedGroup>, GroupError> {
        let (groups, failure) = self.list_available(filter, None).await;
        failure.map_or(Ok(groups), Err)
    }

    /// Lists the matching groups of this broker, from all partitions of the offsets topic that
    /// respond within `timeout`. Also returns the error of the first one that does not.
    #[env::boxed]
    pub async fn list_available(
        &self,
        filter: &ListFilter,
        timeout: Option<Duration>,
    ) -> (Vec<ListedGroup>, Option<GroupError>) {
        let list_shard = |shard: Arc<_>| async move {
            let listing = self
                .coordinator
                .submit(&shard, GroupRequest::List(filter.clone()), None);
            let timeout_reply = GroupReply::List(Err(GroupError::CoordinatorNotAvailable));
            match timeout {
                Some(timeout) => env::clock::timeout(timeout, listing)
                    .await
                    .unwrap_or(timeout_reply),
                None => listing.await,
            }
        };
        let listings = Vec::from_iter(self.coordinator.shards().into_iter().map(list_shard));
        let mut listed = Vec::new();
        let mut first_error = None;
        for reply in futures_util::future::join_all(listings).await {
            match reply {
                GroupReply::List(Ok(groups)) => listed.extend(groups),
                GroupReply::List(Err(error)) => first_error = first_error.or(Some(error)),
                other => unreachable!("a list was answered with {other:?}"),
            }
        }
        (listed, first_error)
    }

    /// A group's partition of the offsets topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn partition_of(&self, group: &str) -> Option<i32> {
        self.coordinator.partition_of(group)
    }

    /// The replica of a group's partition, if this broker coordinates the group.
    pub(crate) fn replica_of(&self, group: &str) -> Option<Arc<Partition>> {
        Some(self.coordinator.shard_of(group)?.partition().clone())
    }

    /// Writes a transaction's end marker to a partition of the offsets topic. `None` if its groups
    /// are still being loaded, or another broker coordinates them.
    pub(crate) fn write_marker(
        &self,
        partition: i32,
        marker: &TransactionMarker,
    ) -> Option<Result<AppendedBatches, PartitionAppendError>> {
        self.coordinator
            .write_marker(&*self.coordinator.shard(partition)?, marker)
    }

    /// Deletes the offsets of a deleted topic in all groups.
    pub(crate) fn forget_topic(&self, name: &str, id: [u8; 16]) {
        for shard in self.coordinator.shards() {
            self.coordinator.update_machine(&shard, |machine, _, _| {
                machine.remove_deleted_topics(&[(name, Some(id))]).into()
            });
        }
    }
}

impl Machine for GroupShard {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    type Config = (GroupConfig, Arc<GroupCluster>);
    type Request = GroupRequest;
    type Reply = GroupReply;
    type Task = Infallible;

    /// Reports, for each requested partition, the offsets that consumer groups have not read (their
    /// claim): all from the committed offset on.
    fn report_claims(&self, report: &mut crate::claims::ClaimsReport) {
        for (topic, index) in report.requested_partitions() {
            let Some(safety) = topic
                .partition(index)
                .map(|partition| &partition.election_state)
            else {
                continue;
            };
            for (committed, commit_epoch) in self.consumer_positions(&topic.name, index) {
                // The epoch is set only if the partition has lost records since the commit. The
                // group then claims the whole log.
                let truncated_epoch = commit_epoch_if_truncated(safety, commit_epoch);
                let unread = [committed..records::Offset::MAX];
                report.add(
                    (topic.id, index),
                    crate::claims::Claimant::Groups,
                    truncated_epoch,
                    unread,
                );
            }
        }
    }

    fn create(config: Self::Config) -> GroupShard {
        let (config, cluster) = config;
        GroupShard::new(config).with_cluster(cluster)
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, producer: Option<ProducerId>) {
        GroupShard::replay(self, key, value, producer);
    }

    fn end_transaction(&mut self, producer: ProducerId, is_committed: bool) {
        GroupShard::end_transaction(self, producer, is_committed);
    }

    fn finish_replay(&mut self, now: Duration) {
        self.finish_loading(now);
    }

    fn set_clock_uncertainty(&mut self, ms: i64) {
        GroupShard::set_clock_uncertainty(self, ms);
    }

    fn handle_request(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: GroupRequest,
    ) -> Step<GroupShard> {
        self.handle(now, wall_time, token, request).into()
    }

    fn deadline(&self) -> Option<Duration> {
        self.next_deadline()
    }

    fn run_timers(&mut self, now: Duration, wall_time: Timestamp) -> Step<GroupShard> {
        self.tick(now, wall_time).into()
    }

    fn shut_down(&mut self, cause: ShardError) -> Vec<(RequestToken, GroupReply)> {
        self.close(to_group_error(cause))
    }

    fn transaction_of(request: &GroupRequest) -> Option<(ProducerId, ProducerEpoch)> {
        match request {
            GroupRequest::CommitOffsets(commit) => commit.transaction,
            _ => None,
        }
    }

    fn may_write(request: &GroupRequest) -> bool {
        request.may_write()
    }

    fn reject_request(request: &GroupRequest, cause: ShardError) -> GroupReply {
        request.error_reply(to_group_error(cause))
    }

    fn fail_reply(reply: GroupReply, cause: ShardError) -> GroupReply {
        reply.into_error(to_group_error(cause))
    }
}

impl From<Effects> for Step<GroupShard> {
    fn from(effects: Effects) -> Step<GroupShard> {
        let Effects {
            records,
            transaction,
            replies,
            awaits_earlier_appends,
        } = effects;
        Step {
            records,
            transaction,
            replies,
            awaits_earlier_appends,
            tasks: Vec::new(),
        }
    }
}

fn to_group_error(error: ShardError) -> GroupError {
    match error {
        ShardError::NotCoordinator => GroupError::NotCoordinator,
        ShardError::Loading => GroupError::CoordinatorLoadInProgress,
        ShardError::NotAvailable => GroupError::CoordinatorNotAvailable,
    }
}

/// Converts a setting in milliseconds. A negative one counts as zero.
pub(crate) fn duration_from_ms(ms: i32) -> Duration {
    Duration::from_millis(ms.max(0).unsigned_abs().into())
}

/// Extracts the group coordinator's settings from the broker's. Offsets never expire while
/// `log.retention.hold` is set.
fn group_config(config: &BrokerConfig) -> GroupConfig {
    let to_u32 = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    GroupConfig {
        session_timeout_min: duration_from_ms(config.group_min_session_timeout_ms),
        session_timeout_max: duration_from_ms(config.group_max_session_timeout_ms),
        initial_rebalance_delay: duration_from_ms(config.group_initial_rebalance_delay_ms),
        group_size_max: to_u32(config.group_max_size),
        metadata_bytes_max: to_u32(config.offset_metadata_max_bytes),
        // The setting is for restored clusters. A restored group that lost its offsets would skip
        // the restored records.
        offsets_retention: if config.remote.holds_retention {
            Duration::MAX
        } else {
            Duration::from_millis(config.offsets_retention_ms)
        },
        offsets_check_interval: Duration::from_millis(config.offsets_retention_check_interval_ms),
        ..GroupConfig::default()
    }
}

/// The leader epoch in which an offset was committed, if its partition has lost records since, so
/// that the offset may be invalid. `safety` has the partition's history of unclean elections.
fn commit_epoch_if_truncated(
    safety: &metadata::ElectionState,
    commit_epoch: records::LeaderEpoch,
) -> Option<records::LeaderEpoch> {
    let epoch = legacy::commit_epoch(safety, commit_epoch)?;
    (safety.last_loss_epoch() > epoch).then_some(epoch)
}
