//! `walser topic recover`.

use broker::questions::{Choice, Question};
use broker::{NodeId, PartitionPlan, ReplicaState};
use serde_json::json;

use super::{Node, named, with_delayed_records};
use crate::cli::{OutputFormat, RecoverTopicArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::{connect, has_consent, topics};

/// Elects leaders for partitions that have none: the node `--node`, or the replica with the longest log. Prints what each may lose, and
/// asks for consent first.
pub(crate) async fn run(args: &RecoverTopicArgs) -> Result<(), Failure> {
    let node = Node::reach(&args.remote).await?;
    let mut plans: Vec<PartitionPlan> =
        node.ask(&Question::PlanPartitions { topic: args.name.clone() }).await?;
    plans.retain(|plan| args.partition.is_none_or(|number| number == plan.of.partition));

    let is_json = args.remote.output == OutputFormat::Json;
    if let Some(name) = &args.name
        && plans.is_empty()
    {
        let topic = topics::existing(&connect(&args.remote).await?, name).await?;
        if let Some(number) =
            args.partition.filter(|number| topic.partitions.iter().all(|it| it.id != *number))
        {
            return Err(Failure::not_found(format!("topic {name} has no partition {number}")));
        }
    }

    let mut rows = Rows::new(&["topic", "partition", "replicas", "new leader", "may lose"]);
    let mut choices = Vec::new();
    let mut failures = Vec::new();
    for plan in &plans {
        let leader = args.node.map(NodeId).or_else(|| plan.longest());
        let loss = match loss(plan, leader, args.node.is_some()) {
            Ok(loss) => {
                choices.push((plan, Choice { of: plan.of, leader }));
                Some(loss)
            }
            Err(reason) => {
                failures.push(failure(plan, &reason));
                None
            }
        };

        let leader = if loss.is_some() { leader } else { None };
        rows.push([
            json!(plan.topic),
            json!(plan.of.partition),
            json!(replicas(plan)),
            json!(leader),
            json!(loss),
        ]);
    }

    match (is_json, plans.is_empty()) {
        (true, _) => output::print_json(&json!({ "partitions": rows.json() }))?,
        (false, true) => {
            output::print("every partition has a leader; there is nothing to recover\n")?;
        }
        (false, false) => output::print(&rows.table())?,
    }

    if !choices.is_empty() && !is_json {
        eprintln!("{}", super::OPEN_TRANSACTIONS);
    }

    if !choices.is_empty() && has_consent(&args.consent, "elect these leaders?")? {
        let recovery = broker::admin::RecoverPartitions(
            choices.iter().map(|(_, choice)| choice.clone()).collect(),
        );
        let refusals: Vec<Option<String>> = node.administer(recovery).await?;
        let recovered = refusals.iter().filter(|refusal| refusal.is_none()).count();
        failures.extend(
            choices.iter().zip(refusals).filter_map(|((plan, _), it)| Some(failure(plan, &it?))),
        );
        if !is_json {
            output::print(&format!("partitions recovered: {recovered}\n"))?;
        }
    }
    Failure::all(failures)
}

fn failure(plan: &PartitionPlan, reason: &str) -> Failure {
    Failure::failed(format!("{}-{} is not recovered: {reason}", plan.topic, plan.of.partition))
}

/// Describes the state of each replica of a partition, in one line.
fn replicas(plan: &PartitionPlan) -> String {
    let told = plan.replicas.iter().map(|(node, state)| match state {
        ReplicaState::Holds { last_epoch: ..0, log_end, .. } => {
            format!("{node}: empty at {log_end}")
        }
        ReplicaState::Holds { last_epoch, log_end, .. } => {
            format!("{node}: up to {log_end} in epoch {last_epoch}")
        }
        ReplicaState::Offline => format!("{node}: disk offline"),
        ReplicaState::Silent => format!("{node}: no answer"),
        ReplicaState::Down => format!("{node}: down"),
        ReplicaState::Removed => format!("{node}: removed"),
    });
    told.collect::<Vec<_>>().join("; ")
}

/// Describes which records the election of `leader` may lose. The error says why there can be no election. Known acknowledged records
/// are discarded only if the user has named the leader, which `is_chosen` tells.
fn loss(plan: &PartitionPlan, leader: Option<NodeId>, is_chosen: bool) -> Result<String, String> {
    let nodes = |is_meant: fn(&ReplicaState) -> bool| -> Vec<NodeId> {
        plan.replicas.iter().filter(|(_, state)| is_meant(state)).map(|(node, _)| *node).collect()
    };
    let silent = nodes(|state| *state == ReplicaState::Silent);
    if !silent.is_empty() {
        return Err(format!("no answer yet from {}; run the command again", named(&silent)));
    }

    let Some((node, epoch, end, _)) = plan.holders().find(|(node, ..)| Some(*node) == leader)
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

    let given_up = plan.given_up(node).map(|(other, offsets)| {
        format!("acknowledged offsets {} to {} of node {other}", offsets.start, offsets.end - 1)
    });
    match given_up.collect::<Vec<_>>().join(", ") {
        known if known.is_empty() => {}
        known if is_chosen => {
            let lost = format!("{known}; they are set aside there");
            return Ok(with_delayed_records(lost, plan.delays_delivery));
        }
        known => {
            return Err(format!(
                "the replicas have different histories, and node {node} lacks the {known}; choose one with --node"
            ));
        }
    }

    let is_longer = |&(_, other_epoch, other_end, _): &(NodeId, i32, i64, i64)| {
        other_epoch == epoch && other_end > end
    };
    let others: Vec<NodeId> = plan.holders().filter(is_longer).map(|(node, ..)| node).collect();
    let absent = nodes(|state| !matches!(state, ReplicaState::Holds { .. }));
    let lost = match (others.is_empty(), absent.is_empty()) {
        (false, _) => format!("records that only {} had; they are set aside there", named(&others)),
        (true, false) => format!("records from offset {end} on, if {} had any", named(&absent)),
        (true, true) => format!("records from offset {end} on, if a lost disk had any"),
    };
    Ok(with_delayed_records(lost, plan.delays_delivery))
}
