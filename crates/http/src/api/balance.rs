//! The placement of replicas: each node's load, the reassignments, and the commands for the
//! balancer.

use broker::{BalanceCommand, MoveReason, NodeId, PartitionMove, ServiceState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BalanceQuery {
    /// Whether the planned moves include those of a rebalance.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Balance {
    /// The setting `balance.enable`.
    enabled: bool,
    paused: bool,
    /// Whether a rebalance is running.
    rebalancing: bool,
    /// What prevents moves from starting.
    obstacle: Option<String>,
    nodes: Vec<NodeBalance>,
    /// The first 1,000 moves in progress, and the first 1,000 planned moves.
    moves: Vec<Move>,
    running: usize,
    planned: usize,
    bytes_left: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Share")]
struct NodeBalance {
    id: i32,
    alive: bool,
    #[schemars(with = "String", extend("enum" = ["serving", "drained", "leaving"]))]
    service: ServiceState,
    leaders: u64,
    replicas: u64,
    /// The number of replicas after all moves.
    replicas_after: u64,
    bytes: Option<u64>,
    /// How full its fullest disk is.
    disk_percent: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct Move {
    topic: String,
    partition: i32,
    from: Vec<i32>,
    to: Vec<i32>,
    bytes: u64,
    copied: u64,
    /// Why it is planned: removal, dead_node, factor, full_disk, racks, bytes or replicas. Null once it is under way.
    #[schemars(with = "Option<String>")]
    reason: Option<MoveReason>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Factor {
    #[schemars(range(min = 1))]
    replication_factor: u16,
}

/// Shows the replicas and leaders of each node, and the running and planned reassignments. With
/// `dry_run`, the planned ones include those that a rebalance would add.
pub(crate) async fn describe_balance(
    call: Call,
    Query(query): Query<BalanceQuery>,
) -> Result<Json<Balance>> {
    let overview = call.agent.balancer_overview(query.dry_run).await?;
    let to_node_load = |broker::NodeBalance {
                            node,
                            is_alive,
                            service,
                            leaders,
                            replicas,
                            replicas_after,
                            bytes,
                            disk_percent,
                        }| NodeBalance {
        id: node.0,
        alive: is_alive,
        service,
        leaders,
        replicas,
        replicas_after,
        bytes,
        disk_percent,
    };

    let ids = |nodes: Vec<NodeId>| nodes.iter().map(|node| node.0).collect();
    let to_move = |PartitionMove {
                       topic,
                       partition,
                       from,
                       to,
                       bytes,
                       copied,
                       reason,
                   }| Move {
        topic,
        partition,
        from: ids(from),
        to: ids(to),
        bytes,
        copied,
        reason,
    };

    Ok(Json(Balance {
        enabled: overview.is_enabled,
        paused: overview.is_paused,
        rebalancing: overview.is_evening,
        obstacle: overview.obstacle,
        nodes: overview.nodes.into_iter().map(to_node_load).collect(),
        moves: overview
            .running
            .into_iter()
            .chain(overview.planned)
            .map(to_move)
            .collect(),
        running: overview.running_count,
        planned: overview.planned_count,
        bytes_left: overview.bytes_left,
    }))
}

pub(crate) async fn rebalance(call: Call, (): ()) -> Result<()> {
    Ok(call
        .agent
        .send_balancer_command(BalanceCommand::Rebalance)
        .await?)
}

pub(crate) async fn pause_balancer(call: Call, (): ()) -> Result<()> {
    Ok(call
        .agent
        .send_balancer_command(BalanceCommand::Pause(true))
        .await?)
}

pub(crate) async fn resume_balancer(call: Call, (): ()) -> Result<()> {
    Ok(call
        .agent
        .send_balancer_command(BalanceCommand::Pause(false))
        .await?)
}

pub(crate) async fn drain_node(call: Call, (): ()) -> Result<()> {
    set_node_state(&call, ServiceState::Drained).await
}

pub(crate) async fn undrain_node(call: Call, (): ()) -> Result<()> {
    set_node_state(&call, ServiceState::Serving).await
}

pub(crate) async fn remove_node(call: Call, (): ()) -> Result<()> {
    set_node_state(&call, ServiceState::Leaving).await
}

/// Tells the balancer whether the node in the path serves, is drained of its leaders, or leaves the
/// cluster.
async fn set_node_state(call: &Call, state: ServiceState) -> Result<()> {
    let node = call.integer_path_param("node")?;
    Ok(call
        .agent
        .send_balancer_command(BalanceCommand::Serve(NodeId(node), state))
        .await?)
}

/// Has the balancer begin to change the replication factor of the topic in the path.
pub(crate) async fn set_replication_factor(call: Call, Json(request): Json<Factor>) -> Result<()> {
    let command = BalanceCommand::Factor(
        call.path_param("topic").to_owned(),
        request.replication_factor,
    );
    Ok(call.agent.send_balancer_command(command).await?)
}
