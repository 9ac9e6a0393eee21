//! Decides when faults begin and end. Each seed has its own pace.

mod damage;
mod fault;

use std::time::Duration;

use anyhow::Result;

use self::fault::Fault;
use crate::plan::Site;
use crate::world::World;
use crate::{dice, history, replicas};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The node stops in order, and is killed if that takes too long.
    Stop,
    /// The process dies, and its kernel closes its connections.
    Kill,
    /// The host falls silent, and loses unsynced writes. Half of these cuts interrupt a write or a sync.
    PowerCut,
    /// A power cut of all hosts.
    Blackout,
    Freeze,
    /// The wall clock jumps.
    WrongClock,
    /// A kill after which the node has an empty disk.
    Wipe,
    /// A kill after which the node has a snapshot of its disk from before the first fault.
    Restore,
    SlowDisk,
    HungDisk,
    FullDisk,
    /// A write or a sync fails. The operator then restarts the machine.
    DiskError,
    /// A bit flips in a stored batch.
    Damage,
    BucketOutage,
    /// The node reaches no other node. Clients still reach it.
    Isolation,
    /// An isolation until the node is fenced. What it has sent meanwhile arrives after its return.
    HeldRequests,
    OneWayCut,
    SlowLinks,
    Reset,
    Join,
    Drain,
}

impl Kind {
    pub(crate) const ALL: [Kind; 20] = [
        Kind::Stop,
        Kind::Kill,
        Kind::PowerCut,
        Kind::Blackout,
        Kind::Freeze,
        Kind::WrongClock,
        Kind::Wipe,
        Kind::Restore,
        Kind::SlowDisk,
        Kind::HungDisk,
        Kind::FullDisk,
        Kind::DiskError,
        Kind::Damage,
        Kind::BucketOutage,
        Kind::Isolation,
        Kind::OneWayCut,
        Kind::SlowLinks,
        Kind::Reset,
        Kind::Join,
        Kind::Drain,
    ];

    /// A run has at most one such fault, and only when all replicas are in sync.
    fn destroys_data(self) -> bool {
        matches!(self, Kind::Wipe | Kind::Restore | Kind::Damage)
    }

    fn ends_process(self) -> bool {
        matches!(
            self,
            Kind::Stop
                | Kind::Kill
                | Kind::PowerCut
                | Kind::Blackout
                | Kind::Wipe
                | Kind::Restore
                | Kind::DiskError
        )
    }

    /// Whether the other nodes have to serve all clients while this fault lasts.
    fn is_tolerated(self) -> bool {
        matches!(
            self,
            Kind::Stop
                | Kind::Kill
                | Kind::PowerCut
                | Kind::Blackout
                | Kind::HungDisk
                | Kind::SlowDisk
                | Kind::FullDisk
                | Kind::DiskError
                | Kind::Freeze
                | Kind::Isolation
                | Kind::HeldRequests
        )
    }
}

/// The other nodes notice a rollback of this length: a node raises its incarnation once a second, and they have to hear of it.
const NOTICEABLE_ROLLBACK: Duration = Duration::from_secs(2);

pub(crate) struct Faults {
    mix: Vec<Kind>,
    pause_ms_max: u64,
    active: Vec<Fault>,
    /// A node has lost data or is new, so the others may not be able to spare another.
    has_weak_node: bool,
    snapshots_taken_at: Duration,
}

impl Faults {
    pub(crate) fn new(world: &mut World) -> Faults {
        let mix = world.plan.faults.clone();
        if mix.contains(&Kind::Restore) {
            world.hosts.values_mut().for_each(crate::host::Host::take_snapshot);
        }

        let pause_ms_max = world.plan.faulty_time.as_secs() * dice::pick(&[50, 100, 200, 400]);
        Faults {
            mix,
            pause_ms_max,
            active: Vec::new(),
            has_weak_node: false,
            snapshots_taken_at: world.now(),
        }
    }

