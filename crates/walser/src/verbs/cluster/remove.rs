//! `walser cluster remove`.

use broker::{BalanceCommand, NodeId, Service};
use client::Admin;
use serde_json::json;

use crate::cli::{OutputFormat, RemoveNodeArgs};
use crate::failure::Failure;
use crate::output;
use crate::verbs::balance;
use crate::verbs::connect;
use crate::verbs::recover::Node;

/// How long all nodes may take to learn of a removal.
const KNOWN_WITHIN: std::time::Duration = std::time::Duration::from_secs(10);
/// The time in which all nodes learn of a removal, so that none still lists the removed node.
const REMOVAL_SPREADS_WITHIN: std::time::Duration = std::time::Duration::from_secs(2);

/// Removes a node from the cluster. A live node first hands its replicas to the others, unless `--force` is given.
pub(super) async fn run(args: &RemoveNodeArgs) -> Result<(), Failure> {
    if !args.and_higher {
        return remove(args).await;
    }

    let mut nodes = nodes_from(args).await?;
    if nodes.is_empty() {
        eprintln!("the cluster has no node with the id {} or a higher one", args.node);
    }

    // A removed node can join anew while the next one is drained, so the list is read again.
    while !nodes.is_empty() {
        for node in nodes {
            remove(&RemoveNodeArgs { node, ..args.clone() }).await?;
        }
        env::clock::sleep(REMOVAL_SPREADS_WITHIN).await;
        nodes = nodes_from(args).await?;
    }
    Ok(())
}

/// The members whose ids are at least that in `args`, the highest first.
async fn nodes_from(args: &RemoveNodeArgs) -> Result<Vec<i32>, Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let members = admin.nodes().await?.brokers;
    let mut nodes: Vec<i32> =
        members.iter().map(|(broker, _)| broker.id).filter(|id| *id >= args.node).collect();
    if nodes.len() == members.len() {
        return Err(Failure::usage(format!("no node has a lower id than {}", args.node)));
    }

    nodes.sort_unstable_by_key(|id| std::cmp::Reverse(*id));
    Ok(nodes)
}

/// Removes a node from the cluster. The replicas of a live node move away first. With `--force`, for a dead node, or in a cluster that is
/// not known to be upgraded, the node is unregistered at once.
async fn remove(args: &RemoveNodeArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let node = args.node;
    let admin = Admin::new(&cluster);
    let others = balance::addresses(&admin, Some(node)).await?;
    let nodes = admin.nodes().await?.brokers;
    if nodes.len() == 1 {
        return Err(Failure::usage(format!("node {node} is the only node of its cluster")));
    }

    let is_alive = nodes.iter().any(|(broker, is_alive)| broker.id == node && *is_alive);
    let is_walser = Node::reach(&args.remote).await?.is_walser();
    if is_alive && is_walser && !args.force {
        let is_there = |it: &broker::Overview| it.nodes.iter().any(|it| it.node.0 == node);
        let is_leaving = |it: &broker::Overview| {
            it.nodes.iter().any(|it| it.node.0 == node && it.service == Service::Leaving)
        };
        let command = BalanceCommand::Serve(NodeId(node), Service::Leaving);
        balance::steer_balancer(&args.remote, command).await?;

        if args.no_wait {
            return print(
                args,
                "leaving",
                &format!("node {node} leaves once its replicas have moved\n"),
            );
        }

        // Another node may learn of the command a moment later.
        let has_begun = std::cell::Cell::new(false);
        let begins = env::clock::Deadline::after(KNOWN_WITHIN);
        let is_over = async |it: &broker::Overview| {
            has_begun.set(has_begun.get() || is_leaving(it) || begins.has_passed());
            !is_there(it) || (has_begun.get() && !is_leaving(it))
        };
        if is_there(&balance::follow(&args.remote, &others, is_over).await?) {
            return Err(Failure::failed(format!("somebody has ended the removal of node {node}")));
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
    print(args, "removed", &format!("removed node {node}\n"))
}

fn print(args: &RemoveNodeArgs, state: &str, text: &str) -> Result<(), Failure> {
    Ok(match args.remote.output {
        OutputFormat::Json => output::print_json(&json!({ state: args.node })),
        OutputFormat::Table => output::print(text),
    }?)
}

/// Unregisters a node without moving its replicas. Without `--force`, fails if a partition has no other in-sync replica.
async fn unregister_now(admin: &Admin, args: &RemoveNodeArgs) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let node = args.node;
    let partitions =
        topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));

    // A partition without any in-sync replica counts too: this node's replica may be the last eligible one, or the longest.
    let only_there: Vec<_> = partitions
        .filter(|(_, it)| it.replicas.contains(&node) && it.isr.iter().all(|other| *other == node))
        .collect();
    if let Some((topic, first)) = only_there.first()
        && !args.force
    {
        return Err(Failure::failed(format!(
            "nothing was changed: no other node than {node} is in sync for {} partitions, such as {}-{}. Let other replicas catch up, \
             or move these partitions. With --force they lose their leader, and need 'walser topic recover'",
            only_there.len(),
            topic.name,
            first.id
        )));
    }
    Ok(admin.unregister(node).await?)
}
