//! What a rolling restart asks: whether a node can stop without blocking writes, and whether all replicas are in sync again.

use broker::access::{Action, Resource};
use broker::{NodeId, Placing, Service};
use gateway::{Agent, Gateway, Result, no_such};

use crate::nodes::{NodeRequest, ask_all};

/// The partitions that an answer names.
const NAMED_MAX: usize = 10;

/// Which reasons against a stop count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counted {
    All,
    /// Only those that end when the other nodes are up and in sync.
    Temporary,
}

/// Checks whether a node, by default this one, can stop without costing the quorum its majority or a partition its minimum of in-sync
/// replicas.
///
/// Returns the node's id and the reasons against stopping it. The answer assumes that no other node stops without [`reserve_stop`].
pub async fn can_stop(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    reasons_against_stop(agent, node, Counted::All).await
}

/// Like [`can_stop`], without the reasons that no wait can end, such as a partition with one replica.
pub async fn can_restart(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    reasons_against_stop(agent, node, Counted::Temporary).await
}

/// Like [`can_restart`], for a node that stops as soon as it may. A yes is a reservation, so that nodes which ask together stop in turn.
pub async fn reserve_stop(agent: &Agent, node: Option<i32>) -> Result<(i32, Vec<String>)> {
    agent.require_for_cluster(Action::Alter)?;
    let this_node = agent.gateway().remote().node();
    let now_ms = this_node.env.clock.wall_ms();
    let node = node.map_or(this_node.id, NodeId);
    // Read before the check, which then counts on none of these.
    let beside = this_node.image().stopping_beside(node, now_ms);

    let (id, mut reasons) = can_restart(agent, Some(node.0)).await?;
    if reasons.is_empty() {
        let reserved =
            this_node.note(broker::Operation::ReserveStop { node, now_ms, beside }).await?;
        reasons.extend(reserved.err().map(|refusal| refusal.to_string()));
    }
    Ok((id, reasons))
}

/// Whether another node runs and still copies what it has missed.
pub fn others_catch_up(agent: &Agent) -> Result<bool> {
    agent.require_for_cluster(Action::Describe)?;
    let gateway = agent.gateway();
    let image = gateway.image();
    let mut others = image.brokers().map(|broker| broker.id).filter(|node| *node != gateway.node());
    Ok(others.any(|node| image.is_alive(node) && !is_in_sync(gateway, node)))
}

/// Counts the partitions that lack an in-sync replica, including those of topics that the caller may not see.
///
/// A replica is also lacking if its node does not answer, or if the controller has yet to add it.
#[env::boxed]
pub async fn under_replicated(agent: &Agent) -> Result<usize> {
    agent.require_for_cluster(Action::Describe)?;
    let silent = silent_nodes(agent).await;
    let image = agent.gateway().image();

    let mut count = 0;
    for topic in image.topics() {
        for partition in &topic.partitions {
            let is_in_sync =
                |node: &NodeId| partition.isr.contains(node) && !silent.contains(&node.0);
            let is_complete = partition.replicas.iter().all(is_in_sync)
                && !image.will_add_replica(topic, partition);
            count += usize::from(!is_complete);
        }
    }
    Ok(count)
}

/// Brings this node's metadata up to date, and returns the nodes that count as alive but do not answer.
async fn silent_nodes(agent: &Agent) -> Vec<i32> {
    let gateway = agent.gateway();
    // This node may not have heard yet of a replica that fell out of sync.
    Box::pin(gateway.remote().node().catch_up()).await;

    // The controller notices a crash only after some seconds.
    ask_all(agent, &NodeRequest::Heads(Vec::new())).await.missing
}

/// Whether all replicas of a node are in sync, except those that have no leader or that a move is adding.
///
/// A demoted node that the controller keeps out of the in-sync sets counts as in sync, because no wait would change that.
#[must_use]
pub fn is_in_sync(gateway: &Gateway, node: NodeId) -> bool {
    let image = gateway.image();
    if image.is_kept_out_of_sync(node) {
        return true;
    }

    for topic in image.topics() {
        for (number, partition) in (0_i32..).zip(&topic.partitions) {
            let is_new =
                topic.reassignments.get(&number).is_some_and(|it| !it.origin.contains(&node));
            let is_behind = partition.replicas.contains(&node) && !partition.isr.contains(&node);
            if is_behind && !is_new && partition.leader.is_some() {
                return false;
            }
        }
    }
    true
}

