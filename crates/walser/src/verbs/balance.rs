//! `walser cluster drain|undrain|rebalance`, a new replication factor, and the wait for moves.

use std::time::Duration;

use broker::questions::Question;
use broker::{BalanceCommand, MoveView, NodeId, Overview, Service};
use client::Admin;
use env::clock::Deadline;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;

use super::connect;
use super::recover::Node;
use crate::cli::remote::Remote;
use crate::cli::{AlterTopicArgs, NodeArgs, OutputFormat, RebalanceArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows};

/// The shortest time between two looks at the moves.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// How long the command waits while nothing can move, or no node answers.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Moves that the table lists.
const LISTED_MAX: usize = 50;

/// Sends a command to the cluster's balancer.
pub(super) async fn steer_balancer(
    remote: &Remote,
    command: BalanceCommand,
) -> Result<(), Failure> {
    let outcome = Node::reach(remote).await?.administer(command).await;
    // The cluster refuses for its present state, which is no mistake in the command.
    outcome.map_err(|failure| match failure.meaning {
        ExitMeaning::Usage => Failure { meaning: ExitMeaning::Failed, ..failure },
        _ => failure,
    })
}

/// Asks the first of `addresses` that answers for the balancer's state. With `as_if_asked`, the plan is the one that a rebalance would
/// have.
async fn overview(
    remote: &Remote,
    addresses: &str,
    as_if_asked: bool,
) -> Result<Overview, Failure> {
    Node::reach_among(remote, addresses).await?.ask(&Question::Overview { as_if_asked }).await
}

/// The addresses of all nodes but `without`, separated by commas, live nodes first. Fails if the cluster has no node `without`.
pub(super) async fn addresses(admin: &Admin, without: Option<i32>) -> Result<String, Failure> {
    let mut nodes = admin.nodes().await?.brokers;
    if let Some(node) = without.filter(|node| nodes.iter().all(|(broker, _)| broker.id != *node)) {
        return Err(Failure::not_found(format!(
            "the cluster has no node {node}; 'walser cluster status' lists them"
        )));
    }
    nodes.sort_by_key(|(_, is_alive)| !is_alive);
    let others = nodes.iter().filter(|(broker, _)| Some(broker.id) != without);
    Ok(Vec::from_iter(others.map(|(broker, _)| broker.address())).join(","))
}

