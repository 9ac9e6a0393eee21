//! The metrics of the schema registry.

use crate::driver::shard::RegistryMachine;
use monitor::metrics::{Metric, Samples, Scrape, gauge};
use registry::RegistrySize;

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_registry_subjects", "Subjects of the schema registry, if this node leads it.", |scrape, out| sample_size(scrape, out, |size| size.subjects)),
    gauge("walser_registry_versions", "Their versions, with the soft-deleted ones.", |scrape, out| sample_size(scrape, out, |size| size.versions)),
    gauge("walser_registry_state_bytes", "The memory of the registry.", |scrape, out| sample_size(scrape, out, |size| size.bytes)),
];

/// Only the registry's leader has a sample.
fn sample_size(scrape: &Scrape, out: &mut Samples<'_>, select: fn(RegistrySize) -> usize) {
    scrape.for_each_machine(|machine: &RegistryMachine| {
        let value = select(machine.registry.size());
        if value > 0 {
            out.add_unlabeled(value);
        }
    });
}
