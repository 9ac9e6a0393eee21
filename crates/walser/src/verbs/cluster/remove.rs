//! `walser cluster remove`.

use broker::{BalanceCommand, NodeId, ServiceState};
use client::Admin;
use serde_json::json;

use crate::cli::{OutputFormat, RemoveNodeArgs};
use crate::failure::Failure;
use crate::output;
use crate::verbs::balance;
use crate::verbs::connect;
use crate::verbs::recover::NodeClient;

/// How long all nodes may take to learn that a removal has begun.
const REMOVAL_START_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
/// The time in which all nodes learn of a removal, so that none still lists the removed node.
const REMOVAL_PROPAGATION_DELAY: std::time::Duration = std::time::Duration::from_secs(2);

/// Removes a node from the cluster. With `--and-higher`, removes all nodes with that id or a higher
/// one, the highest first.
pub(super) async fn run(args: &RemoveNodeArgs) -> Result<(), Failure> {
    if !args.and_higher {
        return remove_node(args).await;
    }

    let mut nodes = nodes_to_remove(args).await?;
    if nodes.is_empty() {
        eprintln!(
            "the cluster has no node with the id {} or a higher one",
            args.node
        );
    }

    // A removed node can join anew while the next one is drained, so the list is read again.
    while !nodes.is_empty() {
        for node in nodes {
            remove_node(&RemoveNodeArgs {
                node,
                ..args.clone()
            })
            .await?;
        }
        env::clock::sleep(REMOVAL_PROPAGATION_DELAY).await;
        nodes = nodes_to_remove(args).await?;
    }
    Ok(())
}

/// Returns the ids of the nodes from `args.node` upwards, the highest first. Fails if that is the
/// whole cluster.
async fn nodes_to_remove(args: &RemoveNodeArgs) -> Result<Vec<i32>, Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let members = admin.describe_nodes().await?.brokers;
    let mut nodes: Vec<i32> = members
        .iter()
        .map(|(broker, _)| broker.id)
        .filter(|id| *id >= args.node)
        .collect();
    if nodes.len() == members.len() {
        return Err(Failure::usage(format!(
            "no node has a lower id than {}",
            args.node
        )));
    }

    nodes.sort_unstable_by_key(|id| std::cmp::Reverse(*id));
    Ok(nodes)
}

/// Removes a node from the cluster. The replicas of a live node move away first. With `--force`,
/// for a dead node, or on a broker that is not Walser, the node is unregistered at once.
async fn remove_node(args: &RemoveNodeArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let node = args.node;
    let admin = Admin::new(&cluster);
    let other_addresses = balance::node_addresses(&admin, Some(node)).await?;
    let nodes = admin.describe_nodes().await?.brokers;
    if nodes.len() == 1 {
        return Err(Failure::usage(format!(
            "node {node} is the only node of its cluster"
        )));
    }

    let is_alive = nodes
        .iter()
        .any(|(broker, is_alive)| broker.id == node && *is_alive);
    let is_walser = NodeClient::connect(&args.connection).await?.is_walser();
    if is_alive && is_walser && !args.force {
        let is_member = |overview: &broker::BalanceOverview| {
            overview.nodes.iter().any(|status| status.node.0 == node)
        };
        let is_leaving = |overview: &broker::BalanceOverview| {
            overview
                .nodes
                .iter()
                .any(|status| status.node.0 == node && status.service == ServiceState::Leaving)
        };
        let command = BalanceCommand::Serve(NodeId(node), ServiceState::Leaving);
        balance::send_balancer_command(&args.connection, command).await?;

        if args.no_wait {
            return print_outcome(
                args,
                "leaving",
                &format!("node {node} leaves once its replicas have moved\n"),
            );
        }

        // Another node may learn of the command a moment later. So a node that is not leaving
        // counts as a cancelled removal only once the removal has begun.
        let has_begun = std::cell::Cell::new(false);
        let start_deadline = env::clock::Deadline::after(REMOVAL_START_TIMEOUT);
        let is_over = async |overview: &broker::BalanceOverview| {
            has_begun.set(has_begun.get() || is_leaving(overview) || start_deadline.has_passed());
            !is_member(overview) || (has_begun.get() && !is_leaving(overview))
        };
        if is_member(&balance::wait_for_moves(&args.connection, &other_addresses, is_over).await?) {
            return Err(Failure::failed(format!(
                "somebody has ended the removal of node {node}"
            )));
        }
    } else if args.and_higher && !args.force {
        return Err(Failure::failed(format!(
            "node {node} is down, or the cluster cannot move its replicas now; try again when all nodes are up, or remove that node \
             without --and-higher"
        )));
    } else {
        unregister_now(&admin, args).await?;
    }

    if nodes.len() <= 3 {
        eprintln!(
            "warning: fewer than three nodes are left, so one more failure can stop the cluster"
        );
    }
    print_outcome(args, "removed", &format!("removed node {node}\n"))
}

fn print_outcome(args: &RemoveNodeArgs, state: &str, text: &str) -> Result<(), Failure> {
    Ok(match args.connection.output {
        OutputFormat::Json => output::print_json(&json!({ state: args.node })),
        OutputFormat::Table => output::print(text),
    }?)
}

/// Unregisters a node without moving its replicas. Without `--force`, fails if a partition has no
/// other in-sync replica.
async fn unregister_now(admin: &Admin, args: &RemoveNodeArgs) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let node = args.node;
    let partitions = topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| (topic, partition))
    });

    // A partition without any in-sync replica counts too: this node's replica may be the last
    // eligible one, or the longest.
    let at_risk: Vec<_> = partitions
        .filter(|(_, partition)| {
            partition.replicas.contains(&node) && partition.isr.iter().all(|other| *other == node)
        })
        .collect();
    if let Some((topic, first)) = at_risk.first()
        && !args.force
    {
        return Err(Failure::failed(format!(
            "nothing was changed: no other node than {node} is in sync for {} partitions, such as {}-{}. Let other replicas catch up, \
             or move these partitions. With --force they lose their leader, and need 'walser topic recover'",
            at_risk.len(),
            topic.name,
            first.id
        )));
    }
    Ok(admin.unregister_broker(node).await?)
}
