//! Counts the syncs in a row that each kind of acknowledgement waits for.
//!
//! In this run, nothing fails, and each sync of a journal takes much longer than everything else.
//! All workloads run at once, so a request also meets the commits of others. Afterwards, only one
//! node at a time has slow syncs, and then one link is slow instead, and at last all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use env::clock::Deadline;
use parking_lot::Mutex;

use crate::history;
use crate::journal_file::{self, SYNC_TIME};
use crate::network::{Link, LinkState};
use crate::world::World;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The journals first have to notice that their disks are slow.
const WARM_UP: Duration = Duration::from_secs(3);
const MEASUREMENT_TIME: Duration = Duration::from_secs(20);
const STRAGGLER_MEASUREMENT_TIME: Duration = Duration::from_secs(4);
/// Long enough for a demotion, and for the clients to find the new leaders.
const DEMOTION_TIME: Duration = Duration::from_secs(10);
/// How much longer than its syncs an acknowledgement may take. A commit waits for the one before
/// it, and messages take time too.
const RATIO_MAX: f64 = 1.4;

/// The syncs in a row that each acknowledgement needs. `docs/design/acknowledgements.md` has the
/// reasons.
const EXPECTED_SYNCS: &[(&str, u8)] = &[
    ("Kafka produce", 1),
    ("offset commit", 1),
    ("transaction: AddPartitionsToTxn", 1),
    ("transaction: produce", 1),
    ("transaction: first produce", 2),
    ("transaction: EndTxn", 1),
    ("AMQP confirm", 1),
    ("AMQP commit", 4),
    ("MQTT PUBACK", 1),
    ("MQTT PUBREC", 2),
    ("MQTT PUBCOMP", 1),
    ("RocketMQ send", 1),
    ("actor call", 1),
];

/// The latencies of each kind of acknowledgement. `None` while nothing is measured.
static LATENCIES: Mutex<Option<BTreeMap<&str, Vec<Duration>>>> = Mutex::new(None);

/// Awaits `request`. If it succeeds during a measurement, records its latency under `name`.
pub(crate) async fn record_latency<T, E>(
    name: &'static str,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let sent_at = Deadline::after(Duration::ZERO);
    let response = request.await?;
    if let Some(latencies) = &mut *LATENCIES.lock() {
        latencies.entry(name).or_default().push(sent_at.elapsed());
    }
    Ok(response)
}

/// Checks for how many disk syncs, and then for how many network round trips, each kind of
/// acknowledgement waits. To count them, it makes each sync and then each link very slow.
pub(crate) fn check_acknowledgements(world: &mut World) -> Result<()> {
    let nodes = 1..=world.plan.size;
    journal_file::set_slow_hosts(nodes.clone());
    check_latencies(world, "syncs", SYNC_TIME, EXPECTED_SYNCS)?;
    for node in nodes.clone() {
        journal_file::set_slow_hosts([node]);
        check_straggler_delays_nothing(world, node)?;
    }
    journal_file::set_slow_hosts([]);
    check_slow_link_is_avoided(world)?;

    for link in nodes
        .clone()
        .flat_map(|from| nodes.clone().map(move |to| Link { from, to }))
    {
        world
            .network
            .update_link(link, |quality| quality.latency = Some(ROUND_TRIP / 2));
    }
    check_latencies(
        world,
        "round trips",
        ROUND_TRIP,
        &[("Kafka produce", 1), ("offset commit", 1)],
    )
}

/// Runs the simulation for a warm-up, and then for `duration`. Returns the latencies of the latter.
fn measure_latencies(
    world: &mut World,
    duration: Duration,
) -> Result<BTreeMap<&'static str, Vec<Duration>>> {
    world.run_for(WARM_UP)?;
    *LATENCIES.lock() = Some(BTreeMap::new());
    world.run_for(duration)?;
    Ok(LATENCIES.lock().take().unwrap_or_default())
}

/// Checks that nine of ten acknowledgements of each kind do not wait for the slow syncs of `node`,
/// which leads some partitions and follows in the others.
fn check_straggler_delays_nothing(world: &mut World, node: usize) -> Result<()> {
    for (name, mut latencies) in measure_latencies(world, STRAGGLER_MEASUREMENT_TIME)? {
        let latency = ninth_decile(&mut latencies);
        ensure!(
            latency < SYNC_TIME,
            "{name} takes {latency:?} while only node {node} syncs slowly"
        );
    }
    history::print(&format!(
        "no acknowledgement waits for the syncs of node {node}"
    ));
    Ok(())
}

/// Makes the link between the last two nodes slow, and checks that nine of ten produces soon do
/// not wait for it.
fn check_slow_link_is_avoided(world: &mut World) -> Result<()> {
    let last = world.plan.size;
    for (from, to) in [(last - 1, last), (last, last - 1)] {
        let slow_down = |quality: &mut LinkState| quality.latency = Some(ROUND_TRIP / 2);
        world.network.update_link(Link { from, to }, slow_down);
    }
    world.run_for(DEMOTION_TIME)?;

    let latency = measure_latencies(world, STRAGGLER_MEASUREMENT_TIME)?
        .get_mut("Kafka produce")
        .map(|latencies| ninth_decile(latencies))
        .context("no produce is acknowledged beside a slow link")?;
    ensure!(
        latency < ROUND_TRIP,
        "a produce takes {latency:?} while only one link is slow"
    );
    history::print("no produce waits for a single slow link");
    Ok(())
}

fn ninth_decile(latencies: &mut [Duration]) -> Duration {
    latencies.sort();
    latencies[latencies.len() * 9 / 10]
}

/// Runs the simulation, and checks that the median latency of each named acknowledgement is its
/// expected count of `unit`, each of which takes `unit_time`.
fn check_latencies(
    world: &mut World,
    unit: &str,
    unit_time: Duration,
    expected_counts: &[(&str, u8)],
) -> Result<()> {
    let mut latencies_by_name = measure_latencies(world, MEASUREMENT_TIME)?;

    let mut failures = Vec::new();
    for &(name, expected_count) in expected_counts {
        let latencies = latencies_by_name
            .get_mut(name)
            .with_context(|| format!("no client has waited for {name}"))?;
        latencies.sort();
        let count = latencies[latencies.len() / 2].div_duration_f64(unit_time);

        let line = format!("{name} takes {count:.2} {unit}, and needs {expected_count}");
        history::print(&line);
        // Too few would mean that it does not wait for its replicas.
        if !(1.0..=RATIO_MAX).contains(&(count / f64::from(expected_count))) {
            failures.push(line);
        }
    }
    ensure!(failures.is_empty(), failures.join("; "));
    Ok(())
}