/// Counts the partitions that need all their replicas, and that may move to `node` before it stops. With `Counted::Temporary`, it leaves
/// out topics with a chosen replication factor, which will never have a replica to spare.
fn count_arriving(gateway: &Gateway, node: NodeId, counted: Counted) -> usize {
    let image = gateway.image();
    if !image.is_alive(node) || image.service(node) == Service::Leaving {
        return 0;
    }

    let balancing = image.balancing();
    let is_planning = balancing.round.is_some() && !balancing.is_paused;
    let mut count = 0;
    for topic in image.topics().filter(|it| counted == Counted::All || !it.fixed_factor) {
        let config = gateway.topic_config(topic.id);
        let is_planned = is_planning && topic.placing != Placing::Pinned;
        for (number, partition) in (0..).zip(&topic.partitions) {
            let moving = topic.reassignments.get(&number);
            let factor = moving.map_or(partition.replicas.len(), |it| it.target.len());
            let needed = config.as_ref().map_or(1, |it| it.min_in_sync(factor)).max(1);
            let may_arrive = match moving {
                Some(moving) => is_planned || moving.target.contains(&node),
                None => is_planned && partition.is_whole(),
            };
            count += usize::from(may_arrive && factor <= needed && !partition.isr.contains(&node));
        }
    }
    count
}

/// Explains why `node`, by default this one, should not stop now: the quorum would lose its majority, partitions would have too few
/// in-sync replicas, or such partitions may move to the node. Returns the node's id and the reasons. With `Counted::Temporary`, it leaves out
/// those that waiting cannot remove.
#[env::boxed]
async fn reasons_against_stop(
    agent: &Agent,
    node: Option<i32>,
    counted: Counted,
) -> Result<(i32, Vec<String>)> {
    agent.require_for_cluster(Action::Describe)?;
    let gateway = agent.gateway();
    let silent = silent_nodes(agent).await;
    let node = node.map_or(gateway.node(), NodeId);
    let image = gateway.image();
    image.broker(node).ok_or_else(|| no_such("node", node))?;

    let stopping = image.stopping_beside(node, gateway.env().clock.wall_ms());
    let stays = |it: NodeId| {
        it != node && image.is_alive(it) && !silent.contains(&it.0) && !stopping.contains(&it)
    };

    let voters = gateway.quorum_status().voters;
    let mut reasons = Vec::new();
    let mut others = 0;
    let left = voters.iter().filter(|it| stays(it.node)).count();
    if 2 * left <= voters.len() && (counted == Counted::All || voters.len() > 2) {
        reasons.push(format!(
            "Only {left} of {} voters would be left, which is no majority.",
            voters.len()
        ));
    }

    for topic in image.topics() {
        let config = gateway.topic_config(topic.id);
        for (number, partition) in
            (0..).zip(&topic.partitions).filter(|it| it.1.isr.contains(&node))
        {
            let needed =
                config.as_ref().map_or(1, |it| it.min_in_sync(topic.factor(number))).max(1);
            let mut left = partition.isr.iter().filter(|it| stays(**it)).count();
            if let Some(moving) = topic.reassignments.get(&number)
                && moving.target.contains(&node)
            {
                // The move can end at any time, and drop the other replicas.
                left = left.min(moving.target.len() - 1);
            }

            let is_final =
                left + 1 >= partition.replicas.len() && !image.will_add_replica(topic, partition);
            if left >= needed || (counted == Counted::Temporary && is_final) {
                continue;
            }
            if reasons.len() < NAMED_MAX
                && agent.may(Action::Describe, Resource::topic(&topic.name))
            {
                reasons.push(format!("Partition {number} of '{}' would have {left} replicas in sync, and needs {needed}.", topic.name));
            } else {
                others += 1;
            }
        }
    }
    if others > 0 {
        reasons.push(format!("Other partitions that would lack replicas: {others}."));
    }

    let arriving = count_arriving(gateway, node, counted);
    if arriving > 0 {
        reasons.push(format!(
            "Partitions that need all their replicas, and that the cluster may still move to node {node}: {arriving}. \
             'walser cluster rebalance --pause' keeps it from beginning further moves."
        ));
    }

    if !reasons.is_empty() {
        reasons.splice(..0, stopping.iter().map(|other| format!("Node {other} is stopping.")));
    }

    let demoted = image.brokers().find(|it| stays(it.id) && image.is_kept_out_of_sync(it.id));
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
