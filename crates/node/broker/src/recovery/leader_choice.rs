//! Chooses the leader of a partition that has none, by comparing the logs that its replicas have
//! reported.
//!
//! A replica is *complete* if the metadata knows that it has all committed records. Nothing here
//! sends a request: [`super::elections`] collects the logs, and submits the choice.

use std::ops::Range;

use metadata::{ForcedLeader, Image, NodeId, PartitionAtEpoch};
use serde::{Deserialize, Serialize};

use super::waits::{SecondReplicaWaits, WaitStatus};

/// The log of a replica that has responded.
#[derive(Clone, Copy)]
struct ReplicaLog {
    node: NodeId,
    /// The leader epoch of its last record; -1 if it has none.
    last_epoch: i32,
    log_end: i64,
    /// It knows that the records below this offset were acknowledged.
    committed: i64,
}

/// The logs of the replicas of a partition without a leader, from which an election chooses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRecoveryPlan {
    /// The topic.
    pub topic: String,
    /// The partition, in its epoch without a leader.
    pub of: PartitionAtEpoch,
    /// Its replicas.
    pub replicas: Vec<(NodeId, ReplicaState)>,
    /// The live ones that the metadata knows to have all committed records.
    pub complete: Vec<NodeId>,
    /// Those that were complete when the first of them returned from a crash.
    pub witnesses: Vec<NodeId>,
    /// Whether a replica may have lost committed records as the straggler.
    pub may_have_had_straggler: bool,
    /// Whether the topic has `delivery.delay`.
    pub delays_delivery: bool,
}

/// What is known of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// It has responded with the state of its log.
    Holds {
        /// The epoch of its last record; -1 if it has none.
        last_epoch: i32,
        /// The offset after its last record.
        log_end: i64,
        /// It knows that the records below this offset were acknowledged.
        committed: i64,
        /// Its newest epochs with their ends, the newest first.
        epochs: Vec<(i32, i64)>,
    },
    /// Its node runs, but cannot open the log.
    Offline,
    /// Its node counts as alive, but has not responded.
    Silent,
    /// Its node is down.
    Down,
    /// Its node was removed from the cluster.
    Removed,
}

impl PartitionRecoveryPlan {
    /// For each replica that has responded: its node, the epoch of its last record, its log end
    /// offset, and the offset below which it knows the records to be committed.
    pub fn replica_offsets(&self) -> impl Iterator<Item = (NodeId, i32, i64, i64)> {
        self.logs()
            .map(|log| (log.node, log.last_epoch, log.log_end, log.committed))
    }

    /// The logs of the replicas that have responded.
    fn logs(&self) -> impl Iterator<Item = ReplicaLog> {
        self.replicas
            .iter()
            .filter_map(|(node, state)| match *state {
                ReplicaState::Holds {
                    last_epoch,
                    log_end,
                    committed,
                    ..
                } => Some(ReplicaLog {
                    node: *node,
                    last_epoch,
                    log_end,
                    committed,
                }),
                _ => None,
            })
    }

    /// Chooses the replica to elect for a partition without a leader. `None` if no replica
    /// qualifies.
    ///
    /// `self.complete` lists the live replicas that the metadata knows to have all committed
    /// records. If one of them has responded, a candidate must contain the whole log of such a
    /// replica. Otherwise a candidate must reach the highest committed offset that any replica
    /// reports.
    ///
    /// The newest leader epoch alone does not decide, because it may be that of a deposed leader.
    /// Among the candidates it does: a straggler lacks only records that were committed in their
    /// own epoch, and every log with a later epoch has those.
    #[must_use]
    pub fn choose_leader(&self) -> Option<NodeId> {
        let highest_committed = self.logs().map(|log| log.committed).max()?;
        let has_complete_replica = self.logs().any(|log| self.complete.contains(&log.node));
        let may_lead = |log: &ReplicaLog| {
            if has_complete_replica {
                self.complete_replica_contained_in(log.node).is_some()
                    || self.may_extend_emptied_straggler(log)
            } else {
                log.log_end >= highest_committed
            }
        };
        // A log that loses no committed record comes first, and then the one with the newest
        // records.
        let rank = |log: &ReplicaLog| {
            let loses_committed = self.records_lost_if_elected(log.node).next().is_some();
            (
                loses_committed,
                std::cmp::Reverse((log.last_epoch, log.log_end)),
            )
        };
        self.logs()
            .filter(may_lead)
            .min_by_key(rank)
            .map(|log| log.node)
    }

