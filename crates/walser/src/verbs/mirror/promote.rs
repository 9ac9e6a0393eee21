//! `walser mirror promote`: shows what would stay behind, begins the promotion, and waits for its
//! end.

use std::time::Duration;

use env::clock::{Deadline, sleep};
use mirror::{Check, MirrorRequest, MirrorStage, Status};
use serde_json::json;

use super::status::{
    Detail, call_mirror_api, fetch_status, format_status, join_lines, partition_name,
};
use crate::cli::mirror::{MirrorArgs, PromoteArgs};
use crate::failure::{Failure, FailureKind};
use crate::output;
use crate::verbs::confirm_change;
use crate::verbs::recover::NodeClient;

/// How often the command polls a promotion, and how often it prints what it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// What a forced promotion cannot know.
const UNKNOWN_RISKS: &str = "topics and partitions that the mirror has not seen yet stay at the source\n\
                      each group keeps what it has committed here, also in a trial\n";

/// Formats a line for each partition that can lose something if the mirror is promoted by force,
/// without waiting for the source cluster.
fn format_risks(status: &Status) -> String {
    let unpromoted = status
        .partitions
        .iter()
        .filter(|partition| partition.state != "promoted");
    join_lines(unpromoted.filter_map(|partition| {
        // For this long, the source may have got records that the mirror has not seen. Zero seconds
        // are no risk only while the partition is still copying.
        let is_copying = partition.state == "copying";
        let seconds_behind = partition
            .lag_seconds
            .filter(|seconds| *seconds > 0 || !is_copying);

        let parts = [
            partition
                .lag
                .filter(|lag| *lag > 0)
                .map(|lag| format!("lacks {lag} offsets that the source had")),
            seconds_behind
                .map(|seconds| format!("may lack what the source has got in the last {seconds} s")),
            (partition.lag.is_none() && seconds_behind.is_none())
                .then(|| "may lack any number of records".to_owned()),
            partition
                .may_lack_deletions
                .then(|| "may lack deletions".to_owned()),
            partition.open_transaction.then(|| {
                "aborts its open transactions, which may be committed in other partitions"
                    .to_owned()
            }),
        ];
        let parts = Vec::from_iter(parts.into_iter().flatten());
        (!parts.is_empty())
            .then(|| format!("{} {}", partition_name(partition), parts.join(", and ")))
    }))
}

/// Describes each problem and each partition that a mirror's promotion still waits for. A sealed
/// partition has copied everything, and is ready.
fn pending_reasons(status: &Status) -> impl Iterator<Item = String> {
    let unfinished = status.partitions.iter().filter(|partition| {
        partition.reason.is_some() || !["sealed", "promoted"].contains(&&*partition.state)
    });
    status
        .problems
        .iter()
        .cloned()
        .chain(
            unfinished.map(|partition| match (&partition.reason, partition.lag) {
                (Some(reason), _) => format!("{}: {reason}", partition_name(partition)),
                (None, Some(lag @ 1..)) => {
                    format!("{} lacks {lag} offsets", partition_name(partition))
                }
                _ if partition.may_lack_deletions => {
                    format!(
                        "{} still checks that it lacks no deletion",
                        partition_name(partition)
                    )
                }
                _ if partition.open_transaction => {
                    format!("{} has an open transaction", partition_name(partition))
                }
                _ => {
                    format!(
                        "{} waits until the source gets no more records",
                        partition_name(partition)
                    )
                }
            }),
        )
}

/// Fetches the checklist of what a mirror's promotion would leave behind at the source. If the user
/// is no super user, the list only says so.
async fn fetch_checklist(mirror: &MirrorArgs) -> Result<Vec<Check>, Failure> {
    let node = Box::pin(NodeClient::connect(&mirror.connection)).await?;
    let reason = match node
        .call_admin(MirrorRequest::Checklist(mirror.name.clone()))
        .await
    {
        Ok(checks) => return Ok(checks),
        Err(failure) if failure.kind == FailureKind::Denied => "only a super user gets it",
        Err(failure) => return Err(failure),
    };
    let text = format!("there is no checklist, because {reason}");
    Ok(vec![Check {
        kind: "unknown".to_owned(),
        is_warning: false,
        text,
    }])
}

/// Formats a promotion's checklist. Each kind of check is shortened on its own, so that a long one
/// hides no other.
fn format_checklist(checks: &[Check]) -> String {
    let format_check = |check: &Check| {
        format!(
            "{}: {}",
            if check.is_warning { "warning" } else { "note" },
            check.text
        )
    };
    checks
        .chunk_by(|one, other| one.kind == other.kind)
        .map(|same_kind| join_lines(same_kind.iter().map(format_check)))
        .collect()
}

