//! `walser cluster recover`.

use std::time::Duration;

use broker::questions::Question;
use broker::{ClusterPlan, PartitionRisk, Risk};
use env::clock::{Deadline, sleep};
use serde_json::json;

use super::{Node, named, with_delayed_records};
use crate::cli::remote::Remote;
use crate::cli::{OutputFormat, RecoverClusterArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows};
use crate::verbs::has_consent;

/// How long the survivors may take to start and to elect their leaders.
const WORKS_WITHIN: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Recovers a cluster that has lost its majority, on the nodes that survive. Prints the plan and asks for consent first, and then waits
/// until the cluster works.
pub(crate) async fn run(args: &RecoverClusterArgs) -> Result<(), Failure> {
    let node = Node::reach(&args.remote).await?;
    let plan: ClusterPlan = node.ask(&Question::PlanCluster).await?;
    let is_json = args.remote.output == OutputFormat::Json;
    if is_json {
        let partitions = rows(&plan).json();
        output::print_json(
            &json!({ "survivors": plan.survivors, "gone": plan.gone, "partitions": partitions }),
        )?;
    } else {
        output::print(&text(&plan))?;
    }

    let question = match plan.gone[..] {
        [] => "go on with what these nodes have?".to_owned(),
        _ => format!("give up {} for good?", named(&plan.gone)),
    };
    if !has_consent(&args.consent, &question)? {
        return Ok(());
    }

    let recovery =
        Question::RecoverCluster { survivors: plan.survivors.clone(), newest: plan.newest };
    match node.ask::<()>(&recovery).await {
        // A node that was waiting ends its connections as soon as it can start.
        Err(failure) if failure.meaning != ExitMeaning::Unreachable => return Err(failure),
        Ok(()) | Err(_) => until_working(&args.remote).await?,
    }

    if !is_json {
        let survivors = named(&plan.survivors);
        let next = if plan.gone.is_empty() {
            "wait for the replicas with 'walser cluster check --in-sync --wait 600'"
        } else {
            "add empty nodes with 'walser start --join'"
        };
        output::print(&format!("recovered the cluster on {survivors}; {next}\n"))?;
    }
    Ok(())
}

/// Waits until a node answers and reports no critical problem. Fails after [`WORKS_WITHIN`].
async fn until_working(remote: &Remote) -> Result<(), Failure> {
    let until = Deadline::after(WORKS_WITHIN);
    while !until.has_passed() {
        if let Ok(node) = Node::reach(remote).await
            && let Some(condition) = node.condition().await
            && !condition.problems.iter().any(|problem| problem.is_critical)
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::failed(
        "the cluster does not work yet; 'walser cluster status' says what it waits for",
    ))
}

/// A table with the node that keeps each partition, and what the partition may lose.
fn rows(plan: &ClusterPlan) -> Rows {
    let mut rows = Rows::new(&["topic", "partition", "kept by", "may lose"]);
    for PartitionRisk { topic, partition, kept_by, kept_end, risk, delays_delivery, .. } in
        &plan.partitions
    {
        let risk = match risk {
            Risk::Nothing => "nothing".to_owned(),
            Risk::Latest => with_delayed_records(
                format!("records from offset {kept_end} or later, if the others went on alone"),
                *delays_delivery,
            ),
            Risk::Behind => with_delayed_records(
                format!(
                    "records from offset {kept_end} or later; no survivor is known to be in sync"
                ),
                *delays_delivery,
            ),
            Risk::Everything => "all records".to_owned(),
        };
        rows.push([json!(topic), json!(partition), json!(kept_by), json!(risk)]);
    }
    rows
}

/// Formats a cluster's recovery plan for a person: the surviving and the lost nodes, the partitions, and the consequences.
fn text(plan: &ClusterPlan) -> String {
    let survivors = named(&plan.survivors);
    let gone = named(&plan.gone);
    let mut text = format!("survivors  {survivors}\ngone       {gone}\n\n{}\n", rows(plan).table());
    text += &format!(
        "Topics, settings, users and permissions go back to what node {} last heard.\n",
        plan.newest
    );
    text = text + super::OPEN_TRANSACTIONS + "\n";

    let lacking = plan.partitions.iter().filter(|it| it.lacks_replicas).count();
    if lacking > 0 {
        text += &format!(
            "Partitions that refuse acks=all until more nodes join, for their min.insync.replicas: {lacking}.\n"
        );
    }

    if !plan.gone.is_empty() {
        text += "Make sure that the nodes that are gone stay off: together, they could run as a second cluster.\n";
    }
    text
}
