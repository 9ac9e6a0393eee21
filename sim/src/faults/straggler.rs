//! The fault that aims at commits without one replica's sync: that replica loses what it had only
//! written, while the replicas that have synced it may be away too.

use anyhow::Result;
use env::sim::CrashLoss;

use super::FaultInjector;
use super::fault::ActiveFault;
use crate::plan::{FaultKind, Site};
use crate::world::World;
use crate::{history, random};

impl FaultInjector {
    /// Hangs the disk of `straggler` for a moment, and then cuts the power of one, two or all hosts
    /// of its cluster. They return in a random order, and one of the others may have lost its disk.
    pub(super) fn cut_power_of_straggler(
        &mut self,
        world: &mut World,
        straggler: usize,
    ) -> Result<()> {
        let stall_time = random::millis(30..=900);
        let stall = ActiveFault::begin(world, FaultKind::Straggler, straggler, stall_time)?;
        world.run_for(stall_time)?;
        if lacks_committed_records(world, straggler) {
            history::increment("straggler_losses");
        }
        world.host(straggler).kill(CrashLoss::Everything);
        stall.heal(world)?;

        let is_peer = |node: &usize| *node != straggler && Site::of(*node) == Site::of(straggler);
        let mut others = Vec::from_iter(world.hosts.keys().copied().filter(is_peer));
        let first = random::below(others.len());
        others.rotate_left(first);
        others.truncate(random::pick(&[0, 1, usize::MAX, usize::MAX]));

        let may_wipe = !self.has_incomplete_node && self.enabled_kinds.contains(&FaultKind::Wipe);
        if may_wipe && let Some(node) = others.pop() {
            self.inject(world, FaultKind::Wipe, node)?;
        }
        for node in others.into_iter().chain([straggler]) {
            self.inject(world, FaultKind::Blackout, node)?;
        }
        Ok(())
    }
}

/// Whether a leader has committed records that `node` has written, but not synced.
fn lacks_committed_records(world: &World, node: usize) -> bool {
    let partitions_of = |node: &usize| {
        let topics = world.hosts[node]
            .gateway()
            .map(|gateway| gateway.internal_client().replicas.topics.topics());
        Vec::from_iter(
            topics
                .iter()
                .flatten()
                .flat_map(|topic| topic.local_partitions()),
        )
    };
    let replicas = partitions_of(&node);
    let mut all_replicas = world.hosts.keys().flat_map(partitions_of);
    all_replicas.any(|other| {
        let committed_end = other.high_watermark();
        replicas.iter().any(|replica| {
            let has_written = replica
                .log_if_open()
                .is_some_and(|log| log.log_end() >= committed_end);
            replica.id() == other.id() && has_written && replica.stored_end() < committed_end
        })
    })
}
