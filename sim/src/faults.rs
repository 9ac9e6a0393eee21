//! Decides when faults begin and end. Each seed has its own pace.

mod damage;
mod fault;
mod straggler;

use std::time::Duration;

use anyhow::Result;

use self::fault::ActiveFault;
use crate::plan::{FaultKind, Site};
use crate::world::World;
use crate::{history, random, replicas};

/// The shortest rollback of a disk that the other nodes notice. A node raises its incarnation
/// number once a second, and they have to hear of that.
const NOTICEABLE_ROLLBACK: Duration = Duration::from_secs(2);

/// Begins and heals the faults of a run.
pub(crate) struct FaultInjector {
    enabled_kinds: Vec<FaultKind>,
    interval_ms_max: u64,
    active_faults: Vec<ActiveFault>,
    /// A node has lost data or is new, so the cluster may not tolerate the failure of another one.
    has_incomplete_node: bool,
    snapshots_taken_at: Duration,
}

impl FaultInjector {
    /// Draws the longest interval between two faults. If the plan can roll a disk back, it also
    /// takes a snapshot of each disk.
    pub(crate) fn new(world: &mut World) -> FaultInjector {
        let enabled_kinds = world.plan.faults.clone();
        if enabled_kinds.contains(&FaultKind::Restore) {
            world
                .hosts
                .values_mut()
                .for_each(crate::host::Host::take_snapshot);
        }

        let interval_ms_max = world.plan.faulty_time.as_secs() * random::pick(&[50, 100, 200, 400]);
        FaultInjector {
            enabled_kinds,
            interval_ms_max,
            active_faults: Vec::new(),
            has_incomplete_node: false,
            snapshots_taken_at: world.now(),
        }
    }

    /// Runs the simulation for the plan's fault phase. Begins random faults on random nodes, and
    /// heals each when its time is over.
    pub(crate) fn run(&mut self, world: &mut World) -> Result<()> {
        let end = world.now() + world.plan.faulty_time;
        let mut next_fault_at = world.now() + random::millis(0..=self.interval_ms_max);

        while world.now() < end {
            let now = world.now();
            if next_fault_at <= now {
                let node = random::pick(&Vec::from_iter(world.hosts.keys().copied()));
                self.try_inject(world, random::pick(&self.enabled_kinds), node)?;
                next_fault_at = now + random::millis(0..=self.interval_ms_max);
            }
            self.heal_matching(world, |fault| fault.ends_at <= now)?;
            world.run_for(random::millis(1..=10))?;
        }
        Ok(())
    }

    /// Heals all faults except one that the main cluster has to tolerate, so that the caller can
    /// check that a majority serves clients. Returns the node of that fault, or `None` if all
    /// faults are healed.
    pub(crate) fn heal_all_but_one(&mut self, world: &mut World) -> Result<Option<usize>> {
        let remaining_fault = self
            .active_faults
            .iter()
            .position(|fault| fault.kind.is_tolerated() && Site::of(fault.node) == Site::Main);
        // The cluster may need all its other nodes while one lacks data.
        let remaining_fault = remaining_fault
            .filter(|_| !self.has_incomplete_node)
            .map(|index| self.active_faults.remove(index));

        self.heal_all(world)?;
        self.active_faults.extend(remaining_fault);
        Ok(self.active_faults.first().map(|fault| fault.node))
    }

    pub(crate) fn heal_all(&mut self, world: &mut World) -> Result<()> {
        self.heal_matching(world, |_| true)
    }

    fn heal_matching(
        &mut self,
        world: &mut World,
        is_due: impl Fn(&ActiveFault) -> bool,
    ) -> Result<()> {
        self.active_faults
            .extract_if(.., |fault| is_due(fault))
            .try_for_each(|fault| fault.heal(world))
    }

    /// Injects a fault of `kind` on `node`, or on all nodes if it is a blackout. Skips each node on
    /// which the fault is not allowed now.
    fn try_inject(&mut self, world: &mut World, kind: FaultKind, node: usize) -> Result<()> {
        let targets = world
            .hosts
            .keys()
            .copied()
            .filter(|other| *other == node || kind == FaultKind::Blackout);
        let targets = Vec::from_iter(targets.filter(|node| self.is_allowed(world, kind, *node)));
        if !targets.is_empty() {
            history::increment("faults");
        }
        targets
            .into_iter()
            .try_for_each(|node| self.inject(world, kind, node))
    }

    /// Injects a fault on one node, for a random duration. For a rollback of the disk, it runs the
    /// simulation until the node is in sync again, so that no other fault begins meanwhile.
    fn inject(&mut self, world: &mut World, kind: FaultKind, node: usize) -> Result<()> {
        if kind == FaultKind::Straggler {
            return self.cut_power_of_straggler(world, node);
        }

        // A run destroys data at most once, and has at most one clock jump and one new node.
        if kind.destroys_data() {
            self.enabled_kinds.retain(|other| !other.destroys_data());
        }
        if matches!(kind, FaultKind::WrongClock | FaultKind::Join) {
            self.enabled_kinds.retain(|other| *other != kind);
        }
        self.has_incomplete_node |= kind.destroys_data() || kind == FaultKind::Join;

        // Most faults last about as long as the pauses between them, so the cluster also gets to
        // work.
        let duration = random::millis(
            20..=random::pick(&[
                self.interval_ms_max / 4,
                self.interval_ms_max,
                3_000,
                self.interval_ms_max * 4,
            ]),
        );
        // The isolation has to last until the node is fenced.
        let duration = if kind == FaultKind::HeldRequests {
            random::millis(2_500..=6_000)
        } else {
            duration
        };
        self.active_faults
            .push(ActiveFault::begin(world, kind, node, duration)?);

        if kind == FaultKind::Restore {
            let is_noticeable = world.now() >= self.snapshots_taken_at + NOTICEABLE_ROLLBACK;
            // Only running nodes can tell that a disk was rolled back.
            world.run_for(duration)?;
            if !is_noticeable {
                // The node would vote without the metadata that it has confirmed. So it starts
                // last, as the runbook says.
                world.run_until("the others serve alone", |world| {
                    replicas::check_fenced(world, node)
                })?;
            }
            self.heal_all(world)?;
            world.run_until("the restored node is in sync", replicas::check_in_sync)?;
            self.has_incomplete_node = world.plan.faults.contains(&FaultKind::Join);
        }
        Ok(())
    }

    /// Whether a fault of `kind` may begin on `node` now. A node cannot have the same fault twice,
    /// or two faults that end its process.
    fn is_allowed(&self, world: &World, kind: FaultKind, node: usize) -> bool {
        // The other replicas must have all the data that this fault destroys.
        if kind.destroys_data() || kind == FaultKind::Straggler {
            return self.active_faults.is_empty() && replicas::check_in_sync(world).is_ok();
        }
        // A node cannot create its data directory on a full disk.
        if kind == FaultKind::FullDisk
            && self.has_incomplete_node
            && world.hosts[&node].gateway().is_none()
        {
            return false;
        }

        let clashes =
            |other: FaultKind| other == kind || (other.ends_process() && kind.ends_process());
        !self
            .active_faults
            .iter()
            .any(|fault| fault.node == node && clashes(fault.kind))
    }
}
