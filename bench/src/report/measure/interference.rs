//! The effect of other work on a load: its latencies alone and next to that work, in alternation.
//!
//! A virtual machine and its disk occasionally pause for tens of milliseconds, whatever is running,
//! and a single pause determines the p99 of a run. So the p99 is computed for each second, and the
//! median over all seconds counts: it reflects the broker, not the pauses.

use anyhow::{Context, Result};
use walser_bench::{Latency, Outcome, Workload};

use super::load::run_load;
use super::metrics::Metrics;
use crate::brokers::BrokerProcess;

/// How many times the load runs alone and then next to the other work.
const ITERATIONS: usize = 5;

/// Latencies of a load per second.
#[derive(Debug, Default)]
pub(super) struct LatencySamples {
    p99_us: Vec<f64>,
    /// The median latency of each whole run.
    p50_us: Vec<f64>,
    stolen_seconds: f64,
}

impl LatencySamples {
    /// Runs the load once, and adds the latencies that `select` takes from its outcome. Also adds
    /// the CPU time that the hypervisor withheld.
    pub(super) fn add(
        &mut self,
        load: &Workload,
        broker: &BrokerProcess,
        select: fn(&Outcome) -> Option<&Latency>,
    ) -> Result<()> {
        let (outcome, resources) = run_load(load, broker)?;
        let latency = select(&outcome).context("the run has no such latencies")?;
        self.p99_us.extend(&latency.p99_us_by_second);
        self.p50_us.push(latency.p50_us);
        self.stolen_seconds += resources.stolen_seconds;
        Ok(())
    }
}

/// Measures how other work disturbs a load. `measure` runs the load once alone and once beside that
/// work, and is called several times. Adds the median p50 and p99 of both cases to `metrics`, and
/// the ratio of the p99s.
pub(super) fn compare_interference(
    metrics: &mut Metrics,
    prefix: &str,
    mut measure: impl FnMut(&mut LatencySamples, &mut LatencySamples) -> Result<()>,
) -> Result<()> {
    let mut alone = LatencySamples::default();
    let mut beside = LatencySamples::default();
    for _ in 0..ITERATIONS {
        measure(&mut alone, &mut beside)?;
    }

    let mut put = |name: &str, value| metrics.insert(format!("{prefix}{name}"), value);
    put(
        "beside_to_alone",
        median(&mut beside.p99_us) / median(&mut alone.p99_us),
    );
    for (case, mut latencies) in [("alone", alone), ("beside", beside)] {
        put(&format!("{case}_p50_us"), median(&mut latencies.p50_us));
        put(&format!("{case}_p99_us"), median(&mut latencies.p99_us));
        // `median` has sorted these values.
        put(
            &format!("{case}_p99_us_max"),
            latencies.p99_us.last().copied().unwrap_or(f64::NAN),
        );
        put(&format!("{case}_stolen_seconds"), latencies.stolen_seconds);
    }
    Ok(())
}

/// Sorts the values and returns the middle one.
fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_pause_does_not_affect_the_result() {
        let mut metrics = Metrics::new();
        let mut rounds = 0.0;
        let round = |alone: &mut LatencySamples, beside: &mut LatencySamples| {
            rounds += 1.0;
            alone.p99_us.extend([10.0, 11.0, 12.0]);
            // One second of each run is disturbed.
            beside.p99_us.extend([22.0, 40_000.0 + rounds, 22.0]);
            beside.p50_us.push(rounds);
            Ok(())
        };

        compare_interference(&mut metrics, "synced_", round).unwrap();
        let expected = [
            ("synced_alone_p99_us", 11.0),
            ("synced_beside_p99_us", 22.0),
            ("synced_beside_to_alone", 2.0),
            ("synced_beside_p99_us_max", 40_005.0),
            ("synced_beside_p50_us", 3.0),
        ];
        for (name, value) in expected {
            assert_eq!(metrics.get(name), Some(&value), "{name}");
        }
    }
}