    /// Whether `log` is longer than the only complete one, which is empty and may be a straggler's.
    /// An empty log cannot show whether `log` has its lost records, or those of a deposed leader.
    /// So `log` is proposed, but its election is unclean.
    fn may_extend_emptied_straggler(&self, log: &ReplicaLog) -> bool {
        let complete_logs =
            Vec::from_iter(self.logs().filter(|log| self.complete.contains(&log.node)));
        self.may_have_had_straggler
            && matches!(complete_logs[..], [only] if only.last_epoch < 0 && only.log_end < log.log_end)
    }

    /// The committed records that electing `leader` would lose: for each other replica that has
    /// some which `leader` lacks, its node and their offsets.
    pub fn records_lost_if_elected(
        &self,
        leader: NodeId,
    ) -> impl Iterator<Item = (NodeId, Range<i64>)> {
        self.logs().filter_map(move |other| {
            let divergence = self.divergence_offset(leader, other.node, other.last_epoch)?;
            (divergence < other.committed).then_some((other.node, divergence..other.committed))
        })
    }

    /// The offset at which the log of `leader` diverges from that of `other`, whose last record has
    /// `last_epoch`.
    fn divergence_offset(&self, leader: NodeId, other: NodeId, last_epoch: i32) -> Option<i64> {
        let (epoch, end) = self.end_offset_for_epoch(leader, last_epoch)?;
        Some(end.min(self.end_offset_for_epoch(other, epoch)?.1))
    }

    /// Finds a replica whose whole log is also in the log of `leader`, among those that the
    /// metadata knows to have all committed records (`self.complete`). If there is one, electing
    /// `leader` loses nothing.
    fn complete_replica_contained_in(&self, leader: NodeId) -> Option<NodeId> {
        let mut complete_logs = self.logs().filter(|log| self.complete.contains(&log.node));
        // An empty log has the epoch -1, so only offsets can be compared with it. Below its end
        // offset, a deposed leader may have records that were never committed. So `leader` must be
        // known to have committed records up to there.
        let leader_has_committed = |end: i64| {
            self.complete.contains(&leader)
                || self.witnesses.contains(&leader)
                || self
                    .logs()
                    .any(|log| log.node == leader && log.committed >= end)
        };
        let is_contained = |log: &ReplicaLog| {
            self.divergence_offset(leader, log.node, log.last_epoch) == Some(log.log_end)
                && (log.last_epoch >= 0 || leader_has_committed(log.log_end))
        };
        complete_logs.find(is_contained).map(|log| log.node)
    }

    /// The newest leader epoch in the log of `node` that is not above `epoch`, with its end offset.
    /// Without one, that is `epoch` with the log end. `None` if the node has not responded.
    fn end_offset_for_epoch(&self, node: NodeId, epoch: i32) -> Option<(i32, i64)> {
        let (_, state) = self
            .replicas
            .iter()
            .find(|(replica_node, _)| *replica_node == node)?;
        let ReplicaState::Holds {
            log_end, epochs, ..
        } = state
        else {
            return None;
        };
        let epoch_end = epochs.iter().find(|(log_epoch, _)| *log_epoch <= epoch);
        Some(epoch_end.copied().unwrap_or((epoch, *log_end)))
    }

