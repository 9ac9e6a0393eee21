//! `walser cluster check`: an exit code for scripts and rollouts.

use std::time::Duration;

use env::clock::{Deadline, sleep};
use insight::health::Finding;
use insight::request::InsightRequest;
use serde_json::json;

use super::under_replicated::ALL_IN_SYNC;
use crate::cli::{CheckArgs, OutputFormat};
use crate::failure::{ExitMeaning, Failure};
use crate::output;
use crate::verbs::insight::VIEW_WITHIN;
use crate::verbs::recover::Node;
use crate::verbs::stop_hook::Silence;

const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Prints whether the cluster is healthy, or whether a node can stop, and fails if not. With `--wait`, it checks again until there is no
/// problem or the time is up.
#[env::boxed(?Send)]
pub(super) async fn run(args: &CheckArgs) -> Result<(), Failure> {
    let until = Deadline::after(Duration::from_secs(args.wait));
    let mut silence = Silence::begin();
    let Verdict { good, problems, warnings } = loop {
        let outcome = judge(args).await;
        let meaning = outcome.as_ref().err().map(|failure| failure.meaning);
        if args.stop_hook && meaning == Some(ExitMeaning::NotFound) {
            break Verdict { good: "the node is no member".to_owned(), ..Verdict::default() };
        }
        if args.stop_hook && silence.has_lasted(&args.remote).await {
            break Verdict { good: "no broker answers".to_owned(), ..Verdict::default() };
        }

        let may_change = match &outcome {
            Ok(verdict) => !verdict.problems.is_empty(),
            Err(failure) => {
                matches!(failure.meaning, ExitMeaning::Failed | ExitMeaning::Unreachable)
            }
        };
        if !may_change || until.has_passed() {
            break outcome?;
        }
        sleep(CHECK_PERIOD).await;
    };

    if args.remote.output == OutputFormat::Table {
        for warning in &warnings {
            eprintln!("warning: {}", output::harmless(warning));
        }
    }
    let lines = problems.iter().map(|it| format!("problem: {}\n", output::harmless(it)));
    let text = if problems.is_empty() { format!("{good}\n") } else { lines.collect() };
    output::report(
        args.remote.output,
        &json!({ "ok": problems.is_empty(), "problems": problems, "warnings": warnings }),
        &text,
    )?;
    match (problems.is_empty(), args.can_stop) {
        (true, _) => Ok(()),
        (false, None) => Err(Failure::failed("the cluster has a problem")),
        (false, Some(_)) => Err(Failure::failed("the node cannot stop now")),
    }
}

#[derive(Default)]
struct Verdict {
    /// What to say if there is no problem.
    good: String,
    problems: Vec<String>,
    /// Nodes that are down, and the rest of the node's condition. They do not change the exit code, which rollouts wait for.
    warnings: Vec<String>,
}

/// Asks a node once for the cluster's problems. With `--can-stop`, it asks for the reasons against stopping a node instead.
async fn judge(args: &CheckArgs) -> Result<Verdict, Failure> {
    let node = Node::reach(&args.remote).await?;
    let condition = node.condition().await;
    let is_hung = |problem: &broker::Problem| problem.id == "hung_disk" && problem.is_critical;
    // A node that waits, has no majority or has a hung disk answers no other request, or only after a long wait.
    if let Some(condition) = condition.as_ref().filter(|it| {
        it.is_waiting
            || !it.has_majority
            || (args.can_stop.is_none() && it.problems.iter().any(is_hung))
    }) {
        let all = condition.problems.iter().map(ToString::to_string);
        let fallback =
            condition.problems.is_empty().then(|| "The node waits for its cluster.".to_owned());
        return Ok(Verdict { problems: all.chain(fallback).collect(), ..Verdict::default() });
    }

    let condition = condition.unwrap_or_default();
    let down = condition.down.iter().map(|id| format!("Node {id} is down."));
    let mut warnings: Vec<String> =
        down.chain(condition.problems.iter().map(ToString::to_string)).collect();

    if let Some(asked) = args.can_stop {
        let request = if args.stop_hook {
            // Kubernetes expands no variables in the command of a hook.
            let own = std::env::var("WALSER_NODE_ID").ok().and_then(|id| id.parse::<i32>().ok());
            InsightRequest::CanRestart(asked.or(own))
        } else {
            InsightRequest::CanStop(asked)
        };
        let (id, problems): (i32, _) = node.administer_within(request, VIEW_WITHIN).await?;
        return Ok(Verdict { good: format!("node {id} can stop"), problems, warnings });
    }
    let findings: Vec<Finding> = node.administer_within(InsightRequest::Check, VIEW_WITHIN).await?;
    let mut problems: Vec<String> = findings.iter().map(ToString::to_string).collect();
    warnings.retain(|warning| !problems.contains(warning));

    let good = if args.in_sync {
        problems.extend(under_replication(&node).await?);
        ALL_IN_SYNC
    } else {
        "every partition takes records"
    };
    Ok(Verdict { good: good.to_owned(), problems, warnings })
}

/// Asks the node for the number of under-replicated partitions, and returns it as a problem. Returns `None` if all replicas are in sync.
async fn under_replication(node: &Node) -> Result<Option<String>, Failure> {
    let count: usize = node.administer(InsightRequest::UnderReplicated).await?;
    Ok((count > 0).then(|| {
        format!("Under-replicated partitions: {count}. 'walser cluster status' shows their nodes.")
    }))
}
