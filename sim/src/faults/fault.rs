//! What each kind of fault does, and how it heals.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use broker::{BalanceCommand, NodeId, ServiceState};
use client::{ClientOptions, Cluster};
use gateway::admin::AdminRequest;

use super::damage;
use crate::mounts::VOLUME_IS_DOWN;
use crate::network::{CLIENT_HOST, Link, LinkState};
use crate::plan::{FaultKind, Site};
use crate::world::World;
use crate::{history, random, threads};

const CLOCK_SKEWS_MS: [i64; 4] = [-3_600_000, -2_000, 2_000, 30 * 86_400_000];

/// A disk fault strikes within this many operations that change the disk.
const DISK_OPERATIONS_MAX: u64 = 12;

/// A fault that has been injected and has not healed yet.
pub(super) struct ActiveFault {
    pub kind: FaultKind,
    pub node: usize,
    pub ends_at: Duration,
    links: Vec<Link>,
}

impl ActiveFault {
    /// Injects a fault of `kind` on `node`, which is due to heal after `duration`. For a network
    /// fault, it first chooses the affected links.
    pub(super) fn begin(
        world: &mut World,
        kind: FaultKind,
        node: usize,
        duration: Duration,
    ) -> Result<ActiveFault> {
        let peers = world
            .hosts
            .keys()
            .copied()
            .chain([CLIENT_HOST])
            .filter(|other| *other != node);
        let mut links = Vec::from_iter(peers.flat_map(|other| {
            [
                Link {
                    from: node,
                    to: other,
                },
                Link {
                    from: other,
                    to: node,
                },
            ]
        }));
        match kind {
            FaultKind::Isolation | FaultKind::HeldRequests => {
                links.retain(|link| link.from != CLIENT_HOST && link.to != CLIENT_HOST);
            }
            FaultKind::OneWayCut | FaultKind::Reset => {
                // At least one link has to be affected.
                let required_link = random::pick(&links);
                links.retain(|link| *link == required_link || random::one_in(4));
            }
            FaultKind::SlowLinks => {}
            _ => links.clear(),
        }

        let link_names = Vec::from_iter(
            links
                .iter()
                .map(|link| format!("{}>{}", link.from, link.to)),
        );
        history::log(&format!(
            "FAULT {kind:?} of node {node} for {duration:?} {}",
            link_names.join(" ")
        ));

        let fault = ActiveFault {
            kind,
            node,
            links,
            ends_at: world.now() + duration,
        };
        fault.apply(world)?;
        Ok(fault)
    }

