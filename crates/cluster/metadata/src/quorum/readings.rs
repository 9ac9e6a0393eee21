//! The latencies that this node has measured, and those that others have reported. Each lock is held for a look-up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::latency::{DiskLatency, Latency};
use parking_lot::Mutex;

use crate::ids::NodeId;
use crate::latencies::Latencies;

pub(super) const REPORT_VALID_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Readings {
    pub limits: Mutex<Latencies>,
    pub disks: Mutex<Vec<Arc<DiskLatency>>>,
    pub timer: Latency,
    pub round_trips: Mutex<BTreeMap<NodeId, Latency>>,
    others: Mutex<BTreeMap<NodeId, ReceivedReport>>,
}

#[derive(Debug)]
struct ReceivedReport {
    latencies: Latencies,
    at: Duration,
}

impl Readings {
    /// This node's latencies: those of its slowest disk, and its quickest round trip to a voter.
    pub(super) fn own(&self, now: Duration) -> Latencies {
        let round_trip = self.round_trips.lock().values().filter_map(|it| it.average(now)).min();
        let disks = self.disks.lock();
        Latencies {
            stall: disks.iter().map(|disk| disk.stalled_for(now)).max().unwrap_or_default(),
            sync: disks.iter().map(|disk| disk.average(now)).max().unwrap_or_default(),
            timer: self.timer.average(now).unwrap_or_default(),
            round_trip: round_trip.unwrap_or_default(),
        }
    }

    pub(super) fn of_other(&self, node: NodeId, now: Duration) -> Option<Latencies> {
        let others = self.others.lock();
        others
            .get(&node)
            .filter(|heard| now < heard.at + REPORT_VALID_FOR)
            .map(|heard| heard.latencies)
    }

    pub(super) fn heard(&self, node: NodeId, latencies: Latencies, now: Duration) {
        self.others.lock().insert(node, ReceivedReport { latencies, at: now });
    }
}
