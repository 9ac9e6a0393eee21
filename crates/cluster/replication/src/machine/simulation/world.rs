//! The nodes, the messages between them, and what can happen to both.

mod checks;
mod comparison;
mod operator;

use std::collections::VecDeque;
use std::time::Duration;

use env::random::Random as _;
use env::sim::SimRandom;
use metadata::SyncReplicas;
use records::{LeaderEpoch, Offset};

use super::controller::{AlterIsrError, AlterIsrRequest, Controller, node_id, node_index};
use super::model_log::{Entry, ModelLog};
use crate::machine::follower::{CommittedRecords, FetchPosition, FollowerAction, LeaderLogState};
use crate::machine::history::{LogComparison, compare_logs};
use crate::machine::leader::FollowerFetch;
use crate::machine::{EpochHistory as _, Replica, Role};

const LAG_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Node {
    is_up: bool,
    /// Counts processes. Nobody receives what was sent to an earlier one.
    process: u32,
    node_epoch: i64,
    /// The version of the metadata that it knows.
    version: usize,
    is_log_lost: bool,
    /// It lost its disk at some time, and may have stored more than it does now.
    was_log_lost: bool,
    replica: Replica,
    log: ModelLog,
    /// The high watermark on its disk.
    checkpoint: Offset,
    /// An old copy of its log and its saved high watermark.
    backup: Option<(ModelLog, Offset)>,
    /// Appended records whose producers wait.
    pending_acks: Vec<(Offset, LeaderEpoch, u32)>,
    /// Requests to the controller, in order.
    requests: VecDeque<AlterIsrRequest>,
    /// Records below this offset were compared with the committed ones.
    verified_end: i64,
    /// Its `min.insync.replicas`. Nodes hear of a change at different times.
    min_in_sync: usize,
}

#[derive(Clone, Debug)]
enum Message {
    Fetch {
        node: usize,
        node_epoch: i64,
        epoch: LeaderEpoch,
        offset: i64,
        stored_end: Offset,
        last_epoch: LeaderEpoch,
    },
    FetchResponse {
        epoch: LeaderEpoch,
        asked: FetchPosition,
        leader: LeaderLogState,
        entries: Vec<Entry>,
        /// See [`ModelLog::compacted`].
        compacted: i64,
    },
}

#[derive(Clone, Debug)]
struct Envelope {
    to: usize,
    to_process: u32,
    from: usize,
    from_process: u32,
    message: Message,
}

#[derive(Debug)]
pub struct World {
    random: SimRandom,
    is_verbose: bool,
    /// The topic is relaxed. Then crashes end the process only, and lose nothing.
    is_relaxed: bool,
    sync_replicas: SyncReplicas,
    /// Whether data directories are copied and restored, and replicas stay eligible. Some recorded
    /// seeds need a world without.
    has_operator: bool,
    /// Whether a node may run from an old copy without anybody noticing.
    may_fork: bool,
    /// It has happened. All that is promised then is that no replica removes committed records.
    is_forked: bool,
    now: Duration,
    nodes: Vec<Node>,
    controller: Controller,
    network: Vec<Envelope>,
    /// What any node has shown below its high watermark, by offset.
    committed: Vec<u32>,
    next_value: u32,
    summary: Summary,
}

