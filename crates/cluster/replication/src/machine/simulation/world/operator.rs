//! What happens to data directories: backups, restores, power cuts, and compaction.

use records::Offset;

use super::{Node, World, node_index};

impl World {
    /// Whether another complete replica has stored all committed records.
    pub(super) fn has_other_copy(&self, node: usize) -> bool {
        let mut others = self
            .controller
            .latest()
            .image
            .isr_and_elr()
            .map(node_index)
            .filter(|other| *other != node);
        others.any(|other| {
            let Node {
                log, is_log_lost, ..
            } = &self.nodes[other];
            !is_log_lost && log.ends(self.is_relaxed).stored_end.0 >= self.committed_end()
        })
    }

    pub(super) fn save_high_watermark(&mut self, node: usize) {
        if let Node {
            is_up: true,
            replica,
            checkpoint: saved,
            ..
        } = &mut self.nodes[node]
        {
            *saved = replica.high_watermark_to_checkpoint();
        }
    }

    /// Copies the node's data directory as a crash would leave it, whether or not the node runs.
    pub(super) fn back_up(&mut self, node: usize) {
        let Node {
            is_log_lost: false,
            log,
            checkpoint: saved,
            backup,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        let mut copy = log.clone();
        if !self.is_relaxed {
            copy.crash();
        }
        *backup = Some((copy, *saved));
    }

    /// Kills the node, and replaces its data directory with its backup.
    pub(super) fn restore(&mut self, node: usize) -> Result<(), String> {
        let Some((copy, saved)) = self.nodes[node].backup.clone() else {
            return Ok(());
        };
        if !self.may_fork && !self.has_other_copy(node) {
            return Ok(());
        }

        self.crash(node);
        if self.may_fork {
            // Nobody notices the old copy, and it is the last in sync, so it will lead.
            self.is_forked = true;
            (0..self.nodes.len())
                .filter(|other| *other != node)
                .for_each(|other| self.controller.fence(other));
        }

        let restored = &mut self.nodes[node];
        restored.log = copy;
        restored.checkpoint = saved;
        restored.is_log_lost = !self.may_fork;
        restored.was_log_lost = true;
        if self.random_below(2) == 0 {
            self.restart(node)
        } else {
            Ok(())
        }
    }

    /// All nodes crash, and all but `off` start again.
    pub(super) fn cut_power(&mut self, off: usize) -> Result<(), String> {
        (0..self.nodes.len()).for_each(|node| self.crash(node));
        (0..self.nodes.len())
            .filter(|node| *node != off)
            .try_for_each(|node| self.restart(node).and_then(|()| self.check(node)))?;
        self.controller.fence(off);
        Ok(())
    }

    /// Removes tombstones as far as the metadata allows. A leader then reports what all have stored
    /// to the controller, as the new limit for that.
    pub(super) fn compact(&mut self, node: usize) {
        let image = &self.controller.latest().image;
        let newest = self.controller.versions.len() - 1;
        let Node {
            is_up: true,
            replica,
            log,
            version,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        if *version == newest && image.is_fully_in_sync() {
            log.compacted = log
                .compacted
                .max(image.election_state.replicated_offset().0.min(log.end()));
        }
        if let Some(end) = replica.fully_stored_end().filter(|end| *end > Offset::ZERO) {
            self.controller.settle(end);
        }
    }
}
