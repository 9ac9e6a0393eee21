//! Names the nodes that are slow or hung, with the cause and what the cluster does about it.

use metadata::{Image, Latencies, NodeId, Symptom};

use super::{HUNG_DISK_ADVICE, HealthProblem, warning_problem};
use crate::cluster::Cluster;

impl Cluster {
    pub(super) fn slow_node_problems(&self, image: &Image) -> Vec<HealthProblem> {
        image
            .brokers()
            .filter_map(|broker| self.slowness_problem(image, broker.id))
            .collect()
    }

    /// The health problem of this node if it is slow or has a hung disk.
    #[must_use]
    pub fn local_slowness_problem(&self) -> Option<HealthProblem> {
        self.slowness_problem(&self.node.image(), self.node.id)
    }

    /// Names the link that makes this node count as slow, if only that link is.
    pub(super) fn slow_link_problem(&self) -> Option<HealthProblem> {
        self.local_slowness_problem()?;
        let node = self.node.id;
        let peer = self.node.quorum.slow_link()?;
        let summary = format!(
            "The link between node {node} and node {peer} is slow. Either end may be at fault."
        );
        let advice = advice_for(Symptom::SlowNetwork);
        Some(warning_problem("slow_link", summary, advice))
    }

    /// The health problem of `node` if its disk, process or network is slower than the limits.
    ///
    /// The controller demotes a slow node, which means that other nodes lead its partitions where
    /// they can. A node that has recovered but is still demoted gets a warning too.
    fn slowness_problem(&self, image: &Image, node: NodeId) -> Option<HealthProblem> {
        let latencies = self.node.quorum.latencies_of(node).unwrap_or_default();
        let limits = self.node.config().slow_nodes.limits;
        let limits = if image.demotion(node).is_some() {
            limits
        } else {
            relaxed_limits(limits)
        };
        let Some(symptom) = latencies.symptoms(limits).next() else {
            let earlier_symptom = image.demotion(node)?;
            let summary = format!("Node {node} is demoted, because it had {earlier_symptom}.");
            return Some(warning_problem(
                "slow_node",
                summary,
                "It returns by itself when it has been well for a while.",
            ));
        };

        let is_hung = symptom == Symptom::HungDisk;
        let is_out_of_service = !image.is_alive(node)
            || (node == self.node.id && self.node.quorum.is_cut_off_by_hung_disk());
        let effect = match image.demotion(node) {
            _ if is_out_of_service => "It serves no clients.",
            Some(_) => "It is demoted, so it leads and is in sync only where it is needed.",
            None if symptom == Symptom::HungRead => "Some of its consumers wait.",
            None => "Writes to its partitions wait for it.",
        };
        let summary = format!(
            "Node {node} has {symptom}: {}. {effect}",
            describe_latency(symptom, latencies)
        );
        let problem = warning_problem(
            if is_hung { "hung_disk" } else { "slow_node" },
            summary,
            advice_for(symptom),
        );
        // Another node's hung disk stops being critical once the cluster has fenced that node.
        Some(HealthProblem {
            is_critical: is_hung && (!is_out_of_service || node == self.node.id),
            ..problem
        })
    }
}

/// Raises the latency limits above which a node gets a warning as slow, for a node that the
/// controller has not judged slow.
///
/// This check does not compare the node with others, so a machine that is merely busy must stay
/// below the limits. The limits for a hung disk and a hung read stay.
fn relaxed_limits(limits: Latencies) -> Latencies {
    Latencies {
        stall: limits.stall,
        sync: 2 * limits.sync,
        timer: 5 * limits.timer,
        round_trip: 5 * limits.round_trip,
        read: limits.read,
    }
}

/// Describes the measured latency that shows a symptom of a slow node.
fn describe_latency(symptom: Symptom, latencies: Latencies) -> String {
    let time = latencies.for_symptom(symptom);
    match symptom {
        Symptom::HungDisk => format!("it has not answered for {:.1} s", time.as_secs_f64()),
        Symptom::SlowDisk => format!("a sync takes {} ms", time.as_millis()),
        Symptom::StarvedProcess => format!("its timers are {} ms late", time.as_millis()),
        Symptom::SlowNetwork => format!("a round trip takes {} ms", time.as_millis()),
        Symptom::HungRead => format!("it has waited for {} s", time.as_secs()),
    }
}

/// What an operator should do about a symptom of a slow node.
fn advice_for(symptom: Symptom) -> &'static str {
    match symptom {
        Symptom::HungDisk | Symptom::HungRead => HUNG_DISK_ADVICE,
        Symptom::SlowDisk => {
            "Check the disk and its IOPS limit. If this time is normal, raise slow.node.sync.ms."
        }
        Symptom::StarvedProcess => "Check its CPU limit, its load and whether it swaps.",
        Symptom::SlowNetwork => {
            "Check its links. If this time is normal, raise slow.node.delay.ms."
        }
    }
}