impl World {
    /// A simulated cluster with one partition, whose size and settings follow from `seed`. With
    /// `has_operator`, it also has backups, restores, power cuts and compaction.
    pub fn new(seed: u64, is_verbose: bool, has_operator: bool) -> World {
        let mut world = World {
            random: SimRandom::new(seed),
            is_verbose,
            is_relaxed: false,
            sync_replicas: SyncReplicas::All,
            has_operator,
            may_fork: seed % 8 == 7,
            is_forked: false,
            now: Duration::ZERO,
            nodes: Vec::new(),
            controller: Controller::new(3),
            network: Vec::new(),
            committed: Vec::new(),
            next_value: 0,
            summary: Summary::default(),
        };

        let node_count = 3 + world.random_below(3);
        world.is_relaxed = world.random_below(4) == 0;
        let mut min_in_sync = 1 + world.random_below(2);
        world.controller = Controller::new(node_count);
        if has_operator && seed.is_multiple_of(2) {
            world.is_relaxed = false;
            world.sync_replicas = SyncReplicas::Majority;
            world.controller.compares_logs = true;
            min_in_sync = 2;
        }
        world.controller.min_in_sync = if has_operator { min_in_sync } else { 1 };

        for node in 0..node_count {
            let mut replica = Replica::new(node_id(node), Offset::ZERO);
            replica.set_sync_replicas(world.sync_replicas);
            world.nodes.push(Node {
                is_up: true,
                process: 0,
                node_epoch: 0,
                version: 0,
                is_log_lost: false,
                was_log_lost: false,
                replica,
                log: ModelLog::default(),
                checkpoint: Offset::ZERO,
                backup: None,
                pending_acks: Vec::new(),
                requests: VecDeque::new(),
                verified_end: 0,
                min_in_sync,
            });
            world.nodes[node].replica.set_min_in_sync(min_in_sync);
            world.apply_metadata(node, 0);
        }
        world
    }

    pub fn summary(&self) -> Summary {
        Summary {
            elections: self.controller.elections,
            ..self.summary
        }
    }

    fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        self.random.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn random_below(&self, below: usize) -> usize {
        usize::try_from(self.random() % u64::try_from(below).unwrap()).unwrap()
    }

    /// Applies one random event to a random node, and checks the invariants.
    pub fn step(&mut self) -> Result<(), String> {
        let node = self.random_below(self.nodes.len());
        let event = self.random_below(if self.has_operator { 118 } else { 102 });
        if self.is_verbose {
            println!("{event:3} at {node}: {}", self.describe(node));
        }

        match event {
            0..15 => self.append(node),
            15..35 => self.sync(node),
            35..55 => self.send_fetch(node),
            55..80 => self.deliver_any()?,
            80..86 => self.apply_newer_metadata(node),
            86..89 => self.request_isr_change(node),
            89..92 => self.handle_isr_request(node),
            92 => self.nodes[node].replica.on_isr_change_unanswered(),
            93 => self.tick(node),
            94 => self.delete_records(node),
            95 => self.crash(node),
            96 => self.restart(node)?,
            97 => self.controller.fence(node),
            98 if self.nodes[node].is_up => self.controller.unfence(node),
            99 => self.controller.move_leadership(node),
            100 => self.apply_stale_metadata(node),
            101 => self.change_min_in_sync(node),
            102..105 => self.save_high_watermark(node),
            105 | 106 => self.back_up(node),
            107 => self.restore(node)?,
            108 if self.random_below(4) == 0 => self.cut_power(node)?,
            109..112 => self.compact(node),
            112 | 113 => (0..3).try_for_each(|_| self.run_without_failures(true))?,
            114 | 115 => self.elect_by_comparison(),
            116 | 117 => self.run_with_stalled_disk(node)?,
            _ => {}
        }
        self.check(node)
    }

    /// One line about a node for the verbose output: its role, its offsets, and the controller's
    /// view of the partition.
    fn describe(&self, node: usize) -> String {
        let Node {
            is_up,
            log,
            replica,
            ..
        } = &self.nodes[node];
        let start = log.start();
        let durable = log.durable();
        let end = log.end();
        let epoch = replica.leader_epoch();
        let high_watermark = replica.high_watermark();
        let role = match (is_up, replica.role()) {
            (false, _) => "down",
            (true, Role::Leader(_)) => "leader",
            (true, Role::Follower(_)) => "follower",
            (true, Role::None) => "none",
        };

        let image = &self.controller.latest().image;
        format!(
            "{role} in {epoch}, {start}..{high_watermark}..{durable}..{end}; leader {:?} in {}, isr {:?}",
            image.leader, image.leader_epoch, image.isr
        )
    }

