//! `walser cluster`: dispatches its subcommands, and implements `status`.

mod adopt;
mod check;
mod findings;
mod remove;
mod under_replicated;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::Condition;
use broker::Service;
use client::{Admin, ClusterNodes, ConfigResource, LogDir, QuorumMembers, Topic};
use insight::health::{Finding, Severity};
use insight::request::InsightRequest;
use serde_json::{Value, json};

use super::{connect, recover};
use crate::cli::{ClusterStatusArgs, ClusterVerb, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};

const FINDINGS_WITHIN: Duration = Duration::from_secs(5);

#[env::boxed(?Send)]
pub(crate) async fn run(verb: ClusterVerb) -> Result<(), Failure> {
    match verb {
        ClusterVerb::Status(args) => status(&args).await,
        ClusterVerb::Check(args) => check::run(&args).await,
        ClusterVerb::Drain(args) => super::balance::serve(&args, Service::Drained).await,
        ClusterVerb::Undrain(args) => super::balance::serve(&args, Service::Serving).await,
        ClusterVerb::Rebalance(args) => super::balance::rebalance(&args).await,
        ClusterVerb::Adopt(args) => adopt::run(&args).await,
        ClusterVerb::Remove(args) => remove::run(&args).await,
        ClusterVerb::Recover(args) => recover::cluster::run(&args).await,
        ClusterVerb::Token(args) => super::cert::token(&args),
    }
}

/// Prints the nodes, the under-replicated partitions and the problems. Fails if the node waits for its cluster or reaches no majority.
async fn status(args: &ClusterStatusArgs) -> Result<(), Failure> {
    let node = recover::Node::reach(&args.remote).await;
    let mut condition = match &node {
        Ok(node) => node.condition().await,
        // A failure with several lines has the hint about a waiting node. For any other, the usual connection below gives a better
        // message.
        Err(failure) if failure.lines.len() > 1 => return node.map(drop),
        Err(_) => None,
    };

    let is_json = args.remote.output == OutputFormat::Json;
    let node = node.as_ref().ok();
    let mut status = collect(args, node, condition.as_ref()).await;
    // A node that has just frozen keeps the questions waiting until the cluster notices it.
    if let (Some(node), Some(before)) = (node, &condition)
        && let Some(now) = node.condition().await
        && (now.has_majority, &now.down) != (before.has_majority, &before.down)
    {
        status = collect(args, Some(node), Some(&now)).await;
        condition = Some(now);
    }
    let (Description { text, mut report }, findings) = status?;
    if !is_json {
        output::print(&text)?;
    }

    let Some(condition) = condition else {
        // The broker is not Walser.
        return Ok(if is_json { output::print_json(&report) } else { Ok(()) }?);
    };

    if is_json {
        report["majority"] = json!(condition.has_majority);
        report["upgraded"] = json!(condition.version >= Some(broker::Level::NEWEST.0));
        if let Some(version) = condition.version {
            report["version"] = json!(version);
        }
        let (notes, problems): (Vec<_>, Vec<_>) =
            findings.iter().partition(|finding| finding.severity == Severity::Info);
        let warnings = problems.iter().filter(|finding| finding.severity == Severity::Warning);
        report["warnings"] = warnings.map(ToString::to_string).collect();
        report["problems"] = problems.into_iter().map(problem_json).collect();
        report["notes"] = json!(notes);
        output::print_json(&report)?;
    } else {
        for finding in &findings {
            let text = output::harmless(&finding.to_string());
            output::print(&format!("{}: {text}\n", findings::label(finding)))?;
        }
    }

    match condition {
        Condition { is_waiting: true, .. } => {
            Err(Failure::failed("the node waits for its cluster"))
        }
        Condition { has_majority: false, problems, .. }
            if problems.iter().all(|it| it.id != "no_majority") =>
        {
            Err(Failure::failed("the node serves no clients"))
        }
        Condition { has_majority: false, .. } => {
            Err(Failure::failed("the node reaches no majority"))
        }
        _ => Ok(()),
    }
}

/// Asks for the state of the cluster and for its findings, at the same time.
async fn collect(
    args: &ClusterStatusArgs,
    node: Option<&recover::Node>,
    condition: Option<&Condition>,
) -> Result<(Description, Vec<Finding>), Failure> {
    let describing = async {
        if condition.is_some_and(|condition| condition.is_waiting) {
            return Ok(Description { text: String::new(), report: json!({ "waiting": true }) });
        }
        describe(args, node, condition).await
    };
    let asking = async {
        // The status has to appear even if a sick node cannot look further.
        let asked = findings::ask(node?, Some(condition?), InsightRequest::Findings);
        let all = env::clock::timeout(FINDINGS_WITHIN, asked).await.and_then(Result::ok);
        all.or_else(|| condition.map(findings::of))
    };
    let (description, findings) = tokio::join!(describing, asking);
    Ok((description?, findings.unwrap_or_default()))
}

fn problem_json(finding: &Finding) -> Value {
    let mut problem = json!(finding);
    problem["is_critical"] = json!(finding.severity == Severity::Critical);
    problem
}

/// The state of the nodes and partitions.
struct Description {
    /// As tables. Empty if the output format is JSON.
    text: String,
    report: Value,
}

