//! The latencies that this node has measured, and those that others have reported. Each lock is
//! held for a look-up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::latency::{DiskLatency, Latency};
use parking_lot::Mutex;

use crate::ids::NodeId;
use crate::latencies::Latencies;

pub(super) const REPORT_TTL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct LatencyStats {
    pub limits: Mutex<Latencies>,
    pub disks: Mutex<Vec<Arc<DiskLatency>>>,
    pub timer: Latency,
    pub round_trips: Mutex<BTreeMap<NodeId, Latency>>,
    others: Mutex<BTreeMap<NodeId, ReceivedReport>>,
}

#[derive(Debug)]
struct ReceivedReport {
    latencies: Latencies,
    received_at: Duration,
}

impl LatencyStats {
    /// This node's latencies, by which the cluster finds slow nodes: the stall and sync times of
    /// its slowest disk, how late its timers fire, and its quickest round trip to a voter.
    pub(super) fn local(&self, now: Duration) -> Latencies {
        let round_trip = self
            .round_trips
            .lock()
            .values()
            .filter_map(|latency| latency.average(now))
            .min();
        let disks = self.disks.lock();
        Latencies {
            stall: disks
                .iter()
                .map(|disk| disk.stalled_for(now))
                .max()
                .unwrap_or_default(),
            sync: disks
                .iter()
                .map(|disk| disk.average(now))
                .max()
                .unwrap_or_default(),
            timer: self.timer.average(now).unwrap_or_default(),
            round_trip: round_trip.unwrap_or_default(),
        }
    }

    pub(super) fn of_peer(&self, node: NodeId, now: Duration) -> Option<Latencies> {
        let others = self.others.lock();
        others
            .get(&node)
            .filter(|report| now < report.received_at + REPORT_TTL)
            .map(|report| report.latencies)
    }

    pub(super) fn record_report(&self, node: NodeId, latencies: Latencies, now: Duration) {
        self.others.lock().insert(
            node,
            ReceivedReport {
                latencies,
                received_at: now,
            },
        );
    }
}
