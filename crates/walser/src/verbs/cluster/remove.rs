//! `walser cluster remove`.

use client::Admin;
use serde_json::json;

use crate::cli::{OutputFormat, RemoveNodeArgs};
use crate::failure::Failure;
use crate::output;
use crate::verbs::connect;

pub(super) async fn run(args: &RemoveNodeArgs) -> Result<(), Failure> {
    let (cluster, node) = (connect(&args.remote).await?, args.node);
    let admin = Admin::new(&cluster);
    let nodes = admin.nodes().await?.brokers;
    if nodes.iter().all(|(broker, _)| broker.id != node) {
        return Err(Failure::not_found(format!(
            "the cluster has no node {node}; 'walser cluster status' lists them"
        )));
    }
    if nodes.len() == 1 {
        return Err(Failure::usage(format!("node {node} is the only node of its cluster")));
    }
    let topics = admin.list_topics().await?;
    let partitions =
        topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    // Without an in-sync replica, this one may be the last that is eligible, or the longest.
    let only_there: Vec<_> = partitions
        .filter(|(_, it)| it.replicas.contains(&node) && it.isr.iter().all(|other| *other == node))
        .collect();
    if let Some((topic, first)) = only_there.first().filter(|_| !args.force) {
        return Err(Failure::failed(format!(
            "nothing was changed: no other node than {node} is in sync for {} partitions, such as {}-{}. Let other replicas catch up, \
             or move these partitions. With --force they lose their leader, and need 'walser topic recover'",
            only_there.len(),
            topic.name,
            first.id
        )));
    }
    admin.unregister(node).await?;
    Ok(match args.remote.output {
        OutputFormat::Json => output::print_json(&json!({ "removed": node })),
        OutputFormat::Table => output::print(&format!("removed node {node}\n")),
    }?)
}
