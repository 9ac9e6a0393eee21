//! `walser cluster check`: an exit code for scripts and rollouts.

use std::time::Duration;

use env::clock::{Deadline, sleep};
use insight::health::{Finding, Severity};
use insight::request::InsightRequest;
use serde_json::json;

use super::findings;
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
    let Verdict { good, problems, others } = loop {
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
        for finding in &others {
            eprintln!("{}: {}", findings::label(finding), output::harmless(&finding.to_string()));
        }
    }
    let [warnings, notes] = [false, true].map(|wants_notes| {
        let kind = others.iter().filter(|it| (it.severity == Severity::Info) == wants_notes);
        Vec::from_iter(kind.map(ToString::to_string))
    });
    let lines = problems.iter().map(|it| format!("problem: {}\n", output::harmless(it)));
    let text = if problems.is_empty() { format!("{good}\n") } else { lines.collect() };
    output::report(
        args.remote.output,
        &json!({ "ok": problems.is_empty(), "problems": problems, "warnings": warnings, "notes": notes }),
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
    /// The findings that do not change the exit code, which rollouts wait for.
    others: Vec<Finding>,
}

/// Asks a node once for the cluster's problems. With `--can-stop`, it asks for the reasons against stopping a node instead.
async fn judge(args: &CheckArgs) -> Result<Verdict, Failure> {
    let node = Node::reach(&args.remote).await?;
    let condition = node.condition().await;
    // A node that waits or has no majority answers no other request, or only after a long wait.
    if let Some(condition) = condition.as_ref().filter(|condition| match args.can_stop {
        Some(_) => condition.is_waiting || !condition.has_majority,
        None => !condition.can_judge(),
    }) {
        let all = findings::of(condition).into_iter().map(|finding| finding.to_string());
        let fallback =
            condition.problems.is_empty().then(|| "The node waits for its cluster.".to_owned());
        return Ok(Verdict { problems: all.chain(fallback).collect(), ..Verdict::default() });
    }

    if let Some(asked) = args.can_stop {
        let request = match asked {
            None if args.stop_hook => {
                // Kubernetes expands no variables in the command of a hook.
                let own = std::env::var("WALSER_NODE_ID").ok().and_then(|id| id.parse().ok());
                InsightRequest::ReserveStop(own)
            }
            Some(_) if args.stop_hook => InsightRequest::CanRestart(asked),
            _ => InsightRequest::CanStop(asked),
        };
        // Asked first, so that the verdict is the newest thing that the command knows.
        let others = findings::ask(&node, condition.as_ref(), InsightRequest::Findings).await?;
        let (id, problems): (i32, _) = node.administer_within(request, VIEW_WITHIN).await?;
        return Ok(Verdict { good: format!("node {id} can stop"), problems, others });
    }
    let all = findings::ask(&node, condition.as_ref(), InsightRequest::FreshFindings).await?;
    let (stopping, others): (Vec<_>, _) = all.into_iter().partition(Finding::stops_scripts);
    let mut problems = Vec::from_iter(stopping.iter().map(ToString::to_string));

    let good = if args.in_sync {
        problems.extend(under_replication(&node).await?);
        ALL_IN_SYNC
    } else {
        "every partition takes records"
    };
    Ok(Verdict { good: good.to_owned(), problems, others })
}

/// Asks the node for the number of under-replicated partitions, and returns it as a problem. Returns `None` if all replicas are in sync.
async fn under_replication(node: &Node) -> Result<Option<String>, Failure> {
    let count: usize = node.administer(InsightRequest::UnderReplicated).await?;
    Ok((count > 0).then(|| {
        format!("Under-replicated partitions: {count}. 'walser cluster status' shows their nodes.")
    }))
}
