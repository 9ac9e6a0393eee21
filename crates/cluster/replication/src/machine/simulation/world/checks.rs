//! What has to hold after each step, and after all failures have ended.

use super::{Node, World, index};
use crate::machine::is_committed;

impl World {
    /// Checks everything that the last event at `node` may have changed.
    pub(super) fn check(&mut self, node: usize) -> Result<(), String> {
        self.summary.hash = self.summary.hash.rotate_left(5).wrapping_mul(0x9e37_79b9_7f4a_7c15)
            ^ u64::try_from(self.nodes[node].log.end()).unwrap()
            ^ u64::try_from(self.nodes[node].replica.high_watermark().0).unwrap() << 20;
        if self.is_forked {
            return Ok(());
        }

        self.check_high_watermark(node)?;
        self.check_waits(node)?;
        let image = &self.controller.now().image;
        let committed = i64::try_from(self.committed.len()).unwrap();
        for member in image.complete().map(index) {
            let Node { log, is_log_lost, .. } = &self.nodes[member];
            let held = log.ends(self.is_relaxed).held.0;
            if !is_log_lost && held < committed {
                return Err(format!(
                    "node {member} may lead and holds {held} records of {committed} committed ones"
                ));
            }
        }
        Ok(())
    }

    /// A new process knows as much to be committed as its predecessor has saved.
    pub(super) fn check_remembered(&self, node: usize) -> Result<(), String> {
        let Node { replica, saved, log, .. } = &self.nodes[node];
        match replica.high_watermark() {
            now if now.0 < saved.0.min(log.end()) => {
                Err(format!("node {node} saved {saved}, and starts at {now}"))
            }
            _ => Ok(()),
        }
    }

    /// All nodes show the same records below their high watermarks, for ever.
    fn check_high_watermark(&mut self, node: usize) -> Result<(), String> {
        let Node { is_up: true, log, replica, compared, .. } = &self.nodes[node] else {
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
                Some(known) if *known == value => {}
                Some(known) => {
                    return Err(format!(
                        "node {node} shows {value} at {offset}, where {known} was committed"
                    ));
                }
                None => {
                    self.committed.push(value);
                    let holds = |node: &&Node| {
                        let entry = node.log.get(offset);
                        let has_it = entry.is_some_and(|entry| entry.value == value);
                        (has_it && node.log.ends(self.is_relaxed).held.0 > offset)
                            || node.was_log_lost
                    };

                    let holders = self.nodes.iter().filter(holds).count();
                    if holders < self.nodes[node].min_in_sync {
                        return Err(format!(
                            "{holders} nodes hold offset {offset}, and it is committed"
                        ));
                    }
                }
            }
        }

        self.nodes[node].compared = high_watermark;
        Ok(())
    }

    /// An acknowledged record is committed at its offset.
    fn check_waits(&mut self, node: usize) -> Result<(), String> {
        let World { nodes, committed, summary, .. } = self;
        let Node { is_up: true, replica, waits, .. } = &mut nodes[node] else { return Ok(()) };
        let mut wrong = None;
        waits.retain(|(end, epoch, value)| {
            match is_committed(*end, *epoch, replica.high_watermark(), replica.epoch()) {
                Some(true) => {
                    let at = usize::try_from(end.0 - 1).unwrap();
                    if committed.get(at) != Some(value) {
                        wrong = Some((at, *value));
                    }
                    summary.acknowledged += 1;
                    false
                }
                Some(false) => false,
                None => true,
            }
        });
        wrong.map_or(Ok(()), |(at, value)| {
            Err(format!(
                "{value} was acknowledged at {at}, where {:?} was committed",
                committed.get(at)
            ))
        })
    }

    pub(super) fn check_recovered(&self, acknowledged: u64) -> Result<(), String> {
        let in_sync = &self.controller.now().image.isr;
        if in_sync.len() != self.nodes.len() {
            return Err(format!("after the recovery, only {in_sync:?} are in sync"));
        }
        if self.summary.acknowledged < acknowledged + 3 {
            return Err("after the recovery, records are not acknowledged".to_owned());
        }

        let end = self.nodes[0].log.end();
        for (node, it) in self.nodes.iter().enumerate() {
            if it.log.end() != end || it.replica.high_watermark().0 != end || !it.waits.is_empty() {
                return Err(format!("after the recovery: node {node}: {}", self.describe(node)));
            }
        }
        Ok(())
    }
}
