//! The metrics computed from a run. Their names end with the unit.

use std::collections::BTreeMap;

use walser_bench::{Latency, Outcome};

use super::load::ResourceUsage;
use crate::device::DeviceLimits;
use crate::usage::Footprint;

/// Metrics by name.
pub(super) type Metrics = BTreeMap<String, f64>;

/// Computes the named metrics of a benchmark run: throughput, latency, and the broker's CPU time
/// per unit of work. A ratio of something that was not counted is left out.
#[expect(
    clippy::cast_precision_loss,
    reason = "counts of a run are far below 2^53"
)]
pub(super) fn compute_metrics(outcome: &Outcome, resources: &ResourceUsage) -> Metrics {
    let mut metrics = BTreeMap::new();
    let mut put = |name: &str, value: f64| {
        if value.is_finite() {
            metrics.insert(name.to_owned(), value);
        }
    };
    let cpu = resources.cpu.seconds;
    let seconds = outcome.seconds;
    let cpu_per = |amount: f64| if amount > 0.0 { cpu / amount } else { f64::NAN };
    let rate = |count: u64| {
        if count > 0 {
            count as f64 / seconds
        } else {
            f64::NAN
        }
    };
    put("seconds", seconds);
    put("requests", outcome.requests as f64);
    put("other_requests", outcome.other_requests as f64);
    put("batches", outcome.batches as f64);
    put("records", outcome.records as f64);
    put("bytes", outcome.bytes as f64);
    put("delivered_bytes", outcome.fetched_bytes as f64);
    put("cpu_seconds", cpu);
    put("user_share", resources.cpu.user_share);
    put("core_share", cpu / seconds);
    put("stolen_share", resources.stolen_seconds / seconds);
    put("cpu_us_per_request", cpu_per(outcome.requests as f64) * 1e6);
    put(
        "wake_ups_per_request",
        resources.cpu.wake_ups as f64 / outcome.requests as f64,
    );
    put("cpu_us_per_batch", cpu_per(outcome.batches as f64) * 1e6);
    put("cpu_s_per_gb", cpu_per(outcome.bytes as f64) * 1e9);
    put(
        "cpu_s_per_gb_delivered",
        cpu_per(outcome.fetched_bytes as f64) * 1e9,
    );
    put(
        "records_per_cpu_second",
        if outcome.records > 0 {
            1.0 / cpu_per(outcome.records as f64)
        } else {
            f64::NAN
        },
    );
    put("requests_per_second", rate(outcome.requests));
    put("records_per_second", rate(outcome.records));
    put("mb_per_second", rate(outcome.bytes) / 1e6);
    put("generator_share", outcome.generator.busy_share);
    put("generator_lag_us", outcome.generator.lag_us_max);

    let mut latency = |prefix: &str, latency: &Latency| {
        if latency.count > 0 {
            put(&format!("{prefix}_p50_us"), latency.p50_us);
            put(&format!("{prefix}_p90_us"), latency.p90_us);
            put(&format!("{prefix}_p99_us"), latency.p99_us);
            put(&format!("{prefix}_p999_us"), latency.p999_us);
            put(&format!("{prefix}_max_us"), latency.max_us);
        }
    };

    latency("ack", &outcome.latency);
    if let Some(end_to_end) = &outcome.end_to_end {
        latency("e2e", end_to_end);
    }
    if let Some(target) = outcome.target_rate {
        put("target_per_second", target);
    }
    metrics
}

/// Adds the rates that the disk alone can make durable, with overwritten and with growing files,
/// and the fraction of each that the broker has reached.
pub(super) fn add_device_limits(metrics: &mut Metrics, limits: DeviceLimits) {
    let metric = |name: &str| metrics.get(name).copied().unwrap_or(0.0);
    let broker_rate = metric("requests_per_second");
    let mb_per_second = metric("mb_per_second");
    for (name, per_second) in [("device", limits.overwriting), ("growing", limits.growing)] {
        metrics.insert(format!("{name}_per_second"), per_second);
        metrics.insert(format!("{name}_share"), broker_rate / per_second);
        metrics.insert(
            format!("{name}_mb_per_second"),
            mb_per_second * per_second / broker_rate,
        );
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of threads and files are small"
)]
pub(super) fn add_footprint(metrics: &mut Metrics, prefix: &str, footprint: &Footprint) {
    metrics.insert(format!("{prefix}rss_mb"), footprint.rss_mb);
    metrics.insert(format!("{prefix}pss_mb"), footprint.pss_mb);
    metrics.insert(format!("{prefix}threads"), footprint.threads as f64);
    metrics.insert(format!("{prefix}descriptors"), footprint.descriptors as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn add_limits_computes_shares_and_throughput() {
        let mut metrics: Metrics = [
            ("requests_per_second".to_owned(), 500.0),
            ("mb_per_second".to_owned(), 8.0),
        ]
        .into();
        add_device_limits(
            &mut metrics,
            DeviceLimits {
                overwriting: 2000.0,
                growing: 1000.0,
            },
        );
        let expected = [
            ("device_share", 0.25),
            ("device_mb_per_second", 32.0),
            ("growing_share", 0.5),
            ("growing_mb_per_second", 16.0),
        ];
        for (name, value) in expected {
            assert_eq!(metrics.get(name), Some(&value), "{name}");
        }
    }
}
