//! What a rolling restart asks: whether a node can stop without blocking writes, and whether all
//! replicas are in sync again.

use broker::access::{Action, Resource};
use broker::{NodeId, PlacementMode, ServiceState};
use gateway::{Agent, Gateway, Result, not_found};

use crate::nodes::{NodeRequest, call_all_nodes};

/// How many partitions a response names.
const NAMED_PARTITIONS_MAX: usize = 10;

/// Which reasons against a stop count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReasonScope {
    All,
    /// Only those that end when the other nodes are up and in sync.
    Temporary,
}

/// Checks whether a node, by default this one, can stop without costing the quorum its majority or
/// a partition its minimum of in-sync replicas.
///
/// Returns the node's id and the reasons against stopping it. The answer assumes that no other node
/// stops without [`reserve_stop`].
pub async fn can_stop(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    reasons_against_stop(agent, node, ReasonScope::All).await
}

/// Like [`can_stop`], without the reasons that no wait can end, such as a partition with one
/// replica.
pub async fn can_restart(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    reasons_against_stop(agent, node, ReasonScope::Temporary).await
}

/// Checks that a node, by default this one, can restart safely, and if so reserves its stop in the
/// cluster metadata. So nodes that ask at the same time stop one after the other.
///
/// Returns the node's id and the reasons against stopping it, which are empty if the stop is
/// reserved.
pub async fn reserve_stop(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    agent.require_cluster_permission(Action::Alter)?;
    let this_node = agent.gateway().internal_client().node();
    let now_ms = this_node.env.clock.wall_ms();
    let node = node.map_or(this_node.id, NodeId);
    // Read before the check, which counts on none of these nodes. The controller rejects the
    // reservation if another node has reserved a stop since.
    let other_stopping_nodes = this_node.image().other_stopping_nodes(node, now_ms);

    let (id, mut reasons) = can_restart(agent, Some(node.0)).await?;
    if reasons.is_empty() {
        let reservation = this_node
            .submit_update(broker::Operation::ReserveStop {
                node,
                now_ms,
                known_stopping: other_stopping_nodes,
            })
            .await?;
        reasons.extend(reservation.err().map(|rejection| rejection.to_string()));
    }
    Ok((id, reasons))
}

/// Whether another live node still has replicas that are catching up with their leaders.
pub fn is_other_node_catching_up(agent: &Agent) -> Result<bool> {
    agent.require_cluster_permission(Action::Describe)?;
    let gateway = agent.gateway();
    let image = gateway.image();
    let mut others = image
        .brokers()
        .map(|broker| broker.id)
        .filter(|node| *node != gateway.node_id());
    Ok(others.any(|node| image.is_alive(node) && !is_in_sync(gateway, node)))
}

/// Counts the under-replicated partitions, including those of topics that the caller may not see.
///
/// A replica also counts as missing if its node does not respond, or if the controller has yet to
/// add it.
#[env::boxed]
pub async fn count_under_replicated(agent: &Agent) -> Result<usize> {
    agent.require_cluster_permission(Action::Describe)?;
    let unresponsive_nodes = find_unresponsive_nodes(agent).await;
    let image = agent.gateway().image();

    let mut count = 0;
    for topic in image.topics() {
        for partition in &topic.partitions {
            let is_in_sync = |node: &NodeId| {
                partition.isr.contains(node) && !unresponsive_nodes.contains(&node.0)
            };
            let is_fully_replicated = partition.replicas.iter().all(is_in_sync)
                && !image.will_add_replica(topic, partition);
            if !is_fully_replicated {
                count += 1;
            }
        }
    }
    Ok(count)
}

/// Brings this node's metadata up to date, and returns the nodes that are fenced or do not respond.
async fn find_unresponsive_nodes(agent: &Agent) -> Vec<i32> {
    let gateway = agent.gateway();
    // This node may not have heard yet of a replica that fell out of sync.
    Box::pin(gateway.internal_client().node().wait_until_applied()).await;

    // The controller notices a crash only after some seconds, so an empty request serves as a ping.
    call_all_nodes(agent, &NodeRequest::Lags(Vec::new()))
        .await
        .missing_nodes
}

/// Whether all replicas on a node are in the ISR, except those that have no leader or that a
/// reassignment is adding.
///
/// A node that the controller keeps out of all ISRs because it is slow (demoted) counts as in sync,
/// because no wait would change that.
#[must_use]
pub fn is_in_sync(gateway: &Gateway, node: NodeId) -> bool {
    let image = gateway.image();
    if image.is_excluded_from_isr(node) {
        return true;
    }

    for topic in image.topics() {
        for (partition_index, partition) in (0_i32..).zip(&topic.partitions) {
            let is_being_added = topic
                .reassignments
                .get(&partition_index)
                .is_some_and(|reassignment| !reassignment.origin.contains(&node));
            let is_behind = partition.replicas.contains(&node) && !partition.isr.contains(&node);
            if is_behind && !is_being_added && partition.leader.is_some() {
                return false;
            }
        }
    }
    true
}

