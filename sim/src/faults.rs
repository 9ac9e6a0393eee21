//! Breaks things at random times, and heals each a little later. Each seed has its own mix and its own pace.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use env::sim::CrashLoss;

use crate::network::{CLIENTS, Link};
use crate::world::World;
use crate::{dice, history, replicas, threads};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The process dies, and its kernel closes its connections.
    Kill,
    /// The host falls silent, and loses unsynced writes.
    PowerCut,
    /// A power cut of all hosts.
    Blackout,
    /// A kill after which the node has an empty disk. A run has at most one.
    Wipe,
    Freeze,
    SlowDisk,
    /// One node's wall clock jumps. A run has at most one such node.
    WrongClock,
    /// The node reaches no other node. Clients still reach it.
    Isolation,
    OneWayCut,
    SlowLinks,
    Reset,
}

const KINDS: [Kind; 11] = [
    Kind::Kill,
    Kind::PowerCut,
    Kind::Blackout,
    Kind::Wipe,
    Kind::Freeze,
    Kind::SlowDisk,
    Kind::WrongClock,
    Kind::Isolation,
    Kind::OneWayCut,
    Kind::SlowLinks,
    Kind::Reset,
];

struct Fault {
    kind: Kind,
    node: usize,
    links: Vec<Link>,
    ends_at: Duration,
}

pub(crate) struct Faults {
    mix: Vec<Kind>,
    pause_ms_max: u64,
    active: Vec<Fault>,
}

impl Faults {
    pub(crate) fn choose() -> Faults {
        let mut mix = Vec::from_iter(KINDS.into_iter().filter(|_| dice::one_in(2)));
        mix.push(dice::pick(&[Kind::Kill, Kind::PowerCut, Kind::Freeze, Kind::Isolation]));
        history::note(&format!("the faults are {mix:?}"));
        Faults { mix, pause_ms_max: dice::pick(&[1_000, 2_000, 4_000]), active: Vec::new() }
    }

    /// Begins faults for some time. Returns when all are healed.
    pub(crate) fn run(mut self, world: &mut World, time: Duration) -> Result<()> {
        let end = world.now() + time;
        let mut next = world.now();

        while world.now() < end || !self.active.is_empty() {
            let now = world.now();
            if (next..end).contains(&now) {
                self.begin(world, dice::pick(&self.mix), 1 + dice::below(world.hosts.len()));
                next = now + dice::ms(0..=self.pause_ms_max);
            }
            for fault in self.active.extract_if(.., |fault| fault.ends_at <= now) {
                fault.heal(world)?;
            }
            world.run_for(dice::ms(1..=10));
        }
        Ok(())
    }

    fn begin(&mut self, world: &mut World, kind: Kind, node: usize) {
        let size = world.hosts.len();
        match kind {
            Kind::Blackout => {
                return (1..=size).for_each(|node| self.begin(world, Kind::PowerCut, node));
            }
            Kind::Kill | Kind::PowerCut if world.host(node).process.is_none() => return,
            Kind::Wipe if !self.active.is_empty() || !replicas::are_in_sync(world) => return,
            Kind::Wipe | Kind::WrongClock => self.mix.retain(|other| *other != kind),
            _ => {}
        }

        let others = (CLIENTS..=size).filter(|other| *other != node);
        let mut links =
            Vec::from_iter(others.flat_map(|other| {
                [Link { from: node, to: other }, Link { from: other, to: node }]
            }));
        match kind {
            Kind::Isolation => links.retain(|link| link.from != CLIENTS && link.to != CLIENTS),
            Kind::OneWayCut | Kind::Reset => links.retain(|_| dice::one_in(3)),
            Kind::SlowLinks => {}
            _ => links.clear(),
        }

        let time = dice::ms(20..=dice::pick(&[300, 3_000, 3_000, 10_000]));
        let shown = Vec::from_iter(links.iter().map(|link| format!("{}>{}", link.from, link.to)));
        history::note(&format!("FAULT {kind:?} of node {node} for {time:?} {}", shown.join(" ")));
        history::count("faults");

        let fault = Fault { kind, node, links, ends_at: world.now() + time };
        fault.apply(world);
        self.active.push(fault);
    }
}

impl Fault {
    fn apply(&self, world: &mut World) {
        let host = world.host(self.node);
        match self.kind {
            Kind::Kill | Kind::Wipe => {
                host.kill(CrashLoss::Nothing);
                world.network.detach(self.node);
            }
            Kind::PowerCut | Kind::Blackout => {
                host.kill(dice::pick(&[CrashLoss::Everything, CrashLoss::Random(dice::number())]));
            }
            Kind::Freeze => host.freezes += 1,
            Kind::SlowDisk => threads::slow_down(self.node, Some(dice::pick(&[50, 500]))),
            Kind::WrongClock => host.clock.error_ms.store(
                dice::pick(&[-3_600_000, -2_000, 2_000, 30 * 86_400_000]),
                Ordering::Relaxed,
            ),
            Kind::Isolation | Kind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts += 1);
            }
            Kind::SlowLinks => self.change_links(world, |quality| quality.slowdowns += 1),
            Kind::Reset => self.change_links(world, |quality| quality.resets += 1),
        }
    }

    fn heal(&self, world: &mut World) -> Result<()> {
        history::note(&format!("HEAL {:?} of node {}", self.kind, self.node));
        let host = world.host(self.node);
        match self.kind {
            Kind::Kill | Kind::PowerCut | Kind::Blackout => world.start(self.node)?,
            Kind::Wipe => {
                host.wipe();
                world.start(self.node)?;
            }
            Kind::Freeze => host.freezes -= 1,
            Kind::SlowDisk => threads::slow_down(self.node, None),
            Kind::WrongClock => host.clock.error_ms.store(0, Ordering::Relaxed),
            Kind::Isolation | Kind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts -= 1);
            }
            Kind::SlowLinks => self.change_links(world, |quality| quality.slowdowns -= 1),
            Kind::Reset => {}
        }
        Ok(())
    }

    fn change_links(&self, world: &mut World, change: fn(&mut crate::network::Quality)) {
        self.links.iter().for_each(|link| world.network.change(*link, change));
    }
}
