//! Runs real brokers, their clients and faults under virtual time. One process runs one seed;
//! `cargo xtask sim` starts them.
//!
//! A run founds a cluster, breaks things while the workloads run, heals everything, and then
//! checks. `docs/design/simulation.md` has the design.

mod epochs;
mod faults;
mod history;
mod host;
mod journal_file;
mod mounts;
mod network;
mod plan;
mod random;
mod replicas;
mod syncs;
mod threads;
mod workloads;
mod world;

use anyhow::{Context, Result};

use crate::faults::FaultInjector;
use crate::history::Output;
use crate::plan::{Plan, Workload};
use crate::threads::SerialScheduler;
use crate::world::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let prints_history = std::env::args().any(|argument| argument == "--history");
    history::init(if prints_history {
        Output::History
    } else {
        Output::Verdict
    });
    history::exit_with(run());
}

/// Simulates one seed: forms a cluster, starts the workloads, injects and heals faults, and checks
/// deliveries and replicas.
fn run() -> Result<()> {
    let seed = std::env::var("WALSER_SIM_SEED").context("run this with 'cargo xtask sim'")?;
    let seed: u64 = seed.parse()?;
    random::set_seed(seed);

    let has_flag = |flag: &str| std::env::args().any(|argument| argument == flag);
    let counts_syncs = has_flag("--syncs");
    let holds_requests = has_flag("--hold-requests");
    let plan = Box::leak(Box::new(if counts_syncs {
        Plan::for_syncs()
    } else if holds_requests {
        Plan::for_late_requests()
    } else if has_flag("--stragglers") {
        Plan::for_stragglers()
    } else {
        Plan::random()
    }));
    let has_fixed_workloads = counts_syncs || holds_requests;
    if has_flag("--jetstream") || (Plan::is_jetstream_seed(seed) && !has_fixed_workloads) {
        plan.workloads.push(Workload::JetStream);
    }
    history::log(&format!("{plan:?}"));
    env::scheduler::install(Box::leak(Box::new(SerialScheduler {
        has_tiny_limits: plan.has_tiny_limits,
        repeats_one_in: plan.repeats_one_in,
        accepts_late_requests: has_flag("--accept-late-requests"),
    })));

    // Dropping the world would run destructors whose errors hide the verdict.
    let world = Box::leak(Box::new(World::new(plan)?));
    world
        .plan
        .initial_nodes()
        .try_for_each(|node| world.add_node(node))?;
    world.run_until("the cluster has formed", replicas::check_in_sync)?;
    let clients = workloads::start(world);
    clients.wait_for_progress(world, "all workloads run")?;
    if counts_syncs {
        return syncs::check_acknowledgements(world);
    }

    let mut faults = FaultInjector::new(world);
    world.network.set_packet_loss(world.plan.loses_one_in);
    faults.run(world)?;
    if let Some(faulty_node) = faults.heal_all_but_one(world)? {
        // A partition may have to wait for the faulty node, if only that node can have its last
        // records.
        let is_awaited = |world: &World| replicas::is_awaited_after_crash(world, faulty_node);
        clients.wait_for_progress_unless(world, "the majority serves all workloads", is_awaited)?;
        history::increment(if is_awaited(world) {
            "awaited_replicas"
        } else {
            "majorities"
        });
        faults.heal_all(world)?;
    }

    clients.wait_for_progress(world, "all workloads run again")?;
    world.network.set_packet_loss(None);
    clients.finish(world)?;
    world.run_until("all replicas are in sync and equal", replicas::check_equal)?;

    world.stop_all()?;
    // Two runs of a seed must also leave the same bytes on the disks.
    for host in world.hosts.values() {
        for path in host.data_files()? {
            history::add_to_hash(host.read_file(&path)?);
        }
    }
    Ok(())
}