    /// A producer appends one record, if `node` is a running leader, and waits for its
    /// acknowledgement.
    fn append(&mut self, node: usize) {
        let value = self.next_value;
        let Node {
            is_up: true,
            replica,
            log,
            pending_acks: waits,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        if !matches!(replica.role(), Role::Leader(_)) {
            return;
        }

        log.push(Entry {
            epoch: replica.leader_epoch(),
            value,
        });
        waits.push((Offset(log.end()), replica.leader_epoch(), value));
        self.next_value += 1;
        if self.is_relaxed {
            replica.on_stored(Offset(log.end()));
        }
    }

    fn sync(&mut self, node: usize) {
        let Node {
            is_up: true,
            replica,
            log,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        log.sync();
        replica.on_stored(Offset(log.durable()));
    }

    /// A follower sends a fetch to its leader, once it has stored all its records. One that may be
    /// a straggler does not wait for that.
    fn send_fetch(&mut self, node: usize) {
        let Node {
            is_up: true,
            replica,
            log,
            ..
        } = &self.nodes[node]
        else {
            return;
        };
        let Role::Follower(follower) = replica.role() else {
            return;
        };
        let ends = log.ends(self.is_relaxed);
        if ends.stored_end < ends.log_end && self.sync_replicas == SyncReplicas::All {
            return;
        }

        let message = Message::Fetch {
            node,
            node_epoch: self.nodes[node].node_epoch,
            epoch: replica.leader_epoch(),
            offset: log.end(),
            stored_end: ends.stored_end,
            last_epoch: log.last_epoch(),
        };
        self.send(node, node_index(follower.leader()), message);
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let from_process = self.nodes[from].process;
        let to_process = self.nodes[to].process;
        self.network.push(Envelope {
            to,
            to_process,
            from,
            from_process,
            message,
        });
    }

    /// Delivers, loses or repeats any of the messages that are under way.
    fn deliver_any(&mut self) -> Result<(), String> {
        if self.network.is_empty() {
            return Ok(());
        }
        let index = self.random_below(self.network.len());
        match self.random_below(10) {
            0 => {
                self.network.swap_remove(index);
                Ok(())
            }
            1 => self.deliver(self.network[index].clone()),
            _ => {
                let envelope = self.network.swap_remove(index);
                self.deliver(envelope)
            }
        }
    }

    /// Hands a message to its receiver, and checks that node. A message for a process that has
    /// ended is lost.
    fn deliver(&mut self, envelope: Envelope) -> Result<(), String> {
        let Envelope {
            to,
            to_process,
            from,
            from_process,
            message,
        } = envelope;
        if !self.nodes[to].is_up || self.nodes[to].process != to_process {
            return Ok(());
        }

        match message {
            Message::Fetch { .. } => {
                if let Some(response) = self.handle_fetch(to, &message)
                    && self.nodes[from].process == from_process
                {
                    self.send(to, from, response);
                }
            }
            Message::FetchResponse {
                epoch,
                asked: fetch_position,
                leader,
                entries,
                compacted,
            } => {
                self.handle_fetch_response(
                    to,
                    epoch,
                    fetch_position,
                    &leader,
                    &entries,
                    compacted,
                )?;
            }
        }
        self.check(to)
    }

    /// The leader's response to a fetch, as in `Partition::read_for_follower`. `None` if the node
    /// does not lead in that epoch, or the follower is ahead of it.
    fn handle_fetch(&mut self, leader: usize, fetch: &Message) -> Option<Message> {
        let Message::Fetch {
            node,
            node_epoch,
            epoch,
            offset,
            stored_end,
            last_epoch,
        } = *fetch
        else {
            return None;
        };

        let count = 1 + self.random_below(4);
        let Node {
            replica,
            log,
            version,
            ..
        } = &mut self.nodes[leader];
        let is_alive = self.controller.versions[*version].nodes[node] == (node_epoch, true);
        if replica.leader_epoch() != epoch || !matches!(replica.role(), Role::Leader(_)) {
            return None;
        }

        let mut diverging = None;
        let mut entries = Vec::new();
        match compare_logs(log, epoch, Offset(offset), last_epoch) {
            LogComparison::Matches => {
                let follower_fetch = FollowerFetch {
                    node: node_id(node),
                    broker_epoch: node_epoch,
                    offset: stored_end,
                    written_end: Offset(offset),
                    is_alive,
                    starts_after_leader: false,
                };
                replica.on_follower_fetch(follower_fetch, Offset(log.end()));
                entries = log.read_from(offset, count);
            }
            LogComparison::BeforeStart => {}
            LogComparison::Diverges(epoch, end) => diverging = Some((epoch, end)),
            LogComparison::Ahead => return None,
        }

        let high_watermark = replica.high_watermark();
        let leader = LeaderLogState {
            high_watermark,
            log_start: Offset(log.start()),
            diverging,
        };
        Some(Message::FetchResponse {
            epoch,
            asked: FetchPosition {
                log_end: Offset(offset),
                last_epoch,
            },
            leader,
            entries,
            compacted: log.compacted,
        })
    }

    /// Applies a fetch response to a follower, as in `Partition::apply_fetch_response`. Fails if
    /// the follower would lose committed records or miss tombstones.
    fn handle_fetch_response(
        &mut self,
        node: usize,
        epoch: LeaderEpoch,
        fetch_position: FetchPosition,
        leader: &LeaderLogState,
        entries: &[Entry],
        compacted: i64,
    ) -> Result<(), String> {
        let Node {
            replica,
            log,
            verified_end: compared,
            checkpoint: saved,
            ..
        } = &mut self.nodes[node];
        if replica.leader_epoch() != epoch {
            return Ok(());
        }

        let (action, _) =
            replica.on_fetch_response(log, fetch_position, leader, CommittedRecords::Keep);
        match action {
            FollowerAction::Append if entries.is_empty() => {}
            FollowerAction::Append => {
                if log.start() == log.end() {
                    log.compacted = compacted;
                } else if log.end() < compacted && log.compacted < compacted && !self.is_forked {
                    return Err(format!(
                        "node {node} keeps records whose tombstones below {compacted} are gone"
                    ));
                }
                entries.iter().for_each(|entry| log.push_copied(*entry));
            }
            FollowerAction::Truncate(to) | FollowerAction::QuarantineAndTruncate(to)
                if to < replica.high_watermark() =>
            {
                return Err(format!(
                    "node {node} removes committed records from {to} on"
                ));
            }
            FollowerAction::Truncate(to) | FollowerAction::QuarantineAndTruncate(to) => {
                log.truncate(to.0);
            }
            FollowerAction::TruncateFully(log_start) => log.restart_at(log_start.0),
            FollowerAction::KeepCommitted(_) if self.is_forked => {
                self.summary.disputes += 1;
                self.controller.depose_leader(epoch);
                return Ok(());
            }
            FollowerAction::KeepCommitted(end) => {
                return Err(format!(
                    "node {node} has committed records that end at {end} at its leader"
                ));
            }
            FollowerAction::Ignore => return Ok(()),
        }

        if action != FollowerAction::Append {
            self.summary.truncations += u64::from(matches!(action, FollowerAction::Truncate(_)));
            self.summary.restarts += u64::from(matches!(action, FollowerAction::TruncateFully(_)));
            *saved = replica
                .on_truncated(Offset(log.start()), Offset(log.end()))
                .min(*saved);
            *compared = log.start();
        } else if self.is_relaxed {
            replica.on_stored(Offset(log.end()));
        }

        let start = leader.log_start.0.min(replica.high_watermark().0);
        log.advance_start(start);
        Ok(())
    }

    /// A running node applies a random newer version of the metadata.
    fn apply_newer_metadata(&mut self, node: usize) {
        let latest = self.controller.versions.len() - 1;
        let applied = self.nodes[node].version;
        if self.nodes[node].is_up && applied < latest {
            // A node may see several changes as one.
            self.apply_metadata(node, applied + 1 + self.random_below(latest - applied));
        }
    }

    fn apply_metadata(&mut self, node: usize, version: usize) {
        let image = &self.controller.versions[version].image;
        let Node {
            replica,
            log,
            version: applied,
            ..
        } = &mut self.nodes[node];
        *applied = version;
        replica.apply_metadata(image, Some(log.ends(self.is_relaxed)));
        if matches!(replica.role(), Role::Leader(_)) {
            log.begin_epoch(replica.leader_epoch());
        }
    }

    /// Hands a node a stale version of the metadata, which it has to ignore.
    fn apply_stale_metadata(&mut self, node: usize) {
        let old = self.random_below(self.nodes[node].version + 1);
        let Node {
            is_up: true,
            replica,
            log,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        replica.apply_metadata(
            &self.controller.versions[old].image,
            Some(log.ends(self.is_relaxed)),
        );
    }

    /// Changes `min.insync.replicas` either on the controller or on one node, as they hear of a
    /// change at different times.
    fn change_min_in_sync(&mut self, node: usize) {
        let count = 1 + self.random_below(3);
        if self.has_operator && self.random_below(2) == 0 {
            return self.controller.set_min_in_sync(count);
        }
        let Node {
            is_up: true,
            replica,
            min_in_sync,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        *min_in_sync = count;
        replica.set_min_in_sync(count);
    }

    /// A running leader queues a request for another ISR, if it needs one.
    fn request_isr_change(&mut self, node: usize) {
        let Node {
            is_up: true,
            replica,
            version,
            requests,
            node_epoch,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };

        let nodes = &self.controller.versions[*version].nodes;
        let is_eligible = |node, epoch| nodes[node_index(node)] == (epoch, true);
        if let Some(members) = replica.propose_isr(is_eligible) {
            requests.push_back(AlterIsrRequest {
                node,
                node_epoch: *node_epoch,
                leader_epoch: replica.leader_epoch(),
                partition_epoch: replica.partition_epoch(),
                members,
            });
        }
    }

    /// The controller handles the node's oldest request for another ISR. The response may be lost.
    fn handle_isr_request(&mut self, node: usize) {
        let is_lost = self.random_below(4) == 0;
        let Some(request) = self.nodes[node].requests.pop_front() else {
            return;
        };
        let result = self.controller.alter_isr(&request);
        let Node {
            is_up,
            replica,
            node_epoch,
            ..
        } = &mut self.nodes[node];
        let request_epochs = (
            request.node_epoch,
            request.leader_epoch,
            request.partition_epoch,
        );
        if !*is_up
            || request_epochs
                != (
                    *node_epoch,
                    replica.leader_epoch(),
                    replica.partition_epoch(),
                )
        {
            return;
        }

        match result {
            _ if is_lost => replica.on_isr_change_unanswered(),
            Err(AlterIsrError::Ineligible) => {
                replica.on_isr_change_rejected();
            }
            // The node learns the outcome from the metadata.
            Ok(()) | Err(AlterIsrError::Stale) => {}
        }
    }

    fn tick(&mut self, node: usize) {
        self.now += Duration::from_secs(u64::try_from(self.random_below(8)).unwrap());
        if self.nodes[node].is_up {
            let end = Offset(self.nodes[node].log.end());
            self.nodes[node]
                .replica
                .check_follower_lag(self.now, LAG_MAX, end);
        }
    }

    /// A client deletes some committed records from the front of the log, if `node` is a running
    /// leader.
    fn delete_records(&mut self, node: usize) {
        let high_watermark = self.nodes[node].replica.high_watermark().0;
        let start = self.nodes[node].log.start();
        let is_leader = matches!(self.nodes[node].replica.role(), Role::Leader(_));
        if self.nodes[node].is_up && is_leader && high_watermark > start {
            let to = start + i64::try_from(self.random_below(8)).unwrap();
            self.nodes[node].log.advance_start(to.min(high_watermark));
        }
    }

    /// Kills a node. It loses its unsynced records, and sometimes its whole disk if another replica
    /// has all committed records.
    fn crash(&mut self, node: usize) {
        let loses_disk = self.random_below(8) == 0;
        let has_other = self.has_other_copy(node);
        let committed_end = self.committed_end();
        let Node {
            is_up,
            log,
            checkpoint: saved,
            pending_acks: waits,
            is_log_lost,
            was_log_lost,
            ..
        } = &mut self.nodes[node];
        if !std::mem::replace(is_up, false) {
            return;
        }

        waits.clear();
        if loses_disk && has_other {
            *log = ModelLog::default();
            *saved = Offset::ZERO;
            *is_log_lost = true;
            *was_log_lost = true;
        } else if !self.is_relaxed {
            let is_straggler = log.durable() < committed_end && committed_end <= log.end();
            self.summary.straggler_losses += u64::from(is_straggler);
            log.crash();
        }
    }

    /// Starts a new process of the node, with its log and its checkpointed high watermark.
    fn restart(&mut self, node: usize) -> Result<(), String> {
        if self.nodes[node].is_up {
            // A process that dies and is back before anybody notices.
            self.crash(node);
        }

        self.controller.register(node, self.nodes[node].is_log_lost);
        let node_epoch = self.controller.latest().nodes[node].0;
        let restarted = &mut self.nodes[node];
        restarted.is_up = true;
        restarted.is_log_lost = false;
        restarted.process += 1;
        restarted.node_epoch = node_epoch;
        restarted.log.sync();
        restarted.verified_end = 0;
        restarted.replica = Replica::new(node_id(node), Offset(restarted.log.start()))
            .with_checkpoint(restarted.checkpoint);
        restarted.replica.set_min_in_sync(restarted.min_in_sync);
        restarted.replica.set_sync_replicas(self.sync_replicas);
        self.apply_metadata(node, self.controller.versions.len() - 1);
        self.check_restored_checkpoint(node)
    }

    /// Ends all failures. Then all replicas have to become equal and in sync, and records have to
    /// be acknowledged.
    pub fn recover(&mut self) -> Result<(), String> {
        self.network.clear();
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_up {
                self.controller.unfence(node);
            } else {
                self.restart(node)?;
            }
        }

        if self.controller.latest().image.isr.is_empty() || self.is_forked {
            // The last complete replica lost its disk, or there are two histories. Only a person
            // helps.
            return Ok(());
        }

        let acknowledged = self.summary.acknowledged;
        let mut recovered = Ok(());
        for iteration in 0..100 {
            self.run_without_failures(iteration < 6)?;
            recovered = self.check_recovered(acknowledged);
            if recovered.is_ok() {
                break;
            }
        }
        recovered
    }

    /// Lets each running node apply the metadata, sync, fetch and update the ISR once, without any
    /// failure. With `appends`, the leader also takes a record.
    fn run_without_failures(&mut self, appends: bool) -> Result<(), String> {
        self.run_round(appends, None)
    }

    /// Runs the cluster for a while in which `stalled_node` syncs nothing.
    fn run_with_stalled_disk(&mut self, stalled_node: usize) -> Result<(), String> {
        (0..3).try_for_each(|_| self.run_round(true, Some(stalled_node)))
    }

    fn run_round(&mut self, appends: bool, stalled_node: Option<usize>) -> Result<(), String> {
        self.elect_by_comparison();
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_up {
                continue;
            }

            self.apply_metadata(node, self.controller.versions.len() - 1);
            if self.is_verbose {
                println!("calm, {node}: {}", self.describe(node));
            }
            if appends {
                self.append(node);
            }

            if stalled_node != Some(node) {
                self.sync(node);
            }
            self.send_fetch(node);
            while let Some(envelope) = self.network.pop() {
                self.deliver(envelope)?;
            }

            self.now += Duration::from_millis(200);
            let end = Offset(self.nodes[node].log.end());
            self.nodes[node]
                .replica
                .check_follower_lag(self.now, LAG_MAX, end);
            self.request_isr_change(node);
            while !self.nodes[node].requests.is_empty() {
                self.handle_isr_request(node);
            }
            self.check(node)?;
        }
        Ok(())
    }
}

/// What happened in a schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// Depends on every step.
    hash: u64,
    pub(super) acknowledged: u64,
    pub(super) elections: u64,
    pub(super) truncations: u64,
    pub(super) restarts: u64,
    pub(super) disputes: u64,
    /// How often a crash took committed records from a replica.
    pub(super) straggler_losses: u64,
    pub(super) comparisons: u64,
}
