//! The steps of an upgraded cluster: lost folders, power cuts, unclean elections, and what
//! compaction may remove.

use super::*;
use crate::{DataLossReport, ForcedLeader, PartitionAtEpoch};
use crate::{PlacementCommand, ReplicaProblem, ServiceState};

impl World {
    /// The node's folder is empty or an old copy, and its new process says so.
    pub(super) fn report_loss(&mut self, node: NodeId) {
        for holders in self.complete.values_mut() {
            holders.remove(&node);
        }
        let previous = self.image.broker(node).map(|broker| broker.epoch);
        let operation = Operation::ReportLoss {
            node,
            previous_epoch: previous,
            loss: DataLossReport::Everything,
        };
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    /// The node's last process did not stop in order. Its folder may be a snapshot that was rolled
    /// back.
    pub(super) fn report_crash(&mut self, node: NodeId) {
        let previous = self.image.broker(node).map(|broker| broker.epoch);
        let loss = DataLossReport::Crash {
            is_relaxed: self.chance(3),
        };
        self.run(
            &Operation::ReportLoss {
                node,
                previous_epoch: previous,
                loss,
            },
            Expect::Anything,
        );
        for topic in self.image.topics() {
            let replicated = (0..)
                .zip(&topic.partitions)
                .filter(|(_, it)| it.replicas.len() > 1);
            self.crashed
                .extend(replicated.map(|(number, _)| ((topic.id, number), node)));
        }
    }

    /// A replica that has crashed leads only after it has won a comparison, or has followed another
    /// leader.
    pub(super) fn check_crashed(&mut self, operation: &Operation) {
        self.crashed.retain(|&((topic, number), node)| {
            let now = self.image.topic_by_id(topic).and_then(|it| it.partition(number));
            let Some(now) = now.filter(|it| it.isr_and_elr().any(|it| it == node)) else {
                return false;
            };

            let is_compared = matches!(operation, Operation::ForceLeaders(choices)
                if choices.iter().any(|it| (it.partition.topic, it.partition.partition) == (topic, number)));
            // The loser of a comparison may be the straggler.
            if is_compared && now.leader == Some(node) {
                return false;
            }

            assert_ne!(
                now.leader,
                Some(node),
                "it leads after a crash: {now:?} after {operation:?}"
            );
            now.leader.is_none() || !now.isr.contains(&node)
        });
    }

    /// All nodes lose power, and all but `off` start again.
    pub(super) fn cut_power(&mut self, off: NodeId) {
        let nodes: Vec<NodeId> = self.image.brokers().map(|broker| broker.id).collect();
        nodes
            .into_iter()
            .filter(|node| *node != off)
            .for_each(|node| self.start(node));
        self.fence(off);
    }

    fn any_led(&self) -> Option<PartitionAtEpoch> {
        let ((topic, partition), now) = self.any_partition()?;
        Some(PartitionAtEpoch {
            topic,
            partition,
            leader_epoch: now.leader_epoch.0,
        })
    }

    pub(super) fn force(&mut self, node: NodeId) {
        let Some(of) = self.any_led() else { return };
        let extends = self.chance(2).then_some(node);
        let choice = ForcedLeader {
            partition: of,
            leader: Some(node),
            log_end: 0,
            last_epoch: 0,
            contains_log_of: extends,
        };
        self.run(&Operation::ForceLeaders(vec![choice]), Expect::Unclean);
    }

    /// A person drains or removes a node, its disk fills up, or its replica gets stuck.
    pub(super) fn steer(&mut self, node: NodeId) {
        let report = |trouble| PlacementCommand::ReportProblem(node, self.epoch(node), trouble);
        let steer = match self.below(6) {
            0 => PlacementCommand::SetServiceState(node, ServiceState::Drained),
            1 => PlacementCommand::SetServiceState(node, ServiceState::Leaving),
            2 => PlacementCommand::RemoveNode(node),
            3 => report(ReplicaProblem::UnwritableDirectories(
                self.image
                    .directories(node)
                    .iter()
                    .map(|it| it.id)
                    .filter(|_| self.chance(2))
                    .collect(),
            )),
            4 => report(ReplicaProblem::Stuck(self.any_led().into_iter().collect())),
            _ => return self.restore(node),
        };
        let expect = Expect::Anything;
        self.run(&Operation::ManagePlacement(steer), expect);
    }

    /// Takes back what [`World::steer`] has done to a node.
    pub(super) fn restore(&mut self, node: NodeId) {
        for steer in [
            PlacementCommand::SetServiceState(node, ServiceState::Serving),
            PlacementCommand::ReportProblem(
                node,
                self.epoch(node),
                ReplicaProblem::UnwritableDirectories(Vec::new()),
            ),
        ] {
            self.run(&Operation::ManagePlacement(steer), Expect::Anything);
        }
    }

    /// The leaders of all partitions that move confirm that there is no straggler.
    pub(super) fn confirm_syncs(&mut self) {
        let moving = self.image.topics().flat_map(|topic| {
            topic.reassignments.keys().filter_map(|&partition| {
                let now = topic
                    .partition(partition)
                    .filter(|it| it.leader.is_some())?;
                Some(PartitionAtEpoch {
                    topic: topic.id,
                    partition,
                    leader_epoch: now.leader_epoch.0,
                })
            })
        });
        let operation = Operation::ConfirmSync(moving.collect());
        self.run(&operation, Expect::Anything);
        self.sent.push(operation);
    }

    pub(super) fn settle_some(&mut self) {
        let Some(led) = self.any_led() else { return };
        let offset = i64::try_from(self.image.version()).unwrap();
        self.run(
            &Operation::RecordReplicatedOffsets(vec![(led, offset)]),
            Expect::Anything,
        );
    }

    pub(super) fn change_min_in_sync(&mut self) {
        let edit = ConfigEdit::Set((1 + self.below(3)).to_string());
        let change = ConfigChange::Incremental(vec![("min.insync.replicas".to_owned(), edit)]);
        let alterations = vec![ConfigAlteration {
            resource: ConfigResource::ClusterDefault,
            change,
        }];
        self.run(&Operation::AlterConfigs { alterations }, Expect::Anything);

        for topic in self.image.topics() {
            for (number, now) in (0..).zip(&topic.partitions) {
                let has_enough = now.isr.len()
                    >= ControllerDefaults::default().min_in_sync(&self.image, topic, number);
                assert!(
                    now.election_state.eligible.is_empty() || now.leader.is_none() || !has_enough,
                    "{now:?} is held up"
                );
            }
        }
    }
}

/// Returns the rule about eligible replicas and tombstones that a change of a partition breaks.
pub(super) fn wrong_safety(
    before: &Image,
    topic: &TopicImage,
    number: i32,
    now: &PartitionImage,
    operation: &Operation,
) -> Option<&'static str> {
    let old_topic = before.topic_by_id(topic.id)?;
    let old = old_topic.partition(number)?;
    let only_leave = matches!(
        operation,
        Operation::FenceBroker { .. } | Operation::AlterPartitions { .. }
    );
    let kept = old
        .isr_and_elr()
        .count()
        .min(ControllerDefaults::default().min_in_sync(before, old_topic, number));
    let is_left = |node: &NodeId| now.replicas.contains(node) && !now.isr.contains(node);
    let drops_synced_copy = now.replicas.len() < old_topic.replication_factor(number).min(3)
        && now.replicas.len() < old.isr.len();
    let rules = [
        (
            "the last two replicas are known to be no stragglers",
            !drops_synced_copy || matches!(operation, Operation::ConfirmSync(_)),
        ),
        (
            "eligible replicas are replicas outside the ISR",
            now.election_state.eligible.iter().all(is_left),
        ),
        (
            "as many stay complete as a commit needs",
            !only_leave || now.isr_and_elr().count() >= kept,
        ),
        (
            "tombstones stay for a replica that is away",
            now.election_state.replicated_offset() <= old.election_state.replicated_offset()
                || old.is_fully_in_sync(),
        ),
    ];
    rules
        .into_iter()
        .find(|(_, holds)| !holds)
        .map(|(rule, _)| rule)
}
