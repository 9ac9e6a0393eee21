//! `walser cluster drain|undrain|rebalance`, a new replication factor, and the wait for moves.

use std::time::Duration;

use broker::questions::OperatorRequest;
use broker::{BalanceCommand, BalanceOverview, NodeId, PartitionMove, ServiceState};
use client::Admin;
use env::clock::Deadline;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;

use super::connect;
use super::recover::NodeClient;
use crate::cli::connection::ConnectionArgs;
use crate::cli::{AlterTopicArgs, NodeArgs, OutputFormat, RebalanceArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows};

/// The shortest time between two polls of the moves.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// How long the command waits while nothing can move, or no node responds.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The most moves that the table lists.
const LISTED_MOVES_MAX: usize = 50;

/// Sends a command to the balancer, the part of the cluster that moves replicas and leaders between
/// nodes.
pub(super) async fn send_balancer_command(
    connection: &ConnectionArgs,
    command: BalanceCommand,
) -> Result<(), Failure> {
    let result = NodeClient::connect(connection)
        .await?
        .call_admin(command)
        .await;
    // The cluster rejects a command because of its present state, which is no usage error.
    result.map_err(|failure| match failure.kind {
        FailureKind::Usage => Failure {
            kind: FailureKind::Failed,
            ..failure
        },
        _ => failure,
    })
}

/// Which replica moves the balancer reports as planned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PlannedMoves {
    /// Those that it plans now.
    Current,
    /// Those that it would plan if an operator requested a rebalance.
    AfterRebalanceRequest,
}

/// Fetches the balancer's state from the first of the comma-separated `addresses` that responds.
async fn fetch_overview(
    connection: &ConnectionArgs,
    addresses: &str,
    planned_moves: PlannedMoves,
) -> Result<BalanceOverview, Failure> {
    let as_if_asked = planned_moves == PlannedMoves::AfterRebalanceRequest;
    NodeClient::connect_to_any(connection, addresses)
        .await?
        .call_broker(&OperatorRequest::Overview { as_if_asked })
        .await
}

/// Returns the addresses of all nodes except `excluded_node`, separated by commas, live nodes
/// first. Fails if the cluster has no such node.
pub(super) async fn node_addresses(
    admin: &Admin,
    excluded_node: Option<i32>,
) -> Result<String, Failure> {
    let mut nodes = admin.describe_nodes().await?.brokers;
    if let Some(node) =
        excluded_node.filter(|node| nodes.iter().all(|(broker, _)| broker.id != *node))
    {
        return Err(Failure::not_found(format!(
            "the cluster has no node {node}; 'walser cluster status' lists them"
        )));
    }
    nodes.sort_by_key(|(_, is_alive)| !is_alive);
    let others = nodes
        .iter()
        .filter(|(broker, _)| Some(broker.id) != excluded_node);
    Ok(Vec::from_iter(others.map(|(broker, _)| broker.address())).join(","))
}

