//! The latencies that this node has measured, and those that others have reported. Each lock is
//! held for a look-up.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use env::latency::{DiskLatency, Latency, RunningOperations};
use parking_lot::Mutex;

use super::outliers::TIMES_SLOWER;
use crate::ids::NodeId;
use crate::latencies::Latencies;

pub(super) const REPORT_TTL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct LatencyStats {
    pub limits: Mutex<Latencies>,
    pub disks: Mutex<Vec<Arc<DiskLatency>>>,
    pub reads: OnceLock<Arc<RunningOperations>>,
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
    /// its slowest disk, how late its timers fire, its quickest round trip to a voter, and its
    /// oldest read.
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
            read: self
                .reads
                .get()
                .map_or(Duration::ZERO, |reads| reads.oldest_duration(now)),
        }
    }

    /// The slowest link for which this node has to give way, with its round trip.
    ///
    /// If only one link is slow, nothing shows which end is at fault, but it helps to demote
    /// either. `outranks` says whether a voter stays. An end that is slow itself
    /// explains the link.
    pub(super) fn slow_link(
        &self,
        outranks: impl Fn(NodeId) -> bool,
        now: Duration,
    ) -> Option<(NodeId, Duration)> {
        let round_trips = Vec::from_iter(
            self.round_trips
                .lock()
                .iter()
                .filter_map(|(voter, latency)| Some((*voter, latency.average(now)?))),
        );
        let quickest = round_trips
            .iter()
            .map(|(_, round_trip)| *round_trip)
            .min()?;
        let are_ends_quick = |voter: NodeId, round_trip: Duration| {
            self.of_peer(voter, now).is_some_and(|peer| {
                quickest.max(peer.round_trip).max(peer.timer) <= round_trip / TIMES_SLOWER
            })
        };
        let limit = self.limits.lock().round_trip;
        round_trips
            .into_iter()
            .filter(|(_, round_trip)| !limit.is_zero() && *round_trip >= limit / 2)
            .filter(|(voter, round_trip)| outranks(*voter) && are_ends_quick(*voter, *round_trip))
            .max_by_key(|(_, round_trip)| *round_trip)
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

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    /// Node 3 has round trips of 1 ms to node 1 and of 200 ms to node 2.
    fn slow_link(peer_round_trip_ms: u64, outranks: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let stats = LatencyStats::default();
        stats.limits.lock().round_trip = Duration::from_millis(40);
        for (voter, link_ms, own_ms) in [(1, 1, 1), (2, 200, peer_round_trip_ms)] {
            let latency = Latency::default();
            (0..12).for_each(|_| latency.end(Duration::from_millis(link_ms), NOW));
            stats.round_trips.lock().insert(NodeId(voter), latency);
            let report = Latencies {
                round_trip: Duration::from_millis(own_ms),
                ..Latencies::default()
            };
            stats.record_report(NodeId(voter), report, NOW);
        }
        stats.slow_link(outranks, NOW).map(|(voter, _)| voter)
    }

    #[test]
    fn one_end_gives_way_for_a_slow_link_between_quick_nodes() {
        assert_eq!(slow_link(1, |_| true), Some(NodeId(2)));
        assert_eq!(slow_link(1, |_| false), None, "the other end gives way");
        assert_eq!(slow_link(200, |_| true), None, "node 2 is slow everywhere");
    }
}
