//! Runs real brokers, their clients and faults under virtual time. One process runs one seed; `cargo xtask sim` starts them.
//!
//! A run founds a cluster, breaks things while the workloads run, heals everything, and then checks. `docs/design/simulation.md`
//! has the design.

mod dice;
mod faults;
mod history;
mod host;
mod network;
mod replicas;
mod threads;
mod workloads;
mod world;

use std::time::Duration;

use anyhow::{Context, Result};

use crate::faults::Faults;
use crate::workloads::Workloads;
use crate::world::World;

const FAULTY_TIME: Duration = Duration::from_secs(20);

fn main() {
    history::begin(std::env::args().any(|argument| argument == "--history"));
    env::scheduler::install(&threads::OneAtATime);

    history::end(run());
}

fn run() -> Result<()> {
    let seed = std::env::var("WALSER_SIM_SEED").context("run this with 'cargo xtask sim'")?;
    dice::seed(seed.parse()?);

    // Dropping the world would run destructors whose errors hide the verdict.
    let world = Box::leak(Box::new(World::new(dice::pick(&[3, 3, 3, 4, 5]))?));
    world.run_until("the cluster has formed", replicas::are_in_sync)?;
    let workloads = Workloads::start(world);
    world.run_until("all workloads run", |_| workloads.have_progressed())?;

    Faults::choose().run(world, FAULTY_TIME)?;

    workloads.forget_progress();
    world.run_until("all workloads run again", |_| workloads.have_progressed())?;
    workloads.stop_writing();
    world
        .run_until("all confirmed messages have arrived", |_| workloads.missing().is_empty())
        .with_context(|| workloads.missing())?;

    world.run_until("all replicas are in sync", replicas::are_in_sync)?;
    replicas::compare(world, &workloads.log)
}