    /// Makes the fault take effect on its node's process, disk, clock or links.
    fn apply(&self, world: &mut World) -> Result<()> {
        let host = world.host(self.node);
        host.has_bad_disk |= matches!(
            self.kind,
            FaultKind::FullDisk | FaultKind::DiskError | FaultKind::Damage
        );

        match self.kind {
            FaultKind::Stop => host.request_shutdown(),
            FaultKind::Kill | FaultKind::Wipe | FaultKind::Restore => world.kill_node(self.node),
            FaultKind::PowerCut if random::one_in(2) => {
                host.disk
                    .stop_at(1 + random::next_u64() % DISK_OPERATIONS_MAX);
            }
            FaultKind::PowerCut | FaultKind::Blackout => host.cut_power(),
            FaultKind::Freeze => host.is_frozen = true,
            FaultKind::WrongClock => {
                host.clock
                    .skew_ms
                    .store(random::pick(&CLOCK_SKEWS_MS), Ordering::Relaxed);
            }
            FaultKind::SlowDisk => {
                threads::update_disk_speed(self.node, |speed| {
                    speed.extra_ms_max = random::pick(&[50, 500]);
                });
            }
            FaultKind::HungDisk | FaultKind::Straggler => {
                threads::update_disk_speed(self.node, |speed| speed.is_hung = true);
            }
            FaultKind::FullDisk => {
                host.is_full = true;
                host.disk
                    .fill_at(1 + random::next_u64() % DISK_OPERATIONS_MAX);
            }
            FaultKind::DiskError => {
                host.disk
                    .fail_change(1 + random::next_u64() % DISK_OPERATIONS_MAX);
            }
            FaultKind::Damage => damage::flip_bit(host)?,
            FaultKind::BucketOutage => {
                history::expect_error(VOLUME_IS_DOWN);
                world.shared_volume.is_down.store(true, Ordering::Relaxed);
            }
            FaultKind::Isolation | FaultKind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts += 1);
            }
            FaultKind::HeldRequests => self.change_links(world, |quality| {
                quality.cuts += 1;
                quality.holds_requests = true;
            }),
            FaultKind::SlowLinks => self.change_links(world, |quality| quality.slowdowns += 1),
            FaultKind::Reset => self.change_links(world, |quality| quality.resets += 1),
            FaultKind::Join => world.add_node(world.plan.size + 1)?,
            FaultKind::Drain => self.request_service_state(world, ServiceState::Drained)?,
        }
        Ok(())
    }

    /// Undoes the fault, and restarts the node if the fault has ended its process.
    pub(super) fn heal(&self, world: &mut World) -> Result<()> {
        history::log(&format!("HEAL {:?} of node {}", self.kind, self.node));
        let host = world.host(self.node);

        match self.kind {
            // The node may not have finished its shutdown.
            FaultKind::Stop => world.kill_node(self.node),
            FaultKind::PowerCut | FaultKind::Blackout | FaultKind::DiskError => host.cut_power(),
            // The fault has only killed the process. The disk is replaced just before the restart.
            FaultKind::Wipe => host.wipe(),
            FaultKind::Restore => host.restore_snapshot(),
            FaultKind::Freeze => host.is_frozen = false,
            FaultKind::WrongClock => host.clock.skew_ms.store(0, Ordering::Relaxed),
            FaultKind::SlowDisk => {
                threads::update_disk_speed(self.node, |speed| speed.extra_ms_max = 0);
            }
            FaultKind::HungDisk | FaultKind::Straggler => {
                threads::update_disk_speed(self.node, |speed| speed.is_hung = false);
            }
            FaultKind::FullDisk => {
                host.is_full = false;
                host.disk.remove_space_limit();
            }
            FaultKind::BucketOutage => world.shared_volume.is_down.store(false, Ordering::Relaxed),
            FaultKind::Isolation | FaultKind::HeldRequests | FaultKind::OneWayCut => {
                self.change_links(world, |quality| quality.cuts -= 1);
            }
            FaultKind::SlowLinks => self.change_links(world, |quality| quality.slowdowns -= 1),
            FaultKind::Drain => self.request_service_state(world, ServiceState::Serving)?,
            FaultKind::Kill | FaultKind::Damage | FaultKind::Reset | FaultKind::Join => {}
        }

        if self.kind.ends_process() {
            world.start_node(self.node)
        } else {
            Ok(())
        }
    }

    fn change_links(&self, world: &mut World, change: fn(&mut LinkState)) {
        self.links
            .iter()
            .for_each(|link| world.network.update_link(*link, change));
    }

    /// Sends an operator's command to drain the node, or to let it serve again. The command is sent
    /// once and may fail, so a node may stay drained.
    fn request_service_state(&self, world: &World, service: ServiceState) -> Result<()> {
        let command = BalanceCommand::Serve(NodeId(self.node.try_into()?), service);
        let bootstrap = world.plan.bootstrap_servers(Site::of(self.node));
        let env = world.clients.env.clone();

        world.clients.runtime.spawn(async move {
            let cluster =
                Cluster::connect(&env, &bootstrap, ClientOptions::named("operator")).await?;
            cluster
                .connect_to_any()
                .await?
                .send_node_request(command.encode(), Duration::from_secs(10))
                .await
        });
        Ok(())
    }
}