/// Collects the state of the nodes and partitions.
async fn describe(
    args: &ClusterStatusArgs,
    node: Option<&recover::Node>,
    condition: Option<&Condition>,
) -> Result<Description, Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let nodes = admin.nodes().await?;
    let mut quorum = admin.quorum().await?;
    let topics = admin.list_topics().await?;
    let cut_off = condition.filter(|it| !it.has_majority);

    // Without a majority, dead nodes still count as alive, and asking them would keep the command waiting.
    let log_dirs = if cut_off.is_some() { Vec::new() } else { admin.log_dirs().await? };
    if cut_off.is_some() {
        quorum.leader = None;
    }
    let versions = setting_by_node(&admin, &log_dirs, "walser.version").await;
    // Walser has a finding for these.
    let offline = log_dirs.iter().filter(|dir| condition.is_none() && dir.error.is_some());
    let warnings = Vec::from_iter(offline.map(|dir| {
        let path = output::harmless(&dir.path);
        format!(
            "the log directory {path} of node {} is offline; that node's log says why",
            dir.broker
        )
    }));

    let rows = node_rows(&nodes, condition, &quorum, &topics, &log_dirs, &versions);
    let under_replicated = under_replicated::rows(&topics);
    let silent = silent_nodes(&nodes, &log_dirs);
    let mut text = String::new();
    if args.remote.output == OutputFormat::Table {
        let controller = quorum.leader.map_or("none".to_owned(), |id| format!("node {id}"));
        let heading = format!("cluster     {}\ncontroller  {controller}\n\n", nodes.cluster_id);
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let partitions = match cut_off {
            Some(_) => {
                "without a majority, this node cannot tell which replicas are in sync\n".to_owned()
            }
            None if under_replicated.is_empty() && partitions.any(|it| it.leader.is_none()) => {
                String::new()
            }
            None => under_replicated::text(&under_replicated, &silent, node).await,
        };
        text = format!("{heading}{}\n{partitions}", rows.table());
        text.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));
    }

    let report = json!({
        "cluster_id": nodes.cluster_id,
        "controller": quorum.leader,
        "voters": quorum.voters,
        "nodes": rows.json(),
        "under_replicated_partitions": under_replicated.json(),
        "silent_nodes": silent,
        "warnings": warnings,
    });
    Ok(Description { text, report })
}

/// The nodes that count as alive, but have not described their log directories. Empty if no node has, because the caller may lack the
/// permission.
fn silent_nodes(nodes: &ClusterNodes, log_dirs: &[LogDir]) -> Vec<i32> {
    if log_dirs.is_empty() {
        return Vec::new();
    }

    let alive = nodes.brokers.iter().filter(|(_, is_alive)| *is_alive).map(|(broker, _)| broker.id);
    alive.filter(|id| log_dirs.iter().all(|dir| dir.broker != *id)).collect()
}

/// The value of the setting `name` on each node that appears in `log_dirs`. The other nodes have just failed to answer, so asking them
/// would only cost time.
async fn setting_by_node(admin: &Admin, log_dirs: &[LogDir], name: &str) -> BTreeMap<i32, String> {
    let mut values = BTreeMap::new();
    for node in log_dirs.iter().map(|dir| dir.broker).collect::<BTreeSet<_>>() {
        let broker = ConfigResource::broker(node);
        let described = admin.describe_configs(&broker, Some(&[name]), false).await;
        let value = described.into_iter().flatten().find_map(|entry| entry.value);
        values.extend(value.map(|value| (node, value)));
    }
    values
}

/// Builds the table of nodes: the state, the role in the quorum, the partition counts and the disk usage of each.
fn node_rows(
    nodes: &ClusterNodes,
    condition: Option<&Condition>,
    quorum: &QuorumMembers,
    topics: &[Arc<Topic>],
    log_dirs: &[LogDir],
    versions: &BTreeMap<i32, String>,
) -> Rows {
    let mut leaders = BTreeMap::<i32, u64>::new();
    let mut replicas = BTreeMap::<i32, u64>::new();
    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        if let Some(leader) = partition.leader {
            *leaders.entry(leader).or_default() += 1;
        }
        for replica in &partition.replicas {
            *replicas.entry(*replica).or_default() += 1;
        }
    }

    let cut_off = condition.filter(|it| !it.has_majority);
    let count = |of: &BTreeMap<i32, u64>, id: i32| json!(of.get(&id).copied().unwrap_or(0));
    let mut rows = Rows::new(&[
        "node",
        "address",
        "rack",
        "version",
        "state",
        "quorum",
        "leaders",
        "replicas",
        "bytes used",
        "bytes free",
    ]);

    for (broker, is_alive) in &nodes.brokers {
        let id = broker.id;
        let dirs = || log_dirs.iter().filter(move |dir| dir.broker == id);
        let has_answered = dirs().next().is_some();
        let used: i64 = dirs().flat_map(|dir| &dir.replicas).map(|replica| replica.bytes).sum();
        let free = dirs().filter_map(|dir| dir.usable_bytes).reduce(i64::saturating_add);
        let role = match id {
            id if quorum.leader == Some(id) => "leader",
            id if quorum.voters.contains(&id) => "voter",
            _ => "observer",
        };
        rows.push([
            json!(id),
            json!(broker.address()),
            json!(broker.rack),
            json!(versions.get(&id)),
            json!(match cut_off {
                Some(condition) if condition.silent.contains(&id) => "no answer",
                Some(_) => "no majority",
                None if *is_alive => match condition.and_then(|it| it.services.get(&id)) {
                    Some(Service::Drained) => "drained",
                    Some(Service::Leaving) => "leaving",
                    Some(Service::Serving) | None => "alive",
                },
                None => "down",
            }),
            json!(role),
            count(&leaders, id),
            count(&replicas, id),
            json!((*is_alive && has_answered).then_some(used)),
            json!(free),
        ]);
    }
    rows
}
