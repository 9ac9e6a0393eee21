//! `walser topic recover`.

use broker::questions::{LeaderChoice, OperatorRequest};
use broker::{NodeId, PartitionRecoveryPlan, ReplicaState};
use serde_json::json;

use super::{DELAYED_RECORDS_WARNING, NodeClient, format_nodes};
use crate::cli::{OutputFormat, RecoverTopicArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::{confirm_change, connect, topics};

/// Runs an unclean leader election for partitions without a leader. It elects the node `--node`, or
/// else the replica with the longest log. Prints what each partition may lose, and asks for
/// confirmation first.
pub(crate) async fn run(args: &RecoverTopicArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    let mut plans: Vec<PartitionRecoveryPlan> = node
        .call_broker(&OperatorRequest::PlanPartitions {
            topic: args.name.clone(),
        })
        .await?;
    plans.retain(|plan| {
        args.partition
            .is_none_or(|partition_index| partition_index == plan.of.partition)
    });

    let is_json = args.connection.output == OutputFormat::Json;
    // An empty plan may only mean that the topic or the partition does not exist.
    if let Some(name) = &args.name
        && plans.is_empty()
    {
        let topic = topics::require_topic(&connect(&args.connection).await?, name).await?;
        if let Some(partition_index) = args.partition.filter(|partition_index| {
            topic
                .partitions
                .iter()
                .all(|partition| partition.id != *partition_index)
        }) {
            return Err(Failure::not_found(format!(
                "topic {name} has no partition {partition_index}"
            )));
        }
    }

    let mut rows = Rows::new(&["topic", "partition", "replicas", "new leader", "may lose"]);
    let mut elections = Vec::new();
    let mut failures = Vec::new();
    for plan in &plans {
        let requested_leader = args.node.map(NodeId);
        let leader = requested_leader.or_else(|| plan.choose_leader());
        let loss = match describe_loss(plan, leader, requested_leader) {
            Ok(loss) => {
                elections.push((
                    plan,
                    LeaderChoice {
                        of: plan.of,
                        leader,
                    },
                ));
                Some(loss)
            }
            Err(reason) => {
                failures.push(not_recovered(plan, &reason));
                None
            }
        };

        let leader = if loss.is_some() { leader } else { None };
        rows.push([
            json!(plan.topic),
            json!(plan.of.partition),
            json!(describe_replicas(plan)),
            json!(leader),
            json!(loss),
        ]);
    }

    match (is_json, plans.is_empty()) {
        (true, _) => output::print_json(&json!({ "partitions": rows.to_json() }))?,
        (false, true) => {
            output::print("every partition has a leader; there is nothing to recover\n")?;
        }
        (false, false) => output::print(&rows.to_table())?,
    }

    if !elections.is_empty() && !is_json {
        eprintln!("{}", super::TRANSACTION_WARNING);
    }

    if !elections.is_empty() && confirm_change(&args.consent, "elect these leaders?")? {
        let recovery = broker::admin::RecoverPartitions(
            elections
                .iter()
                .map(|(_, election)| election.clone())
                .collect(),
        );
        let errors: Vec<Option<String>> = node.call_admin(recovery).await?;
        let recovered = errors.iter().filter(|error| error.is_none()).count();
        failures.extend(
            elections
                .iter()
                .zip(errors)
                .filter_map(|((plan, _), error)| Some(not_recovered(plan, &error?))),
        );
        if !is_json {
            output::print(&format!("partitions recovered: {recovered}\n"))?;
        }
    }
    Failure::combine(failures)
}

fn not_recovered(plan: &PartitionRecoveryPlan, reason: &str) -> Failure {
    Failure::failed(format!(
        "{}-{} is not recovered: {reason}",
        plan.topic, plan.of.partition
    ))
}

/// Describes the state of each replica of a partition, in one line.
fn describe_replicas(plan: &PartitionRecoveryPlan) -> String {
    let descriptions = plan.replicas.iter().map(|(node, state)| match state {
        ReplicaState::Holds {
            last_epoch: ..0,
            log_end,
            ..
        } => {
            format!("{node}: empty at {log_end}")
        }
        ReplicaState::Holds {
            last_epoch,
            log_end,
            ..
        } => {
            format!("{node}: up to {log_end} in epoch {last_epoch}")
        }
        ReplicaState::Offline => format!("{node}: disk offline"),
        ReplicaState::Silent => format!("{node}: no answer"),
        ReplicaState::Down => format!("{node}: down"),
        ReplicaState::Removed => format!("{node}: removed"),
    });
    descriptions.collect::<Vec<_>>().join("; ")
}

/// Describes which records an unclean election of `leader` may lose. The error says why there can
/// be no election. Records that are known to be acknowledged are given up only if the operator has
/// named a `requested_leader`.
fn describe_loss(
    plan: &PartitionRecoveryPlan,
    leader: Option<NodeId>,
    requested_leader: Option<NodeId>,
) -> Result<String, String> {
    let nodes_where = |predicate: fn(&ReplicaState) -> bool| -> Vec<NodeId> {
        plan.replicas
            .iter()
            .filter(|(_, state)| predicate(state))
            .map(|(node, _)| *node)
            .collect()
    };
    let unresponsive = nodes_where(|state| *state == ReplicaState::Silent);
    if !unresponsive.is_empty() {
        return Err(format!(
            "no answer yet from {}; run the command again",
            format_nodes(&unresponsive)
        ));
    }

    // Each responding replica comes with its last leader epoch, its log end offset and its high
    // watermark.
    let Some((node, epoch, log_end, _)) = plan
        .replica_offsets()
        .find(|(node, ..)| Some(*node) == leader)
    else {
        return match leader {
            None if plan.is_abandoned() => {
                Ok("all records; it begins again on another node".to_owned())
            }
            None => Err(
                "no replica runs; start one, or give them up with 'walser cluster remove --force'"
                    .to_owned(),
            ),
            Some(node) => Err(format!("node {node} has no replica that answers")),
        };
    };

    let delayed_records_warning = if plan.delays_delivery {
        DELAYED_RECORDS_WARNING
    } else {
        ""
    };
    let lost_ranges = plan.records_lost_if_elected(node).map(|(other, offsets)| {
        format!(
            "acknowledged offsets {} to {} of node {other}",
            offsets.start,
            offsets.end - 1
        )
    });
    match lost_ranges.collect::<Vec<_>>().join(", ") {
        lost_offsets if lost_offsets.is_empty() => {}
        lost_offsets if requested_leader.is_some() => {
            let lost = format!("{lost_offsets}; they are set aside there");
            return Ok(lost + delayed_records_warning);
        }
        lost_offsets => {
            return Err(format!(
                "the replicas have different histories, and node {node} lacks the {lost_offsets}; choose one with --node"
            ));
        }
    }

    let is_longer = |&(_, other_epoch, other_end, _): &(NodeId, i32, i64, i64)| {
        other_epoch == epoch && other_end > log_end
    };
    let longer_replicas: Vec<NodeId> = plan
        .replica_offsets()
        .filter(is_longer)
        .map(|(node, ..)| node)
        .collect();
    let unavailable = nodes_where(|state| !matches!(state, ReplicaState::Holds { .. }));
    let lost = match (longer_replicas.is_empty(), unavailable.is_empty()) {
        (false, _) => format!(
            "records that only {} had; they are set aside there",
            format_nodes(&longer_replicas)
        ),
        (true, false) => {
            format!(
                "records from offset {log_end} on, if {} had any",
                format_nodes(&unavailable)
            )
        }
        (true, true) => format!("records from offset {log_end} on, if a lost disk had any"),
    };
    Ok(lost + delayed_records_warning)
}
