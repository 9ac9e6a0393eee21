//! Groups and committed offsets: the state machine of `coordinators`, driven over the partitions
//! of `__consumer_offsets`.

mod cluster;
mod recovered;

// Front ends use the requests and replies of the state machine.
pub use coordinators::*;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use log::{Marker, Verification};
use records::{ProducerEpoch, ProducerId, Timestamp};
use replicas::Replicas;
use replication::{AppendRefusal, Appended, Partition};
use tokio::sync::mpsc;

pub use replicas::topics::OFFSETS_TOPIC;

use self::cluster::GroupCluster;
use crate::coordinator::{Coordinator, Machine, Step, Unavailable};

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
        let all = node.config();
        let config = group_config(&all);
        let commit_timeout = Duration::from_millis(all.offsets_commit_timeout_ms);
        let cluster = GroupCluster::new(node.quorum.clone(), &all, node.group_settings.clone());

        // The machine has no tasks.
        let (tasks, _) = mpsc::unbounded_channel();
        let quorum = cluster.quorum.clone();
        let config = (config, Arc::new(cluster));
        let coordinator = Arc::new(Coordinator::new(env, config, commit_timeout, quorum, tasks));
        Groups { coordinator, replicas }
    }

    /// Passes a request to the group's shard. Waits for the reply and for stable storage.
    pub async fn request(&self, request: GroupRequest) -> GroupReply {
        let GroupRequest::FetchOffsets(fetch) = &request else {
            return self.request_in_transaction(request, None).await;
        };

        let group = fetch.group_id.clone();
        let is_listed = fetch.topics.is_some();
        match self.request_in_transaction(request, None).await {
            GroupReply::FetchOffsets(Ok(topics)) => {
                GroupReply::FetchOffsets(self.correct(&group, topics, is_listed).await)
            }
            refused => refused,
        }
    }

    /// Like [`Groups::request`], with the `verification` that a transaction's first offset commit in this partition needs.
    pub(crate) async fn request_in_transaction(
        &self,
        request: GroupRequest,
        verification: Option<Verification>,
    ) -> GroupReply {
        match request.group_id().and_then(|group| self.coordinator.shard_of(group)) {
            Some(shard) => self.coordinator.ask(&shard, request, verification).await,
            None => request.refuse(GroupError::NotCoordinator),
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
            .request(GroupRequest::ShareTopics { group_id: group_id.to_owned(), change })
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

    /// The matching groups of the shards that can answer `within` a time, and the error of the first one that cannot.
    #[env::boxed]
    pub async fn list_available(
        &self,
        filter: &ListFilter,
        within: Option<Duration>,
    ) -> (Vec<ListedGroup>, Option<GroupError>) {
        let ask = |shard: Arc<_>| async move {
            let asking = self.coordinator.ask(&shard, GroupRequest::List(filter.clone()), None);
            let late = GroupReply::List(Err(GroupError::CoordinatorNotAvailable));
            match within {
                Some(within) => env::clock::timeout(within, asking).await.unwrap_or(late),
                None => asking.await,
            }
        };
        let asking = Vec::from_iter(self.coordinator.shards().into_iter().map(ask));
        let mut all = Vec::new();
        let mut failure = None;
        for reply in futures_util::future::join_all(asking).await {
            match reply {
                GroupReply::List(Ok(groups)) => all.extend(groups),
                GroupReply::List(Err(error)) => failure = failure.or(Some(error)),
                other => unreachable!("a list was answered with {other:?}"),
            }
        }
        (all, failure)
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

    /// Writes a transaction's end marker to a partition of the offsets topic. `None` if its groups are still
    /// being loaded, or another broker coordinates them.
    pub(crate) fn write_marker(
        &self,
        partition: i32,
        marker: &Marker,
    ) -> Option<Result<Appended, AppendRefusal>> {
        self.coordinator.write_marker(&*self.coordinator.shard(partition)?, marker)
    }

    /// Deletes the offsets of a deleted topic in all groups.
    pub(crate) fn forget_topic(&self, name: &str, id: [u8; 16]) {
        for shard in self.coordinator.shards() {
            self.coordinator
                .change(&shard, |machine, _, _| machine.topics_deleted(&[(name, Some(id))]).into());
        }
    }
}

impl Machine for GroupShard {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    type Config = (GroupConfig, Arc<GroupCluster>);
    type Request = GroupRequest;
    type Reply = GroupReply;
    type Task = Infallible;

    fn report_claims(&self, report: &mut crate::claims::ClaimsReport) {
        for (topic, number) in report.wanted() {
            let Some(safety) = topic.partition(number).map(|it| &it.safety) else { continue };
            for (first, committed_in) in self.unread(&topic.name, number) {
                let lost_after = epoch_before_loss(safety, committed_in);
                let unread = [first..records::Offset::MAX];
                report.add((topic.id, number), crate::claims::Claimant::Groups, lost_after, unread);
            }
        }
    }

    fn create(config: Self::Config) -> GroupShard {
        let (config, cluster) = config;
        GroupShard::new(config).in_cluster(cluster)
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, producer: Option<ProducerId>) {
        GroupShard::replay(self, key, value, producer);
    }

    fn end_transaction(&mut self, producer: ProducerId, is_committed: bool) {
        GroupShard::end_transaction(self, producer, is_committed);
    }

    fn begin(&mut self, now: Duration) {
        self.loaded(now);
    }

    fn doubt_time(&mut self, ms: i64) {
        GroupShard::doubt_time(self, ms);
    }

    fn take(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: GroupRequest,
    ) -> Step<GroupShard> {
        self.handle(now, wall, token, request).into()
    }

    fn deadline(&self) -> Option<Duration> {
        self.next_deadline()
    }

    fn run_timers(&mut self, now: Duration, wall: Timestamp) -> Step<GroupShard> {
        self.tick(now, wall).into()
    }

    fn end(&mut self, why: Unavailable) -> Vec<(Token, GroupReply)> {
        self.close(error(why))
    }

    fn transaction(request: &GroupRequest) -> Option<(ProducerId, ProducerEpoch)> {
        match request {
            GroupRequest::CommitOffsets(commit) => commit.transaction,
            _ => None,
        }
    }

    fn may_write(request: &GroupRequest) -> bool {
        request.may_write()
    }

    fn refuse(request: &GroupRequest, why: Unavailable) -> GroupReply {
        request.refuse(error(why))
    }

    fn replace(reply: GroupReply, why: Unavailable) -> GroupReply {
        reply.replaced_by(error(why))
    }
}

impl From<Effects> for Step<GroupShard> {
    fn from(effects: Effects) -> Step<GroupShard> {
        let Effects { records, transaction, replies, barrier } = effects;
        Step { records, transaction, replies, barrier, tasks: Vec::new() }
    }
}

fn error(why: Unavailable) -> GroupError {
    match why {
        Unavailable::NotCoordinator => GroupError::NotCoordinator,
        Unavailable::Loading => GroupError::CoordinatorLoadInProgress,
        Unavailable::NotAvailable => GroupError::CoordinatorNotAvailable,
    }
}

/// A setting in milliseconds.
pub(crate) fn ms(ms: i32) -> Duration {
    Duration::from_millis(ms.max(0).unsigned_abs().into())
}

/// Extracts the group coordinator's settings from the broker's. Offsets never expire while `log.retention.hold` is set.
fn group_config(config: &BrokerConfig) -> GroupConfig {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    GroupConfig {
        session_timeout_min: ms(config.group_min_session_timeout_ms),
        session_timeout_max: ms(config.group_max_session_timeout_ms),
        initial_rebalance_delay: ms(config.group_initial_rebalance_delay_ms),
        group_size_max: count(config.group_max_size),
        metadata_bytes_max: count(config.offset_metadata_max_bytes),
        // A restored group that lost its offsets would skip the restored records.
        offsets_retention: if config.remote.holds_retention {
            Duration::MAX
        } else {
            Duration::from_millis(config.offsets_retention_ms)
        },
        offsets_check_interval: Duration::from_millis(config.offsets_retention_check_interval_ms),
        ..GroupConfig::default()
    }
}

/// The leader epoch of a commit, if its partition has lost records since.
fn epoch_before_loss(
    safety: &metadata::Safety,
    committed_in: records::LeaderEpoch,
) -> Option<records::LeaderEpoch> {
    // Release 4a70d7a stored no epoch with a commit.
    let epoch = match committed_in {
        records::LeaderEpoch::NONE => safety.undated_epoch()?,
        noted => noted,
    };
    (safety.last_loss() > epoch).then_some(epoch)
}