    /// Whether all replicas are on nodes that were removed, so that the partition can only begin
    /// again.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.replicas
            .iter()
            .all(|(_, state)| *state == ReplicaState::Removed)
    }

    /// Builds the request that makes the controller elect `leader` for this partition. The election
    /// is clean if the leader's log contains that of a replica with all committed records.
    ///
    /// Without a `leader`, the partition restarts as empty at offset 0. That is allowed only if all
    /// its nodes were removed.
    ///
    /// `None` if `leader` or any other live replica has not reported its log.
    fn build_election(&self, leader: Option<NodeId>) -> Option<ForcedLeader> {
        let log_end = match leader {
            _ if self
                .replicas
                .iter()
                .any(|(_, state)| *state == ReplicaState::Silent) =>
            {
                return None;
            }
            Some(leader) => self.logs().find(|log| log.node == leader)?.log_end,
            None => self.is_abandoned().then_some(0)?,
        };
        // -1 stands for no epoch.
        let last_epoch = self.logs().map(|log| log.last_epoch).max().unwrap_or(-1);
        let contained_replica =
            leader.and_then(|leader| self.complete_replica_contained_in(leader));
        Some(ForcedLeader {
            partition: self.of,
            leader,
            log_end,
            last_epoch,
            contains_log_of: contained_replica,
        })
    }

    /// Whether the log of `node` differs from the one that the comparison chooses.
    fn is_behind_best_log(&self, node: NodeId) -> bool {
        let end_of = |node| {
            let log = self.logs().find(|log| log.node == node)?;
            Some((log.last_epoch, log.log_end))
        };
        self.choose_leader().and_then(end_of) != end_of(node)
    }

    /// The replicas that have not reported the state of their logs.
    fn unreported_replicas(&self) -> Vec<NodeId> {
        let unreported = self
            .replicas
            .iter()
            .filter(|(_, state)| !matches!(state, ReplicaState::Holds { .. }));
        unreported.map(|(node, _)| *node).collect()
    }

    /// Builds the election of `leader` that an operator has requested. `None` if a live replica has
    /// not reported its log. After a crash, the election counts as unclean if there is no second
    /// replica to compare with.
    pub(super) fn build_requested_election(
        &self,
        image: &Image,
        leader: Option<NodeId>,
    ) -> Option<ForcedLeader> {
        let partition = image
            .topic_by_id(self.of.topic)?
            .partition(self.of.partition)?;
        let mut election = self.build_election(leader)?;
        // A replica that has returned since the logs were compared has to be included too.
        if self
            .replicas
            .iter()
            .any(|(node, state)| *state == ReplicaState::Down && image.is_alive(*node))
        {
            return None;
        }

        // Only a second replica could show that the leader has lost nothing. Without one,
        // mark the election as unclean, so that transactions which it may have truncated are
        // aborted.
        if image.lacks_second_replica_without(partition, &self.unreported_replicas())
            || leader.is_some_and(|leader| self.is_behind_best_log(leader))
        {
            election.contains_log_of = None;
        }
        Some(election)
    }

    /// Builds the automatic election of the replica with the longest log. `None` if no election is
    /// possible yet.
    ///
    /// After a crash, a single replica with all committed records is not trusted, because it may
    /// have been the straggler, or its disk rolled back. The election waits for a second one to
    /// compare with. Once that wait has timed out, it goes ahead as an unclean election.
    pub(super) fn build_automatic_election(
        &self,
        image: &Image,
        waits: &SecondReplicaWaits,
        wait_status: WaitStatus,
    ) -> Option<ForcedLeader> {
        let partition = image
            .topic_by_id(self.of.topic)?
            .partition(self.of.partition)?;
        let election = self.build_election(self.choose_leader())?;
        // If a replica with all committed records is alive but cannot open its log, an operator has
        // to decide.
        let has_complete_log = self.logs().any(|log| self.complete.contains(&log.node));
        if !self.complete.is_empty() && !has_complete_log {
            return None;
        }

        let key = (self.of.topic, self.of.partition);
        let is_unconfirmed = has_complete_log && election.contains_log_of.is_none();
        if is_unconfirmed
            || waits.lacks_second_replica(image, key, partition, &self.unreported_replicas())
        {
            return match wait_status {
                WaitStatus::TimedOut => self.build_requested_election(image, election.leader),
                WaitStatus::Waiting => None,
            };
        }
        Some(election)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use metadata::{ElectionState, MetadataRecord, TopicId};

    use super::*;

    /// Replicas on the nodes 1, 2 and so on: the ends of their epochs, and what they know to be
    /// committed.
    fn plan(replicas: &[(&[(i32, i64)], i64)]) -> PartitionRecoveryPlan {
        let holds = |&(epochs, committed): &(&[(i32, i64)], i64)| ReplicaState::Holds {
            last_epoch: epochs[0].0,
            log_end: epochs[0].1,
            committed,
            epochs: epochs.to_vec(),
        };
        let replicas = (1..).map(NodeId).zip(replicas.iter().map(holds)).collect();
        let of = PartitionAtEpoch {
            topic: TopicId::default(),
            partition: 0,
            leader_epoch: 9,
        };
        PartitionRecoveryPlan {
            topic: String::new(),
            of,
            replicas,
            complete: Vec::new(),
            witnesses: Vec::new(),
            may_have_had_straggler: false,
            delays_delivery: false,
        }
    }

    #[track_caller]
    fn check(replicas: &[(&[(i32, i64)], i64)], expected: i32) {
        let plan = plan(replicas);
        assert_eq!(plan.choose_leader(), Some(NodeId(expected)), "{plan:?}");
        assert_eq!(plan.records_lost_if_elected(NodeId(expected)).next(), None);
    }

    #[test]
    fn the_longest_log_wins() {
        check(&[(&[(3, 100)], 100), (&[(3, 200)], 90), (&[(-1, 0)], 0)], 2);
        check(&[(&[(3, 200)], 100), (&[(3, 200)], 200)], 1);
        // Node 1 has a tail that its successor never committed.
        check(&[(&[(3, 300)], 100), (&[(4, 150), (3, 100)], 150)], 2);
        // Node 2 was deposed before it committed anything.
        check(&[(&[(3, 300)], 300), (&[(4, 150), (3, 100)], 100)], 1);
        check(&[(&[(3, 200)], 200), (&[(4, 250), (3, 100)], 100)], 1);
        // Retention has emptied the newer log.
        check(&[(&[(3, 100)], 100), (&[(-1, 500)], 500)], 2);
    }

    #[test]
    fn after_a_crash_only_a_log_that_extends_a_complete_one_leads() {
        let logs: [(&[(i32, i64)], i64); 3] = [
            (&[(1, 100)], 0),
            (&[(1, 200)], 0),
            (&[(2, 300), (1, 50)], 0),
        ];
        let plan = PartitionRecoveryPlan {
            complete: vec![NodeId(1)],
            ..plan(&logs)
        };
        let elected = plan
            .build_election(plan.choose_leader())
            .expect("an election");
        assert_eq!(
            (elected.leader, elected.contains_log_of),
            (Some(NodeId(2)), Some(NodeId(1)))
        );
    }

    #[test]
    fn only_a_log_that_is_committed_as_far_extends_an_empty_one() {
        let leader = |committed: i64| {
            let logs: [(&[(i32, i64)], i64); 2] = [(&[(-1, 100)], 100), (&[(1, 120)], committed)];
            PartitionRecoveryPlan {
                complete: vec![NodeId(1)],
                ..plan(&logs)
            }
            .choose_leader()
        };
        assert_eq!(
            leader(50),
            Some(NodeId(1)),
            "node 2 may be a deposed leader"
        );
        assert_eq!(
            leader(100),
            Some(NodeId(2)),
            "node 1 may have been rolled back"
        );
    }

    #[test]
    fn an_emptied_straggler_does_not_beat_the_replica_that_has_its_lost_records() {
        let logs: [(&[(i32, i64)], i64); 2] = [(&[(-1, 100)], 100), (&[(1, 101)], 50)];
        let elect = |witnesses: &[NodeId]| {
            let plan = PartitionRecoveryPlan {
                complete: vec![NodeId(1)],
                witnesses: witnesses.to_vec(),
                may_have_had_straggler: true,
                ..plan(&logs)
            };
            let election = plan.build_election(plan.choose_leader()).unwrap();
            (election.leader, election.contains_log_of)
        };

        assert_eq!(elect(&[NodeId(2)]), (Some(NodeId(2)), Some(NodeId(1))));
        assert_eq!(elect(&[]), (Some(NodeId(2)), None), "an operator decides");
    }

    /// Three nodes are back after a crash. The replicas on the nodes 1 and 2 are complete.
    fn image_after_crash() -> Image {
        let topic = TopicId::default();
        let nodes = [1, 2, 3].map(NodeId);
        let mut safety = ElectionState::default();
        safety.needs_log_comparison = true;
        safety.eligible = [NodeId(2)].into();

        let mut entries = Vec::from(nodes.map(|node| MetadataRecord::RegisterBroker {
            node,
            epoch: 1,
            incarnation: uuid::Uuid::nil(),
            endpoints: Vec::new(),
            rack: None,
            fenced: false,
        }));
        entries.extend([
            MetadataRecord::Topic {
                id: topic,
                name: "t".to_owned(),
                internal: false,
            },
            MetadataRecord::Partition {
                topic,
                partition: 0,
                leader: None,
                leader_epoch: records::LeaderEpoch(9),
                partition_epoch: 0,
                replicas: nodes.into_iter().collect(),
                isr: [NodeId(1)].into(),
            },
            MetadataRecord::Safety {
                topic,
                partition: 0,
                safety,
            },
        ]);
        Image::default().apply(&entries).0
    }

    #[test]
    fn an_offline_replica_is_awaited_and_the_election_without_it_is_unclean() {
        let image = image_after_crash();
        let mut waits = SecondReplicaWaits::default();
        waits.update(&image, Duration::ZERO, |_| true);
        assert!(
            !waits.is_empty(),
            "the time runs although all nodes are alive"
        );

        let logs: [(&[(i32, i64)], i64); 3] = [(&[(1, 100)], 0), (&[(1, 200)], 0), (&[(1, 50)], 0)];
        let mut plan = PartitionRecoveryPlan {
            complete: vec![NodeId(1), NodeId(2)],
            ..plan(&logs)
        };
        let compared = plan
            .build_automatic_election(&image, &waits, WaitStatus::Waiting)
            .expect("an election");
        assert_eq!(compared.contains_log_of, Some(NodeId(1)));

        plan.replicas[1] = (NodeId(2), ReplicaState::Offline);
        assert_eq!(
            plan.build_automatic_election(&image, &waits, WaitStatus::Waiting),
            None
        );

        let alone = plan
            .build_automatic_election(&image, &waits, WaitStatus::TimedOut)
            .expect("an election");
        assert_eq!(
            (alone.leader, alone.contains_log_of),
            (Some(NodeId(1)), None)
        );
        assert_eq!(
            plan.build_requested_election(&image, alone.leader),
            Some(alone)
        );
    }

    #[test]
    fn every_election_beside_an_emptied_straggler_without_a_witness_is_unclean() {
        let removal = MetadataRecord::UnregisterBroker { node: NodeId(2) };
        let image = image_after_crash().apply(&[removal]).0;
        let logs: [(&[(i32, i64)], i64); 3] =
            [(&[(-1, 90)], 90), (&[(-1, 0)], 0), (&[(1, 100)], 50)];
        let mut plan = PartitionRecoveryPlan {
            complete: vec![NodeId(1)],
            may_have_had_straggler: true,
            ..plan(&logs)
        };
        plan.replicas[1] = (NodeId(2), ReplicaState::Removed);
        let waits = SecondReplicaWaits::default();
        let outcome = |election: Option<ForcedLeader>| {
            election.map(|election| (election.leader, election.contains_log_of))
        };
        let automatic = |status| outcome(plan.build_automatic_election(&image, &waits, status));

        assert_eq!(automatic(WaitStatus::Waiting), None);
        assert_eq!(
            automatic(WaitStatus::TimedOut),
            Some((Some(NodeId(3)), None))
        );
        let requested = plan.build_requested_election(&image, Some(NodeId(1)));
        assert_eq!(outcome(requested), Some((Some(NodeId(1)), None)));
    }

    #[test]
    fn a_removed_replica_does_not_end_the_wait_for_one_that_is_down() {
        let lacks_second_replica = |records: &[MetadataRecord]| {
            let image = image_after_crash().apply(records).0;
            image.lacks_second_replica(image.topic("t").unwrap().partition(0).unwrap())
        };
        let removal = MetadataRecord::UnregisterBroker { node: NodeId(2) };
        let fencing = MetadataRecord::FenceBroker { node: NodeId(3) };

        assert!(
            lacks_second_replica(&[removal.clone(), fencing]),
            "node 3 may have what node 1 had not synced"
        );
        assert!(!lacks_second_replica(&[removal]));
    }

    #[test]
    fn two_committed_histories_show_what_each_gives_up() {
        let plan = plan(&[(&[(1, 200)], 200), (&[(5, 250), (4, 220), (1, 100)], 250)]);
        assert_eq!(
            Vec::from_iter(plan.records_lost_if_elected(NodeId(2))),
            [(NodeId(1), 100..200)]
        );
        assert_eq!(
            Vec::from_iter(plan.records_lost_if_elected(NodeId(1))),
            [(NodeId(2), 100..250)]
        );
    }
}
