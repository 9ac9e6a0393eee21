//! What this process counts of notices.

use crate::driver::shards::HostedLedger;
use ledger::NotifyStats;
use monitor::metrics::{Metric, Scrape, gauge};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Open inbox streams.
pub(crate) static STREAMS: AtomicUsize = AtomicUsize::new(0);
/// Open deliveries to channels that this node does not have.
pub(crate) static STRANDED: AtomicUsize = AtomicUsize::new(0);

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_notify_users", "Users of applications, in the partitions that this node leads.", |scrape, out| out.add_unlabeled(total(scrape).users)),
    gauge("walser_notify_waiting_messages", "Their messages that are not due yet.", |scrape, out| out.add_unlabeled(total(scrape).waiting)),
    gauge("walser_notify_open_deliveries", "Their deliveries that wait for an attempt of a channel, or are in one.", |scrape, out| out.add_unlabeled(total(scrape).open_deliveries)),
    gauge("walser_notify_failed_deliveries", "Those that a channel has given up.", |scrape, out| out.add_unlabeled(total(scrape).failed_deliveries)),
    gauge("walser_notify_state_bytes", "The memory of these users and messages.", |scrape, out| out.add_unlabeled(total(scrape).bytes)),
    gauge("walser_notify_stranded_deliveries", "Open deliveries to channels that this node does not have.", |_, out| out.add_unlabeled(STRANDED.load(Relaxed))),
    gauge("walser_notify_streams", "Open inbox streams.", |_, out| out.add_unlabeled(STREAMS.load(Relaxed))),
];

fn total(scrape: &Scrape) -> NotifyStats {
    let mut total = NotifyStats::default();
    scrape.for_each_machine(|hosted: &HostedLedger| total += hosted.ledger.total_stats());
    total
}
