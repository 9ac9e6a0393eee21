//! What has to hold after each step, and after all failures have ended.

use metadata::SyncReplicas;

use super::{Node, World, node_index};
use crate::machine::is_committed;

impl World {
    /// Checks the invariants that the last event at `node` may have broken, including those of
    /// the electable replicas. Also adds the event to the hash of the
    /// schedule.
    pub(super) fn check(&mut self, node: usize) -> Result<(), String> {
        self.summary.hash = self
            .summary
            .hash
            .rotate_left(5)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            ^ u64::try_from(self.nodes[node].log.end()).unwrap()
            ^ u64::try_from(self.nodes[node].replica.high_watermark().0).unwrap() << 20;
        if self.is_forked {
            return Ok(());
        }

        self.check_high_watermark(node)?;
        self.check_acks(node)?;
        self.check_electable()
    }

    pub(super) fn committed_end(&self) -> i64 {
        i64::try_from(self.committed.len()).unwrap()
    }

    /// Checks that each replica that may lead without a comparison has all committed records, and
    /// that all electable replicas but the straggler have stored them.
    fn check_electable(&self) -> Result<(), String> {
        let image = &self.controller.latest().image;
        let committed_end = self.committed_end();
        let mut stragglers = Vec::new();
        for member in image.isr_and_elr() {
            let node = &self.nodes[node_index(member)];
            if node.is_log_lost {
                continue;
            }

            let ends = node.log.ends(self.is_relaxed);
            let may_lead =
                image.leader == Some(member) || !image.election_state.needs_log_comparison;
            if node.is_up && may_lead && ends.log_end.0 < committed_end {
                let log_end = ends.log_end;
                return Err(format!(
                    "node {member} may lead and has {log_end} records of {committed_end} committed ones"
                ));
            }
            if ends.stored_end.0 < committed_end {
                stragglers.push(member);
            }
        }

        let stragglers_max = usize::from(self.sync_replicas == SyncReplicas::Majority);
        if stragglers.len() > stragglers_max {
            return Err(format!(
                "{stragglers:?} may lead and have not stored all {committed_end} committed records"
            ));
        }
        Ok(())
    }

    /// Checks that a new process starts with at least the high watermark that its predecessor
    /// checkpointed.
    pub(super) fn check_restored_checkpoint(&self, node: usize) -> Result<(), String> {
        let Node {
            replica,
            checkpoint: saved,
            log,
            ..
        } = &self.nodes[node];
        match replica.high_watermark() {
            high_watermark if high_watermark.0 < saved.0.min(log.end()) => Err(format!(
                "node {node} saved {saved}, and starts at {high_watermark}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the records below the node's high watermark are the ones that any node has ever
    /// shown there, and that enough nodes have stored each newly committed one.
    fn check_high_watermark(&mut self, node: usize) -> Result<(), String> {
        let Node {
            is_up: true,
            log,
            replica,
            verified_end: compared,
            ..
        } = &self.nodes[node]
        else {
            return Ok(());
        };

        let high_watermark = replica.high_watermark().0;
        if high_watermark < log.start() || high_watermark > log.end() {
            let start = log.start();
            let end = log.end();
            return Err(format!(
                "high watermark {high_watermark} of node {node}, log {start}..{end}"
            ));
        }

        for offset in log.start().max(*compared)..high_watermark {
            let value = log.get(offset).unwrap().value;
            match self.committed.get(usize::try_from(offset).unwrap()) {
                Some(committed_value) if *committed_value == value => {}
                Some(committed_value) => {
                    return Err(format!(
                        "node {node} shows {value} at {offset}, where {committed_value} was committed"
                    ));
                }
                None => {
                    self.committed.push(value);
                    let has_stored = |node: &&Node| {
                        let entry = node.log.get(offset);
                        let has_record = entry.is_some_and(|entry| entry.value == value);
                        (has_record && node.log.ends(self.is_relaxed).stored_end.0 > offset)
                            || node.was_log_lost
                    };

                    let holders = self.nodes.iter().filter(has_stored).count();
                    if holders < self.nodes[node].min_in_sync {
                        return Err(format!(
                            "{holders} nodes hold offset {offset}, and it is committed"
                        ));
                    }
                }
            }
        }

        self.nodes[node].verified_end = high_watermark;
        Ok(())
    }

    /// Acknowledges the node's pending records that are committed, and checks that each is really
    /// the committed record at its offset.
    fn check_acks(&mut self, node: usize) -> Result<(), String> {
        let World {
            nodes,
            committed,
            summary,
            ..
        } = self;
        let Node {
            is_up: true,
            replica,
            pending_acks: waits,
            ..
        } = &mut nodes[node]
        else {
            return Ok(());
        };
        let mut mismatch = None;
        waits.retain(|(end, epoch, value)| {
            match is_committed(
                *end,
                *epoch,
                replica.high_watermark(),
                replica.leader_epoch(),
            ) {
                Some(true) => {
                    let offset = usize::try_from(end.0 - 1).unwrap();
                    if committed.get(offset) != Some(value) {
                        mismatch = Some((offset, *value));
                    }
                    summary.acknowledged += 1;
                    false
                }
                Some(false) => false,
                None => true,
            }
        });
        mismatch.map_or(Ok(()), |(offset, value)| {
            Err(format!(
                "{value} was acknowledged at {offset}, where {:?} was committed",
                committed.get(offset)
            ))
        })
    }

    /// Checks that all replicas are in sync and equal, and that at least three more records than
    /// `acknowledged` were acknowledged.
    pub(super) fn check_recovered(&self, acknowledged: u64) -> Result<(), String> {
        let in_sync = &self.controller.latest().image.isr;
        if in_sync.len() != self.nodes.len() {
            return Err(format!("after the recovery, only {in_sync:?} are in sync"));
        }
        if self.summary.acknowledged < acknowledged + 3 {
            return Err("after the recovery, records are not acknowledged".to_owned());
        }

        let end = self.nodes[0].log.end();
        for (node, state) in self.nodes.iter().enumerate() {
            if state.log.end() != end
                || state.replica.high_watermark().0 != end
                || !state.pending_acks.is_empty()
            {
                return Err(format!(
                    "after the recovery: node {node}: {}",
                    self.describe(node)
                ));
            }
        }
        Ok(())
    }
}
