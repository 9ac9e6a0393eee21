//! `walser cluster`: dispatches its subcommands, and implements `status`.

mod adopt;
mod check;
mod findings;
mod remove;
mod under_replicated;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::ClusterHealth;
use broker::ServiceState;
use client::{Admin, ClusterNodes, ConfigResource, LogDir, QuorumMembers, Topic};
use insight::health::{Finding, Severity};
use insight::request::InsightRequest;
use serde_json::{Value, json};

use super::{connect, recover};
use crate::cli::{ClusterStatusArgs, ClusterVerb, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};

const FINDINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a `walser cluster` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: ClusterVerb) -> Result<(), Failure> {
    match verb {
        ClusterVerb::Status(args) => status(&args).await,
        ClusterVerb::Check(args) => check::run(&args).await,
        ClusterVerb::Drain(args) => {
            super::balance::set_drain_state(&args, ServiceState::Drained).await
        }
        ClusterVerb::Undrain(args) => {
            super::balance::set_drain_state(&args, ServiceState::Serving).await
        }
        ClusterVerb::Rebalance(args) => super::balance::rebalance(&args).await,
        ClusterVerb::Adopt(args) => adopt::run(&args).await,
        ClusterVerb::Remove(args) => remove::run(&args).await,
        ClusterVerb::Recover(args) => recover::cluster::run(&args).await,
        ClusterVerb::Token(args) => super::cert::print_join_token(&args),
    }
}

/// Prints the nodes, the under-replicated partitions and the health findings. Fails if the
/// contacted node still waits for its cluster or reaches no majority of the metadata quorum.
async fn status(args: &ClusterStatusArgs) -> Result<(), Failure> {
    let node = recover::NodeClient::connect(&args.connection).await;
    let mut health = match &node {
        Ok(node) => node.fetch_health().await,
        // A failure with several messages has the hint about a node that waits for its cluster. For
        // any other, the usual connection below gives a better message.
        Err(failure) if failure.messages.len() > 1 => return node.map(drop),
        Err(_) => None,
    };

    let is_json = args.connection.output == OutputFormat::Json;
    let node = node.as_ref().ok();
    let mut status = collect_status(args, node, health.as_ref()).await;
    // A node that has just frozen keeps the requests waiting until the cluster notices it. The
    // status is then out of date, and is collected again.
    if let (Some(node), Some(earlier_health)) = (node, &health)
        && let Some(latest_health) = node.fetch_health().await
        && (latest_health.has_majority, &latest_health.down)
            != (earlier_health.has_majority, &earlier_health.down)
    {
        status = collect_status(args, Some(node), Some(&latest_health)).await;
        health = Some(latest_health);
    }
    let (ClusterDescription { text, mut report }, findings) = status?;
    if !is_json {
        output::print(&text)?;
    }

    let Some(health) = health else {
        // The broker is not Walser.
        return Ok(if is_json {
            output::print_json(&report)
        } else {
            Ok(())
        }?);
    };

    if is_json {
        report["majority"] = json!(health.has_majority);
        report["upgraded"] = json!(health.version >= Some(broker::Level::NEWEST.0));
        if let Some(version) = health.version {
            report["version"] = json!(version);
        }
        let (notes, problems): (Vec<_>, Vec<_>) = findings
            .iter()
            .partition(|finding| finding.severity == Severity::Info);
        let warnings = problems
            .iter()
            .filter(|finding| finding.severity == Severity::Warning);
        report["warnings"] = warnings.map(ToString::to_string).collect();
        report["problems"] = problems.into_iter().map(problem_json).collect();
        report["notes"] = json!(notes);
        output::print_json(&report)?;
    } else {
        for finding in &findings {
            let text = output::escape_control_chars(&finding.to_string());
            output::print(&format!("{}: {text}\n", findings::severity_label(finding)))?;
        }
    }

    match health {
        ClusterHealth {
            is_waiting: true, ..
        } => Err(Failure::failed("the node waits for its cluster")),
        ClusterHealth {
            has_majority: false,
            problems,
            ..
        } if problems.iter().all(|problem| problem.id != "no_majority") => {
            Err(Failure::failed("the node serves no clients"))
        }
        ClusterHealth {
            has_majority: false,
            ..
        } => Err(Failure::failed("the node reaches no majority")),
        _ => Ok(()),
    }
}

/// Fetches the description of the cluster and its health findings, at the same time. `node` and its
/// `health` are `None` for a broker that is not Walser, which has no findings.
async fn collect_status(
    args: &ClusterStatusArgs,
    node: Option<&recover::NodeClient>,
    health: Option<&ClusterHealth>,
) -> Result<(ClusterDescription, Vec<Finding>), Failure> {
    let fetch_description = async {
        if health.is_some_and(|health| health.is_waiting) {
            return Ok(ClusterDescription {
                text: String::new(),
                report: json!({ "waiting": true }),
            });
        }
        describe_cluster(args, node, health).await
    };
    let fetch_findings = async {
        // The status has to appear even if an unhealthy node cannot respond. The findings in its
        // health report then have to do.
        let request = findings::fetch_findings(node?, Some(health?), InsightRequest::Findings);
        let all_findings = env::clock::timeout(FINDINGS_TIMEOUT, request)
            .await
            .and_then(Result::ok);
        all_findings.or_else(|| health.map(findings::from_health))
    };
    let (description, findings) = tokio::join!(fetch_description, fetch_findings);
    Ok((description?, findings.unwrap_or_default()))
}

fn problem_json(finding: &Finding) -> Value {
    let mut problem = json!(finding);
    problem["is_critical"] = json!(finding.severity == Severity::Critical);
    problem
}

/// The state of the nodes and partitions.
struct ClusterDescription {
    /// As tables. Empty if the output format is JSON.
    text: String,
    report: Value,
}