    /// Begins and heals faults for some time.
    pub(crate) fn run(&mut self, world: &mut World) -> Result<()> {
        let end = world.now() + world.plan.faulty_time;
        let mut next = world.now() + dice::ms(0..=self.pause_ms_max);

        while world.now() < end {
            let now = world.now();
            if next <= now {
                let node = dice::pick(&Vec::from_iter(world.hosts.keys().copied()));
                self.begin_one(world, dice::pick(&self.mix), node)?;
                next = now + dice::ms(0..=self.pause_ms_max);
            }
            self.heal(world, |fault| fault.ends_at <= now)?;
            world.run_for(dice::ms(1..=10))?;
        }
        Ok(())
    }

    /// Heals all faults but one that the cluster has to tolerate. Returns the node of that fault, if there is one.
    pub(crate) fn heal_majority(&mut self, world: &mut World) -> Result<Option<usize>> {
        let lasting = self
            .active
            .iter()
            .position(|fault| fault.kind.is_tolerated() && Site::of(fault.node) == Site::Main);
        let lasting = lasting.filter(|_| !self.has_weak_node).map(|at| self.active.remove(at));

        self.heal_all(world)?;
        self.active.extend(lasting);
        Ok(self.active.first().map(|fault| fault.node))
    }

    pub(crate) fn heal_all(&mut self, world: &mut World) -> Result<()> {
        self.heal(world, |_| true)
    }

    fn heal(&mut self, world: &mut World, is_due: impl Fn(&Fault) -> bool) -> Result<()> {
        self.active.extract_if(.., |fault| is_due(fault)).try_for_each(|fault| fault.heal(world))
    }

    fn begin_one(&mut self, world: &mut World, kind: Kind, node: usize) -> Result<()> {
        let struck =
            world.hosts.keys().copied().filter(|other| *other == node || kind == Kind::Blackout);
        let struck = Vec::from_iter(struck.filter(|node| self.allows(world, kind, *node)));
        if !struck.is_empty() {
            history::count("faults");
        }
        struck.into_iter().try_for_each(|node| self.begin(world, kind, node))
    }

    fn begin(&mut self, world: &mut World, kind: Kind, node: usize) -> Result<()> {
        if kind.destroys_data() {
            self.mix.retain(|other| !other.destroys_data());
        }
        if matches!(kind, Kind::WrongClock | Kind::Join) {
            self.mix.retain(|other| *other != kind);
        }
        self.has_weak_node |= kind.destroys_data() || kind == Kind::Join;

        // Most faults last about as long as the pauses between them, so the cluster also gets to work.
        let time = dice::ms(
            20..=dice::pick(&[
                self.pause_ms_max / 4,
                self.pause_ms_max,
                3_000,
                self.pause_ms_max * 4,
            ]),
        );
        let time = if kind == Kind::HeldRequests { dice::ms(2_500..=6_000) } else { time };
        self.active.push(Fault::begin(world, kind, node, time)?);

        if kind == Kind::Restore {
            let is_noticeable = world.now() >= self.snapshots_taken_at + NOTICEABLE_ROLLBACK;
            // Only running nodes can tell that a disk was rolled back.
            world.run_for(time)?;
            if !is_noticeable {
                // The node would vote without the metadata that it has confirmed. So it starts last, as the runbook says.
                world.run_until("the others serve alone", |it| replicas::check_fenced(it, node))?;
            }
            self.heal_all(world)?;
            world.run_until("the restored node is in sync", replicas::check_in_sync)?;
            self.has_weak_node = world.plan.faults.contains(&Kind::Join);
        }
        Ok(())
    }

    fn allows(&self, world: &World, kind: Kind, node: usize) -> bool {
        if kind.destroys_data() {
            return self.active.is_empty() && replicas::check_in_sync(world).is_ok();
        }
        // A node cannot create its data directory on a full disk.
        if kind == Kind::FullDisk && self.has_weak_node && world.hosts[&node].gateway().is_none() {
            return false;
        }

        let clashes = |other: Kind| other == kind || (other.ends_process() && kind.ends_process());
        !self.active.iter().any(|fault| fault.node == node && clashes(fault.kind))
    }
}
