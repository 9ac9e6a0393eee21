//! Runs real brokers, their clients and faults under virtual time. One process runs one seed; `cargo xtask sim` starts them.
//!
//! A run founds a cluster, breaks things while the workloads run, heals everything, and then checks. `docs/design/simulation.md`
//! has the design.

mod dice;
mod epochs;
mod faults;
mod history;
mod host;
mod mounts;
mod network;
mod plan;
mod replicas;
mod syncs;
mod threads;
mod workloads;
mod world;

use anyhow::{Context, Result};

use crate::faults::Faults;
use crate::plan::Plan;
use crate::threads::OneAtATime;
use crate::workloads::Clients;
use crate::world::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    history::begin(std::env::args().any(|argument| argument == "--history"));
    history::end(run());
}

fn run() -> Result<()> {
    let seed = std::env::var("WALSER_SIM_SEED").context("run this with 'cargo xtask sim'")?;
    dice::seed(seed.parse()?);

    let has_flag = |flag: &str| std::env::args().any(|argument| argument == flag);
    let counts_syncs = has_flag("--syncs");
    let plan = Box::leak(Box::new(if counts_syncs {
        Plan::for_syncs()
    } else if has_flag("--hold-requests") {
        Plan::for_late_requests()
    } else {
        Plan::choose()
    }));
    history::note(&format!("{plan:?}"));
    env::scheduler::install(Box::leak(Box::new(OneAtATime {
        has_tiny_limits: plan.has_tiny_limits,
        repeats_one_in: plan.repeats_one_in,
        accepts_late_requests: has_flag("--accept-late-requests"),
    })));

    // Dropping the world would run destructors whose errors hide the verdict.
    let world = Box::leak(Box::new(World::new(plan)?));
    world.plan.founders().try_for_each(|node| world.add(node))?;
    world.run_until("the cluster has formed", replicas::check_in_sync)?;
    let clients = Clients::start(world);
    clients.demand_progress(world, "all workloads run")?;
    if counts_syncs {
        return syncs::count(world);
    }

    let mut faults = Faults::new(world);
    world.network.lose_packets(world.plan.loses_one_in);
    faults.run(world)?;
    if let Some(absent) = faults.heal_majority(world)? {
        let is_awaited = |world: &World| replicas::is_awaited_after_crash(world, absent);
        clients.demand_progress_unless(world, "the majority serves all workloads", is_awaited)?;
        history::count(if is_awaited(world) { "awaited_replicas" } else { "majorities" });
        faults.heal_all(world)?;
    }

    clients.demand_progress(world, "all workloads run again")?;
    world.network.lose_packets(None);
    clients.finish(world)?;
    world.run_until("all replicas are in sync and equal", replicas::check_equal)?;

    world.stop_all()?;
    for host in world.hosts.values() {
        for path in host.files()? {
            history::digest(host.read(&path)?);
        }
    }
    Ok(())
}