/// Fetches the nodes, the quorum, the topics and the log directories, and describes them as text
/// and as JSON. `node` and its `health` are `None` for a broker that is not Walser.
async fn describe_cluster(
    args: &ClusterStatusArgs,
    node: Option<&recover::NodeClient>,
    health: Option<&ClusterHealth>,
) -> Result<ClusterDescription, Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let nodes = admin.describe_nodes().await?;
    let mut quorum = admin.describe_quorum().await?;
    let topics = admin.list_topics().await?;
    let lacks_majority = health.is_some_and(|health| !health.has_majority);

    // Without a majority, dead nodes still count as alive, and asking them would keep the command
    // waiting.
    let log_dirs = if lacks_majority {
        Vec::new()
    } else {
        admin.describe_log_dirs().await?
    };
    if lacks_majority {
        quorum.leader = None;
    }
    let versions = setting_by_node(&admin, &log_dirs, "walser.version").await;
    // Only another broker needs these warnings. Walser reports an offline directory among its
    // health findings.
    let offline_dirs = log_dirs
        .iter()
        .filter(|dir| health.is_none() && dir.error.is_some());
    let warnings = Vec::from_iter(offline_dirs.map(|dir| {
        let path = output::escape_control_chars(&dir.path);
        format!(
            "the log directory {path} of node {} is offline; that node's log says why",
            dir.broker
        )
    }));

    let rows = node_rows(&nodes, health, &quorum, &topics, &log_dirs, &versions);
    let under_replicated = under_replicated::partition_rows(&topics);
    let unresponsive_nodes = find_unresponsive_nodes(&nodes, &log_dirs);
    let mut text = String::new();
    if args.connection.output == OutputFormat::Table {
        let controller = quorum
            .leader
            .map_or("none".to_owned(), |id| format!("node {id}"));
        let heading = format!(
            "cluster     {}\ncontroller  {controller}\n\n",
            nodes.cluster_id
        );
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let partitions = if lacks_majority {
            "without a majority, this node cannot tell which replicas are in sync\n".to_owned()
        } else if under_replicated.is_empty()
            && partitions.any(|partition| partition.leader.is_none())
        {
            // With a leaderless partition, "all in sync" would mislead.
            String::new()
        } else {
            under_replicated::format_summary(&under_replicated, &unresponsive_nodes, node).await
        };
        text = format!("{heading}{}\n{partitions}", rows.to_table());
        text.extend(
            warnings
                .iter()
                .map(|warning| format!("warning: {warning}\n")),
        );
    }

    let report = json!({
        "cluster_id": nodes.cluster_id,
        "controller": quorum.leader,
        "voters": quorum.voters,
        "nodes": rows.to_json(),
        "under_replicated_partitions": under_replicated.to_json(),
        "silent_nodes": unresponsive_nodes,
        "warnings": warnings,
    });
    Ok(ClusterDescription { text, report })
}

/// Returns the nodes that count as alive, but have not described their log directories. Empty if no
/// node has, because the caller may lack the permission.
fn find_unresponsive_nodes(nodes: &ClusterNodes, log_dirs: &[LogDir]) -> Vec<i32> {
    if log_dirs.is_empty() {
        return Vec::new();
    }

    let alive = nodes
        .brokers
        .iter()
        .filter(|(_, is_alive)| *is_alive)
        .map(|(broker, _)| broker.id);
    alive
        .filter(|id| log_dirs.iter().all(|dir| dir.broker != *id))
        .collect()
}

/// Fetches the value of the setting `name` from each node that appears in `log_dirs`. The other
/// nodes have just failed to respond, so asking them would only cost time.
async fn setting_by_node(admin: &Admin, log_dirs: &[LogDir], name: &str) -> BTreeMap<i32, String> {
    let mut values = BTreeMap::new();
    for node in log_dirs
        .iter()
        .map(|dir| dir.broker)
        .collect::<BTreeSet<_>>()
    {
        let broker = ConfigResource::broker(node);
        let entries = admin.describe_configs(&broker, Some(&[name])).await;
        let value = entries.into_iter().flatten().find_map(|entry| entry.value);
        values.extend(value.map(|value| (node, value)));
    }
    values
}

/// Builds the table of nodes: the state, the role in the metadata quorum, the partition counts and
/// the disk usage of each. `health` is the contacted node's view, and `None` for a broker that is
/// not Walser.
fn node_rows(
    nodes: &ClusterNodes,
    health: Option<&ClusterHealth>,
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

    // Without a majority, the metadata is out of date, so only the contacted node's own
    // observations count.
    let minority_view = health.filter(|health| !health.has_majority);
    let count = |counts: &BTreeMap<i32, u64>, id: i32| json!(counts.get(&id).copied().unwrap_or(0));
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
        let has_responded = dirs().next().is_some();
        let used_bytes: i64 = dirs()
            .flat_map(|dir| &dir.replicas)
            .map(|replica| replica.bytes)
            .sum();
        let free_bytes = dirs()
            .filter_map(|dir| dir.usable_bytes)
            .reduce(i64::saturating_add);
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
            json!(match minority_view {
                Some(health) if health.silent.contains(&id) => "no answer",
                Some(_) => "no majority",
                None if *is_alive => match health.and_then(|health| health.services.get(&id)) {
                    Some(ServiceState::Drained) => "drained",
                    Some(ServiceState::Leaving) => "leaving",
                    Some(ServiceState::Serving) | None => "alive",
                },
                None => "down",
            }),
            json!(role),
            count(&leaders, id),
            count(&replicas, id),
            json!((*is_alive && has_responded).then_some(used_bytes)),
            json!(free_bytes),
        ]);
    }
    rows
}