/// Polls the balancer and shows the progress of its replica moves, until `is_done` accepts the overview. Fails if the moves are blocked,
/// or no node answers, for [`STALL_TIMEOUT`]. The moves continue whatever happens to this command.
pub(super) async fn follow(
    remote: &Remote,
    addresses: &str,
    is_done: impl AsyncFn(&Overview) -> bool,
) -> Result<Overview, Failure> {
    let style = ProgressStyle::with_template("{bar:30} {percent}% {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar =
        ProgressBar::with_draw_target(Some(1), ProgressDrawTarget::stderr()).with_style(style);
    let clock = env::Env::system().clock;

    let mut stall_deadline = Deadline::after(STALL_TIMEOUT);
    let mut work_total = 1;
    let mut last_warning = None;
    loop {
        let begun = clock.monotonic();
        let plans_rebalance = false;
        let obstacle = match overview(remote, addresses, plans_rebalance).await {
            Ok(overview) if is_done(&overview).await => {
                bar.finish_and_clear();
                return Ok(overview);
            }
            Ok(Overview {
                running_count, planned_count, bytes_left, obstacle, running, ..
            }) => {
                // Each move counts as 64 KiB more, because empty partitions take time too.
                let left = bytes_left + (((running_count + planned_count) as u64) << 16);
                let is_moving =
                    !running.is_empty() && bar.position() != work_total.max(left) - left;
                work_total = work_total.max(left);
                bar.set_length(work_total);
                bar.set_position(work_total - left);
                bar.set_message(format!(
                    "{} partitions and {} left",
                    running_count + planned_count,
                    output::size(bytes_left)
                ));
                if let Some(text) = &obstacle
                    && obstacle != last_warning
                {
                    bar.suspend(|| eprintln!("warning: {text}"));
                }

                last_warning.clone_from(&obstacle);
                let blocker = if is_moving { None } else { obstacle };
                blocker.map(|it| {
                    Failure::failed(format!("{it} The cluster goes on by itself once it can."))
                })
            }
            Err(failure) => Some(failure),
        };

        match obstacle {
            Some(failure) if stall_deadline.has_passed() => return Err(failure),
            Some(_) => {}
            None => stall_deadline = Deadline::after(STALL_TIMEOUT),
        }
        env::clock::sleep(POLL_INTERVAL.max(clock.monotonic().saturating_sub(begun) * 4)).await;
    }
}

/// Drains a node or ends its drain, as `service` says, and prints the node's new state.
pub(super) async fn serve(args: &NodeArgs, service: Service) -> Result<(), Failure> {
    let remote = &args.remote;
    let node = args.node;
    addresses(&Admin::new(&connect(remote).await?), Some(node)).await?;
    steer_balancer(remote, BalanceCommand::Serve(NodeId(node), service)).await?;

    let plans_rebalance = false;
    let nodes = overview(remote, &remote.bootstrap_server, plans_rebalance).await?.nodes;
    let (leaders, is_alive) = nodes
        .iter()
        .find(|it| it.node.0 == node)
        .map_or((0, false), |it| (it.leaders, it.is_alive));
    if nodes.iter().all(|it| !it.is_alive || it.service != Service::Serving) {
        eprintln!("warning: no live node serves, so drained ones lead");
    }

    let text = match (service, leaders) {
        (Service::Serving, _) if !is_alive => {
            format!("node {node} is not drained, but it is down\n")
        }
        (Service::Serving, _) => format!("node {node} serves, and leads its share again\n"),
        (_, 0) => format!("node {node} is drained, and leads nothing\n"),
        _ => format!(
            "node {node} is drained, but still leads partitions that no serving node has in sync: {leaders}\n"
        ),
    };

    Ok(match remote.output {
        OutputFormat::Json => {
            output::print_json(&json!({ "node": node, "service": service, "leaders": leaders }))
        }
        OutputFormat::Table => output::print(&text),
    }?)
}

/// Starts a rebalance, pauses or resumes the balancer, or only plans, and prints the balancer's state. Waits for a rebalance that it has
/// started, unless `--no-wait` is given.
pub(super) async fn rebalance(args: &RebalanceArgs) -> Result<(), Failure> {
    let remote = &args.remote;
    if args.pause || args.resume {
        steer_balancer(remote, BalanceCommand::Pause(args.pause)).await?;
    } else if !args.dry_run {
        steer_balancer(remote, BalanceCommand::Rebalance).await?;
    }

    let overview = if args.dry_run || args.pause || args.resume || args.no_wait {
        overview(remote, &remote.bootstrap_server, args.dry_run).await?
    } else {
        // Asks the same node as before, because it already knows of the command.
        follow(remote, &remote.bootstrap_server, async |it| !it.is_evening).await?
    };
    Ok(print(&overview, remote.output)?)
}

/// Waits until every partition of the topic has `factor` replicas and none is moving, or the topic is deleted. Returns at once with
/// `--no-wait`.
pub(super) async fn await_factor(
    admin: &Admin,
    args: &AlterTopicArgs,
    factor: u16,
) -> Result<(), Failure> {
    let is_done = async |overview: &Overview| {
        let is_moving =
            overview.running.iter().chain(&overview.planned).any(|it| it.topic == args.name);
        match admin.describe_topic(&args.name).await {
            Ok(topic) => {
                !is_moving
                    && topic.partitions.iter().all(|it| it.replicas.len() == usize::from(factor))
            }
            Err(error) => matches!(error, client::ClientError::UnknownTopic { .. }),
        }
    };
    if !args.no_wait {
        follow(&args.remote, &args.remote.bootstrap_server, is_done).await?;
    }
    Ok(())
}

/// Prints the balancer's state: a table of the nodes, and one of the running and planned replica moves.
fn print(overview: &Overview, format: OutputFormat) -> std::io::Result<()> {
    let mut nodes = Rows::new(&[
        "node",
        "service",
        "leaders",
        "replicas",
        "replicas after",
        "bytes",
        "disk percent",
        "alive",
    ]);

    for it in &overview.nodes {
        nodes.push([
            json!(it.node),
            json!(it.service),
            json!(it.leaders),
            json!(it.replicas),
            json!(it.replicas_after),
            json!(it.bytes),
            json!(it.disk_percent),
            json!(it.is_alive),
        ]);
    }

    let mut moves = Rows::new(&["topic", "partition", "from", "to", "bytes", "copied", "reason"]);
    let listed = if format == OutputFormat::Json { usize::MAX } else { LISTED_MAX };
    for MoveView { topic, partition, from, to, bytes, copied, reason } in
        overview.running.iter().chain(&overview.planned).take(listed)
    {
        let reason = reason.map_or_else(|| json!("running"), |it| json!(it));
        moves.push([
            json!(topic),
            json!(partition),
            json!(from),
            json!(to),
            json!(bytes),
            json!(copied),
            reason,
        ]);
    }

    let Overview {
        is_enabled,
        is_paused,
        is_evening,
        obstacle,
        running_count,
        planned_count,
        bytes_left,
        ..
    } = overview;

    if format == OutputFormat::Json {
        return output::print_json(&json!({
            "enabled": is_enabled, "paused": is_paused, "rebalancing": is_evening, "obstacle": obstacle,
            "nodes": nodes.json(), "moves": moves.json(),
            "running": running_count, "planned": planned_count, "bytes_left": bytes_left,
        }));
    }

    let mut text = nodes.table();
    text += &if moves.is_empty() {
        "\nnothing to move\n".to_owned()
    } else {
        format!(
            "\n{}\n{running_count} moves under way, {planned_count} to follow, {} to copy\n",
            moves.table(),
            output::size(*bytes_left)
        )
    };
    text.extend(obstacle.iter().map(|obstacle| format!("warning: {obstacle}\n")));
    if !is_enabled {
        text += "balance.enable is false, so replicas move only when a person asks\n";
    }
    output::print(&text)
}
