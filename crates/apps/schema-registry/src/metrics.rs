//! The metrics of the schema registry.

use crate::driver::shard::RegistryMachine;
use monitor::metrics::{Metric, Samples, Scrape, gauge};
use registry::RegistrySize;

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_registry_subjects", "Subjects of the schema registry, if this node leads it.", |it, out| figure(it, out, |all| all.subjects)),
    gauge("walser_registry_versions", "Their versions, with the soft-deleted ones.", |it, out| figure(it, out, |all| all.versions)),
    gauge("walser_registry_state_bytes", "The memory of the registry.", |it, out| figure(it, out, |all| all.bytes)),
];

/// Only the registry's leader has a sample.
fn figure(scrape: &Scrape, out: &mut Samples<'_>, which: fn(RegistrySize) -> usize) {
    scrape.look(|it: &RegistryMachine| {
        let value = which(it.registry.figures());
        if value > 0 {
            out.one(value);
        }
    });
}
