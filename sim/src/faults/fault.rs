//! What each kind of fault does, and how it heals.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use broker::{BalanceCommand, NodeId, Service};
use client::{ClientOptions, Cluster};
use gateway::admin::AdminRequest;

use super::{Kind, damage};
use crate::mounts::VOLUME_IS_DOWN;
use crate::network::{CLIENTS, Link, Quality};
use crate::plan::Site;
use crate::world::World;
use crate::{dice, history, threads};

const CLOCK_ERRORS_MS: [i64; 4] = [-3_600_000, -2_000, 2_000, 30 * 86_400_000];

/// A fault of a disk strikes within so many of its changes.
const CHANGES_MAX: u64 = 12;

pub(super) struct Fault {
    pub kind: Kind,
    pub node: usize,
    pub ends_at: Duration,
    links: Vec<Link>,
}

impl Fault {
    pub(super) fn begin(
        world: &mut World,
        kind: Kind,
        node: usize,
        time: Duration,
    ) -> Result<Fault> {
        let others = world.hosts.keys().copied().chain([CLIENTS]).filter(|other| *other != node);
        let mut links =
            Vec::from_iter(others.flat_map(|other| {
                [Link { from: node, to: other }, Link { from: other, to: node }]
            }));
        match kind {
            Kind::Isolation | Kind::HeldRequests => {
                links.retain(|link| link.from != CLIENTS && link.to != CLIENTS);
            }
            Kind::OneWayCut | Kind::Reset => {
                let certain = dice::pick(&links);
                links.retain(|link| *link == certain || dice::one_in(4));
            }
            Kind::SlowLinks => {}
            _ => links.clear(),
        }

        let shown = Vec::from_iter(links.iter().map(|link| format!("{}>{}", link.from, link.to)));
        history::note(&format!("FAULT {kind:?} of node {node} for {time:?} {}", shown.join(" ")));

        let fault = Fault { kind, node, links, ends_at: world.now() + time };
        fault.apply(world)?;
        Ok(fault)
    }

    fn apply(&self, world: &mut World) -> Result<()> {
        let host = world.host(self.node);
        host.has_bad_disk |= matches!(self.kind, Kind::FullDisk | Kind::DiskError | Kind::Damage);

        match self.kind {
            Kind::Stop => host.ask_to_stop(),
            Kind::Kill | Kind::Wipe | Kind::Restore => world.kill(self.node),
            Kind::PowerCut if dice::one_in(2) => {
                host.disk.stop_at(1 + dice::number() % CHANGES_MAX);
            }
            Kind::PowerCut | Kind::Blackout => host.cut_power(),
            Kind::Freeze => host.is_frozen = true,
            Kind::WrongClock => {
                host.clock.error_ms.store(dice::pick(&CLOCK_ERRORS_MS), Ordering::Relaxed);
            }
            Kind::SlowDisk => {
                threads::change(self.node, |speed| speed.extra_ms_max = dice::pick(&[50, 500]));
            }
            Kind::HungDisk => threads::change(self.node, |speed| speed.is_hung = true),
            Kind::FullDisk => {
                host.is_full = true;
                host.disk.fill_at(1 + dice::number() % CHANGES_MAX);
            }
            Kind::DiskError => host.disk.fail_change(1 + dice::number() % CHANGES_MAX),
            Kind::Damage => damage::flip_bit(host)?,
            Kind::BucketOutage => {
                history::excuse(VOLUME_IS_DOWN);
                world.shared.is_down.store(true, Ordering::Relaxed);
            }
            Kind::Isolation | Kind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts += 1);
            }
            Kind::HeldRequests => self.change_links(world, |quality| {
                quality.cuts += 1;
                quality.holds_requests = true;
            }),
            Kind::SlowLinks => self.change_links(world, |quality| quality.slowdowns += 1),
            Kind::Reset => self.change_links(world, |quality| quality.resets += 1),
            Kind::Join => world.add(world.plan.size + 1)?,
            Kind::Drain => self.ask_to_serve(world, Service::Drained)?,
        }
        Ok(())
    }

    pub(super) fn heal(&self, world: &mut World) -> Result<()> {
        history::note(&format!("HEAL {:?} of node {}", self.kind, self.node));
        let host = world.host(self.node);

        match self.kind {
            Kind::Stop => world.kill(self.node),
            Kind::PowerCut | Kind::Blackout | Kind::DiskError => host.cut_power(),
            Kind::Wipe => host.wipe(),
            Kind::Restore => host.restore(),
            Kind::Freeze => host.is_frozen = false,
            Kind::WrongClock => host.clock.error_ms.store(0, Ordering::Relaxed),
            Kind::SlowDisk => threads::change(self.node, |speed| speed.extra_ms_max = 0),
            Kind::HungDisk => threads::change(self.node, |speed| speed.is_hung = false),
            Kind::FullDisk => {
                host.is_full = false;
                host.disk.free_space();
            }
            Kind::BucketOutage => world.shared.is_down.store(false, Ordering::Relaxed),
            Kind::Isolation | Kind::HeldRequests | Kind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts -= 1);
            }
            Kind::SlowLinks => self.change_links(world, |quality| quality.slowdowns -= 1),
            Kind::Drain => self.ask_to_serve(world, Service::Serving)?,
            Kind::Kill | Kind::Damage | Kind::Reset | Kind::Join => {}
        }

        if self.kind.ends_process() { world.start(self.node) } else { Ok(()) }
    }

    fn change_links(&self, world: &mut World, change: fn(&mut Quality)) {
        self.links.iter().for_each(|link| world.network.change(*link, change));
    }

    /// The operator tries once, so a node may stay drained.
    fn ask_to_serve(&self, world: &World, service: Service) -> Result<()> {
        let command = BalanceCommand::Serve(NodeId(self.node.try_into()?), service);
        let bootstrap = world.plan.bootstrap(Site::of(self.node));
        let env = world.clients.env.clone();

        world.clients.runtime.spawn(async move {
            let cluster =
                Cluster::connect(&env, &bootstrap, ClientOptions::named("operator")).await?;
            cluster.any().await?.ask_node(command.encode(), Duration::from_secs(10)).await
        });
        Ok(())
    }
}