/// Promotes a mirror, which makes its topics writable, and waits for that. First prints the
/// checklist of what stays at the source, and asks for confirmation if the promotion is forced or
/// the checklist has warnings.
pub(super) async fn run(args: &PromoteArgs) -> Result<(), Failure> {
    let mirror = &args.mirror;
    let initial_status = fetch_status(mirror).await?;
    let checks = fetch_checklist(mirror).await?;
    let mut plan_text =
        format_status(&initial_status, Detail::PerTopic) + &format_checklist(&checks);
    if args.force {
        plan_text += &(format_risks(&initial_status) + UNKNOWN_RISKS);
    }

    if args.consent.dry_run {
        if !args.force
            && initial_status
                .partitions
                .iter()
                .any(|partition| partition.state == "stopped")
        {
            eprint!("{plan_text}");
            return Err(Failure::failed(
                "partitions have stopped, so only --force would promote",
            ));
        }

        let mut value = json!(initial_status);
        value["checklist"] = json!(checks);
        return Ok(output::print_json_or_text(
            mirror.connection.output,
            &value,
            &format!("{plan_text}nothing was changed\n"),
        )?);
    }

    if args.force && initial_status.stage != MirrorStage::Promoted {
        eprint!("{plan_text}");
        confirm_change(
            &args.consent,
            "Give up what the source has beyond the copy?",
        )?;
    } else {
        eprint!("{}", format_checklist(&checks));
        if initial_status.stage != MirrorStage::Promoted
            && checks.iter().any(|check| check.is_warning)
        {
            confirm_change(
                &args.consent,
                "A promotion cannot be taken back. Promote all the same?",
            )?;
        }
    }

    call_mirror_api::<Option<Status>>(
        &mirror.connection,
        MirrorRequest::Promote(mirror.name.clone(), args.force),
    )
    .await?;
    wait_for_promotion(args, initial_status.stage).await
}

/// Waits up to `--wait` for a mirror's promotion to finish, and prints what it waits for. Also
/// fails if records stayed at the source, unless the promotion was forced, or `initial_stage` shows
/// that it had finished before this command.
async fn wait_for_promotion(args: &PromoteArgs, initial_stage: MirrorStage) -> Result<(), Failure> {
    let mirror = &args.mirror;
    let deadline = Deadline::after(args.wait);
    let mut next_report = Deadline::after(REPORT_INTERVAL);
    loop {
        let pending_text = match fetch_status(mirror).await {
            Ok(current) if current.stage == MirrorStage::Promoted => {
                let count = current.partitions.len();
                let noun_and_verb = if count == 1 {
                    "partition takes"
                } else {
                    "partitions take"
                };
                let text = format!(
                    "promoted the mirror {}; its {count} {noun_and_verb} writes\n",
                    current.name
                );
                let lag_text = join_lines(current.partitions.iter().filter_map(|partition| {
                    Some(format!(
                        "{} lacks {} offsets that the source had",
                        partition_name(partition),
                        partition.lag.filter(|lag| *lag > 0)?
                    ))
                }));

                output::print_json_or_text(
                    mirror.connection.output,
                    &json!(current),
                    &(text + &lag_text),
                )?;
                return if args.force
                    || lag_text.is_empty()
                    || initial_stage == MirrorStage::Promoted
                {
                    Ok(())
                } else {
                    Err(Failure::failed(
                        "some records are only at the source; keep it until you have copied them",
                    ))
                };
            }
            Ok(current) if matches!(current.stage, MirrorStage::Copying | MirrorStage::Paused) => {
                return Err(Failure::failed("somebody has taken the promotion back"));
            }
            Ok(current) => {
                join_lines(pending_reasons(&current).map(|reason| format!("waiting: {reason}")))
            }
            Err(failure) if failure.kind == FailureKind::Unreachable => {
                join_lines(failure.messages.into_iter())
            }
            Err(failure) => return Err(failure),
        };
        if next_report.has_passed() || deadline.has_passed() {
            eprint!("{pending_text}");
            next_report = Deadline::after(REPORT_INTERVAL);
        }

        if deadline.has_passed() {
            return Err(Failure::failed(
                "the promotion goes on, and finishes by itself once nothing above is left; 'walser mirror resume' cancels it, \
                 and --force promotes at once, which can lose records",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
