//! Names the nodes that are slow or hung, with the cause and what the cluster does about it.

use metadata::{Image, Latencies, NodeId, Symptom};

use super::{HUNG_DISK_ADVICE, Problem, warning};
use crate::cluster::Cluster;

/// Opening a log after a crash also counts as a read, and can take some seconds.
const HUNG_READ_MIN: std::time::Duration = std::time::Duration::from_secs(30);

impl Cluster {
    pub(super) fn slow_nodes(&self, image: &Image) -> Vec<Problem> {
        image.brokers().filter_map(|broker| self.slowness_of(image, broker.id)).collect()
    }

    /// What slows this node down, if anything does.
    #[must_use]
    pub fn own_slowness(&self) -> Option<Problem> {
        self.slowness_of(&self.node.image(), self.node.id)
    }

    /// What is slow at this node although its own latencies are good: a link to one other node, or a read of one place on a disk.
    pub(super) fn slow_parts(&self) -> Vec<Problem> {
        let node = self.node.id;
        let limit = for_busy_machine(self.node.config().slow_nodes.limits).round_trip;
        let image = self.node.image();
        let is_slow = |node| self.slowness_of(&image, node).is_some();

        let mut problems = Vec::new();
        for (other, time) in self.node.quorum.round_trips() {
            if !limit.is_zero() && time >= limit && !is_slow(node) && !is_slow(other) {
                let ms = time.as_millis();
                let summary = format!(
                    "A round trip from node {node} to node {other} takes {ms} ms. Writes to their partitions wait for that link."
                );
                problems.push(warning("slow_link", summary, advice(Symptom::SlowNetwork)));
            }
        }

        let longest = self.replicas.cold_reads.longest_under_way();
        if longest >= HUNG_READ_MIN {
            let seconds = longest.as_secs();
            let summary = format!("A read on node {node} has waited for its disk for {seconds} s.");
            problems.push(warning("hung_read", summary, HUNG_DISK_ADVICE));
        }
        problems
    }

    /// The problem of `node`, if its latencies exceed the limits or it is still demoted.
    fn slowness_of(&self, image: &Image, node: NodeId) -> Option<Problem> {
        let latencies = self.node.quorum.latencies_of(node).unwrap_or_default();
        let limits = self.node.config().slow_nodes.limits;
        let limits = if image.demotion(node).is_some() { limits } else { for_busy_machine(limits) };
        let Some(symptom) = latencies.symptoms(limits).next() else {
            let earlier = image.demotion(node)?;
            let summary = format!("Node {node} is demoted, because it had {earlier}.");
            return Some(warning(
                "slow_node",
                summary,
                "It returns by itself when it has been well for a while.",
            ));
        };

        let is_hung = symptom == Symptom::HungDisk;
        let is_left_out = !image.is_alive(node)
            || (node == self.node.id && self.node.quorum.is_cut_off_by_hung_disk());
        let effect = match image.demotion(node) {
            _ if is_left_out => "It serves no clients.",
            Some(_) => "It is demoted, so it leads and is in sync only where it is needed.",
            None => "Writes to its partitions wait for it.",
        };
        let summary =
            format!("Node {node} has {symptom}: {}. {effect}", evidence(symptom, latencies));
        let problem =
            warning(if is_hung { "hung_disk" } else { "slow_node" }, summary, advice(symptom));
        Some(Problem { is_critical: is_hung && (!is_left_out || node == self.node.id), ..problem })
    }
}

/// Raises the limits for a node that is not demoted. Without a comparison to other nodes, a machine that is merely busy must not cause
/// a warning.
fn for_busy_machine(limits: Latencies) -> Latencies {
    Latencies {
        stall: limits.stall,
        sync: 2 * limits.sync,
        timer: 5 * limits.timer,
        round_trip: 5 * limits.round_trip,
    }
}

fn evidence(symptom: Symptom, latencies: Latencies) -> String {
    let time = latencies.of(symptom);
    match symptom {
        Symptom::HungDisk => format!("it has not answered for {:.1} s", time.as_secs_f64()),
        Symptom::SlowDisk => format!("a sync takes {} ms", time.as_millis()),
        Symptom::StarvedProcess => format!("its timers are {} ms late", time.as_millis()),
        Symptom::SlowNetwork => format!("a round trip takes {} ms", time.as_millis()),
    }
}

fn advice(symptom: Symptom) -> &'static str {
    match symptom {
        Symptom::HungDisk => HUNG_DISK_ADVICE,
        Symptom::SlowDisk => {
            "Check the disk and its IOPS limit. If this time is normal, raise slow.node.sync.ms."
        }
        Symptom::StarvedProcess => "Check its CPU limit, its load and whether it swaps.",
        Symptom::SlowNetwork => {
            "Check its links. If this time is normal, raise slow.node.delay.ms."
        }
    }
}