/// Polls the balancer and shows the progress of its replica moves, until `is_done` accepts its
/// state. Fails if the moves are blocked, or no node responds, for [`STALL_TIMEOUT`]. The moves
/// continue whatever happens to this command.
pub(super) async fn wait_for_moves(
    connection: &ConnectionArgs,
    addresses: &str,
    is_done: impl AsyncFn(&BalanceOverview) -> bool,
) -> Result<BalanceOverview, Failure> {
    let style = ProgressStyle::with_template("{bar:30} {percent}% {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar =
        ProgressBar::with_draw_target(Some(1), ProgressDrawTarget::stderr()).with_style(style);
    let clock = env::Env::system().clock;

    let mut stall_deadline = Deadline::after(STALL_TIMEOUT);
    let mut work_total = 1;
    let mut last_warning = None;
    loop {
        let poll_start = clock.monotonic();
        let stall = match fetch_overview(connection, addresses, PlannedMoves::Current).await {
            Ok(overview) if is_done(&overview).await => {
                bar.finish_and_clear();
                return Ok(overview);
            }
            Ok(BalanceOverview {
                running_count,
                planned_count,
                bytes_left,
                obstacle,
                running,
                ..
            }) => {
                // Each move counts as 64 KiB more, because empty partitions take time too.
                let work_left = bytes_left + (((running_count + planned_count) as u64) << 16);
                let is_moving =
                    !running.is_empty() && bar.position() != work_total.max(work_left) - work_left;
                work_total = work_total.max(work_left);
                bar.set_length(work_total);
                bar.set_position(work_total - work_left);
                bar.set_message(format!(
                    "{} partitions and {} left",
                    running_count + planned_count,
                    output::format_size(bytes_left)
                ));
                if let Some(text) = &obstacle
                    && obstacle != last_warning
                {
                    bar.suspend(|| eprintln!("warning: {text}"));
                }

                last_warning.clone_from(&obstacle);
                let blocker = if is_moving { None } else { obstacle };
                blocker.map(|reason| {
                    Failure::failed(format!(
                        "{reason} The cluster goes on by itself once it can."
                    ))
                })
            }
            Err(failure) => Some(failure),
        };

        match stall {
            Some(failure) if stall_deadline.has_passed() => return Err(failure),
            Some(_) => {}
            None => stall_deadline = Deadline::after(STALL_TIMEOUT),
        }
        // A node that is slow to respond is polled less often.
        env::clock::sleep(POLL_INTERVAL.max(clock.monotonic().saturating_sub(poll_start) * 4))
            .await;
    }
}

/// Drains a node, which moves partition leadership away from it, or ends its drain, as `state`
/// says. Prints the node's new state.
pub(super) async fn set_drain_state(args: &NodeArgs, state: ServiceState) -> Result<(), Failure> {
    let connection = &args.connection;
    let node = args.node;
    // Called only to fail if the cluster has no such node.
    node_addresses(&Admin::new(&connect(connection).await?), Some(node)).await?;
    send_balancer_command(connection, BalanceCommand::Serve(NodeId(node), state)).await?;

    let nodes = fetch_overview(
        connection,
        &connection.bootstrap_server,
        PlannedMoves::Current,
    )
    .await?
    .nodes;
    let (leader_count, is_alive) = nodes
        .iter()
        .find(|status| status.node.0 == node)
        .map_or((0, false), |status| (status.leaders, status.is_alive));
    if nodes
        .iter()
        .all(|status| !status.is_alive || status.service != ServiceState::Serving)
    {
        eprintln!("warning: no live node serves, so drained ones lead");
    }

    let text = match (state, leader_count) {
        (ServiceState::Serving, _) if !is_alive => {
            format!("node {node} is not drained, but it is down\n")
        }
        (ServiceState::Serving, _) => format!("node {node} serves, and leads its share again\n"),
        (_, 0) => format!("node {node} is drained, and leads nothing\n"),
        _ => format!(
            "node {node} is drained, but still leads partitions that no serving node has in sync: {leader_count}\n"
        ),
    };

    Ok(match connection.output {
        OutputFormat::Json => {
            output::print_json(&json!({ "node": node, "service": state, "leaders": leader_count }))
        }
        OutputFormat::Table => output::print(&text),
    }?)
}

/// Starts a rebalance of the replicas, pauses or resumes the balancer, or only shows the plan, and
/// prints the balancer's state. Waits for a rebalance that it has started, unless `--no-wait` is
/// given.
pub(super) async fn rebalance(args: &RebalanceArgs) -> Result<(), Failure> {
    let connection = &args.connection;
    if args.pause || args.resume {
        send_balancer_command(connection, BalanceCommand::Pause(args.pause)).await?;
    } else if !args.dry_run {
        send_balancer_command(connection, BalanceCommand::Rebalance).await?;
    }

    let overview = if args.dry_run || args.pause || args.resume || args.no_wait {
        let planned_moves = if args.dry_run {
            PlannedMoves::AfterRebalanceRequest
        } else {
            PlannedMoves::Current
        };
        fetch_overview(connection, &connection.bootstrap_server, planned_moves).await?
    } else {
        // Polls the same node as before, because it already knows of the command, until it has
        // stopped evening out the load.
        wait_for_moves(connection, &connection.bootstrap_server, async |overview| {
            !overview.is_evening
        })
        .await?
    };
    Ok(print_overview(&overview, connection.output)?)
}

/// Waits until every partition of the topic has `factor` replicas and none is moving, or the topic
/// is deleted. Returns at once with `--no-wait`.
pub(super) async fn wait_for_replication_factor(
    admin: &Admin,
    args: &AlterTopicArgs,
    factor: u16,
) -> Result<(), Failure> {
    let is_done = async |overview: &BalanceOverview| {
        let is_moving = overview
            .running
            .iter()
            .chain(&overview.planned)
            .any(|replica_move| replica_move.topic == args.name);
        match admin.describe_topic(&args.name).await {
            Ok(topic) => {
                !is_moving
                    && topic
                        .partitions
                        .iter()
                        .all(|partition| partition.replicas.len() == usize::from(factor))
            }
            Err(error) => matches!(error, client::ClientError::UnknownTopic { .. }),
        }
    };
    if !args.no_wait {
        wait_for_moves(&args.connection, &args.connection.bootstrap_server, is_done).await?;
    }
    Ok(())
}

/// Prints the balancer's state: a table of the nodes, and one of the running and planned replica
/// moves.
fn print_overview(overview: &BalanceOverview, format: OutputFormat) -> std::io::Result<()> {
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

    for node in &overview.nodes {
        nodes.push([
            json!(node.node),
            json!(node.service),
            json!(node.leaders),
            json!(node.replicas),
            json!(node.replicas_after),
            json!(node.bytes),
            json!(node.disk_percent),
            json!(node.is_alive),
        ]);
    }

    let mut moves = Rows::new(&[
        "topic",
        "partition",
        "from",
        "to",
        "bytes",
        "copied",
        "reason",
    ]);
    let moves_max = if format == OutputFormat::Json {
        usize::MAX
    } else {
        LISTED_MOVES_MAX
    };
    for PartitionMove {
        topic,
        partition,
        from,
        to,
        bytes,
        copied,
        reason,
    } in overview
        .running
        .iter()
        .chain(&overview.planned)
        .take(moves_max)
    {
        let reason = reason.map_or_else(|| json!("running"), |reason| json!(reason));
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

    let BalanceOverview {
        is_enabled,
        is_paused,
        is_evening: is_rebalancing,
        obstacle,
        running_count,
        planned_count,
        bytes_left,
        ..
    } = overview;

    if format == OutputFormat::Json {
        return output::print_json(&json!({
            "enabled": is_enabled, "paused": is_paused, "rebalancing": is_rebalancing, "obstacle": obstacle,
            "nodes": nodes.to_json(), "moves": moves.to_json(),
            "running": running_count, "planned": planned_count, "bytes_left": bytes_left,
        }));
    }

    let mut text = nodes.to_table();
    text += &if moves.is_empty() {
        "\nnothing to move\n".to_owned()
    } else {
        format!(
            "\n{}\n{running_count} moves under way, {planned_count} to follow, {} to copy\n",
            moves.to_table(),
            output::format_size(*bytes_left)
        )
    };
    text.extend(
        obstacle
            .iter()
            .map(|obstacle| format!("warning: {obstacle}\n")),
    );
    if !is_enabled {
        text += "balance.enable is false, so replicas move only when a person asks\n";
    }
    output::print(&text)
}
