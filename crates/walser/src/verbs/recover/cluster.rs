//! `walser cluster recover`.

use std::time::Duration;

use broker::questions::OperatorRequest;
use broker::{ClusterRecoveryPlan, DataLossRisk, PartitionRisk};
use env::clock::{Deadline, sleep};
use serde_json::json;

use super::{DELAYED_RECORDS_WARNING, NodeClient, format_nodes};
use crate::cli::connection::ConnectionArgs;
use crate::cli::{OutputFormat, RecoverClusterArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows};
use crate::verbs::confirm_change;

/// How long the survivors may take to start and to elect their leaders.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Recovers a cluster that has lost the majority of its metadata quorum, on the nodes that survive.
/// Prints the plan and asks for confirmation first, and then waits until the cluster works.
pub(crate) async fn run(args: &RecoverClusterArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    let plan: ClusterRecoveryPlan = node.call_broker(&OperatorRequest::PlanCluster).await?;
    let is_json = args.connection.output == OutputFormat::Json;
    if is_json {
        let partitions = risk_rows(&plan).to_json();
        output::print_json(
            &json!({ "survivors": plan.survivors, "gone": plan.gone, "partitions": partitions }),
        )?;
    } else {
        output::print(&format_plan(&plan))?;
    }

    let question = match plan.gone[..] {
        [] => "go on with what these nodes have?".to_owned(),
        _ => format!("give up {} for good?", format_nodes(&plan.gone)),
    };
    if !confirm_change(&args.consent, &question)? {
        return Ok(());
    }

    let recovery = OperatorRequest::RecoverCluster {
        survivors: plan.survivors.clone(),
        newest: plan.newest,
    };
    match node.call_broker::<()>(&recovery).await {
        // A node that was waiting ends its connections as soon as it can start.
        Err(failure) if failure.kind != FailureKind::Unreachable => return Err(failure),
        Ok(()) | Err(_) => wait_until_healthy(&args.connection).await?,
    }

    if !is_json {
        let survivors = format_nodes(&plan.survivors);
        let next_step = if plan.gone.is_empty() {
            "wait for the replicas with 'walser cluster check --in-sync --wait 600'"
        } else {
            "add empty nodes with 'walser start --join'"
        };
        output::print(&format!(
            "recovered the cluster on {survivors}; {next_step}\n"
        ))?;
    }
    Ok(())
}

/// Waits until a node responds and reports no critical problem. Fails after [`RECOVERY_TIMEOUT`].
async fn wait_until_healthy(connection: &ConnectionArgs) -> Result<(), Failure> {
    let deadline = Deadline::after(RECOVERY_TIMEOUT);
    while !deadline.has_passed() {
        if let Ok(node) = NodeClient::connect(connection).await
            && let Some(health) = node.fetch_health().await
            && !health.problems.iter().any(|problem| problem.is_critical)
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::failed(
        "the cluster does not work yet; 'walser cluster status' says what it waits for",
    ))
}

/// Builds a table for a cluster recovery: the surviving nodes that have a replica of each
/// partition, and which records the partition may lose.
fn risk_rows(plan: &ClusterRecoveryPlan) -> Rows {
    let mut rows = Rows::new(&["topic", "partition", "kept by", "may lose"]);
    for PartitionRisk {
        topic,
        partition,
        kept_by: surviving_replicas,
        kept_end: surviving_end,
        risk,
        delays_delivery,
        ..
    } in &plan.partitions
    {
        let delayed_records_warning = if *delays_delivery {
            DELAYED_RECORDS_WARNING
        } else {
            ""
        };
        let risk = match risk {
            DataLossRisk::Nothing => "nothing".to_owned(),
            DataLossRisk::Latest => {
                format!("records from offset {surviving_end} or later, if the others went on alone")
                    + delayed_records_warning
            }
            DataLossRisk::Behind => {
                format!(
                    "records from offset {surviving_end} or later; no survivor is known to be in sync"
                ) + delayed_records_warning
            }
            DataLossRisk::Everything => "all records".to_owned(),
        };
        rows.push([
            json!(topic),
            json!(partition),
            json!(surviving_replicas),
            json!(risk),
        ]);
    }
    rows
}

/// Formats a cluster's recovery plan for a person: the surviving and the lost nodes, the
/// partitions, and the consequences.
fn format_plan(plan: &ClusterRecoveryPlan) -> String {
    let survivors = format_nodes(&plan.survivors);
    let gone = format_nodes(&plan.gone);
    let mut text = format!(
        "survivors  {survivors}\ngone       {gone}\n\n{}\n",
        risk_rows(plan).to_table()
    );
    text += &format!(
        "Topics, settings, users and permissions go back to what node {} last heard.\n",
        plan.newest
    );
    text = text + super::TRANSACTION_WARNING + "\n";

    let below_min_isr_count = plan
        .partitions
        .iter()
        .filter(|partition| partition.lacks_replicas)
        .count();
    if below_min_isr_count > 0 {
        text += &format!(
            "Partitions that refuse acks=all until more nodes join, for their min.insync.replicas: {below_min_isr_count}.\n"
        );
    }

    if !plan.gone.is_empty() {
        text += "Make sure that the nodes that are gone stay off: together, they could run as a second cluster.\n";
    }
    text
}