/// Counts the partitions that could lose their minimum ISR if `node` stops later: those that need
/// every one of their replicas in sync, and that a running reassignment or the balancer may still
/// move to `node`.
///
/// With `ReasonScope::Temporary`, it leaves out topics with an explicit replication factor, which
/// will never have a replica to spare.
fn count_incoming_partitions_at_risk(gateway: &Gateway, node: NodeId, scope: ReasonScope) -> usize {
    let image = gateway.image();
    if !image.is_alive(node) || image.service_state(node) == ServiceState::Leaving {
        // Nothing moves to such a node.
        return 0;
    }

    let balancing = image.balancer_state();
    let is_balancer_running = balancing.rebalance.is_some() && !balancing.is_paused;
    let mut count = 0;
    for topic in image
        .topics()
        .filter(|topic| scope == ReasonScope::All || !topic.has_fixed_replication_factor)
    {
        let config = gateway.topic_config(topic.id);
        let balancer_may_move =
            is_balancer_running && topic.placement_mode != PlacementMode::Manual;
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            let reassignment = topic.reassignments.get(&partition_index);
            let replication_factor = reassignment
                .map_or(partition.replicas.len(), |reassignment| {
                    reassignment.target.len()
                });
            let min_isr = config
                .as_ref()
                .map_or(1, |config| config.min_in_sync(replication_factor))
                .max(1);
            let may_arrive = match reassignment {
                Some(reassignment) => balancer_may_move || reassignment.target.contains(&node),
                None => balancer_may_move && partition.is_fully_in_sync(),
            };
            if may_arrive && replication_factor <= min_isr && !partition.isr.contains(&node) {
                count += 1;
            }
        }
    }
    count
}

/// Explains why `node`, by default this one, should not stop now: the metadata quorum would lose
/// its majority, partitions would fall below `min.insync.replicas`, or partitions without a spare
/// replica may move to the node.
///
/// Returns the node's id and the reasons. With `ReasonScope::Temporary`, it leaves out those that
/// waiting cannot remove.
#[env::boxed]
async fn reasons_against_stop(
    agent: &Agent,
    node: Option<i32>,
    scope: ReasonScope,
) -> Result<(i32, Vec<String>)> {
    agent.require_cluster_permission(Action::Describe)?;
    let gateway = agent.gateway();
    let unresponsive_nodes = find_unresponsive_nodes(agent).await;
    let node = node.map_or(gateway.node_id(), NodeId);
    let image = gateway.image();
    image.broker(node).ok_or_else(|| not_found("node", node))?;

    let other_stopping_nodes = image.other_stopping_nodes(node, gateway.env().clock.wall_ms());
    let stays_up = |other: NodeId| {
        other != node
            && image.is_alive(other)
            && !unresponsive_nodes.contains(&other.0)
            && !other_stopping_nodes.contains(&other)
    };

    let voters = gateway.quorum_status().voters;
    let mut reasons = Vec::new();
    let mut unnamed_partitions = 0;
    let remaining_voters = voters.iter().filter(|voter| stays_up(voter.node)).count();
    // One or two voters never keep a majority, however long the caller waits.
    if 2 * remaining_voters <= voters.len() && (scope == ReasonScope::All || voters.len() > 2) {
        reasons.push(format!(
            "Only {remaining_voters} of {} voters would be left, which is no majority.",
            voters.len()
        ));
    }

    for topic in image.topics() {
        let config = gateway.topic_config(topic.id);
        for (partition_index, partition) in (0..)
            .zip(&topic.partitions)
            .filter(|(_, partition)| partition.isr.contains(&node))
        {
            let min_isr = config
                .as_ref()
                .map_or(1, |config| {
                    config.min_in_sync(topic.replication_factor(partition_index))
                })
                .max(1);
            let mut remaining_isr = partition
                .isr
                .iter()
                .filter(|replica| stays_up(**replica))
                .count();
            if let Some(reassignment) = topic.reassignments.get(&partition_index)
                && reassignment.target.contains(&node)
            {
                // The reassignment can end at any time, and drop the other replicas.
                remaining_isr = remaining_isr.min(reassignment.target.len() - 1);
            }

            // All other replicas are in sync and no more will come, so waiting cannot help.
            let is_permanent = remaining_isr + 1 >= partition.replicas.len()
                && !image.will_add_replica(topic, partition);
            if remaining_isr >= min_isr || (scope == ReasonScope::Temporary && is_permanent) {
                continue;
            }
            if reasons.len() < NAMED_PARTITIONS_MAX
                && agent.is_allowed(Action::Describe, Resource::topic(&topic.name))
            {
                reasons.push(format!("Partition {partition_index} of '{}' would have {remaining_isr} replicas in sync, and needs {min_isr}.", topic.name));
            } else {
                unnamed_partitions += 1;
            }
        }
    }
    if unnamed_partitions > 0 {
        reasons.push(format!(
            "Other partitions that would lack replicas: {unnamed_partitions}."
        ));
    }

    let incoming_count = count_incoming_partitions_at_risk(gateway, node, scope);
    if incoming_count > 0 {
        reasons.push(format!(
            "Partitions that need all their replicas, and that the cluster may still move to node {node}: {incoming_count}. \
             'walser cluster rebalance --pause' keeps it from beginning further moves."
        ));
    }

    // The nodes that are stopping are no reason by themselves, but explain the others.
    if !reasons.is_empty() {
        reasons.splice(
            ..0,
            other_stopping_nodes
                .iter()
                .map(|other| format!("Node {other} is stopping.")),
        );
    }

    // The controller keeps a slow (demoted) node out of the ISRs, so waiting for it would be in
    // vain.
    let demoted = image
        .brokers()
        .find(|broker| stays_up(broker.id) && image.is_excluded_from_isr(broker.id));
    if let Some(demoted) = demoted
        && !reasons.is_empty()
    {
        reasons.push(format!(
            "Node {} is demoted. If these partitions lack it, run 'walser cluster drain {node}', and check again with --wait.",
            demoted.id
        ));
    }
    Ok((node.0, reasons))
}
