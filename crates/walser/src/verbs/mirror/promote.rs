//! `walser mirror promote`: shows what would stay behind, begins the promotion, and waits for its end.

use std::time::Duration;

use env::clock::{Deadline, sleep};
use mirror::{Check, MirrorRequest, Stage, Status};
use serde_json::json;

use super::status::{ask, describe, lines, partition_name, status};
use crate::cli::mirror::{MirrorArgs, PromoteArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output;
use crate::verbs::has_consent;
use crate::verbs::recover::Node;

/// How often a promotion is asked about, and how often it says what it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(5);
/// What a forced promotion cannot know.
const UNSEEN: &str = "topics and partitions that the mirror has not seen yet stay at the source\n\
                      each group keeps what it has committed here, also in a trial\n";

/// A line for each partition that can lose something in a forced promotion.
fn risks(status: &Status) -> String {
    let unpromoted = status.partitions.iter().filter(|partition| partition.state != "promoted");
    lines(unpromoted.filter_map(|partition| {
        // For this long, the source may have got records that the mirror has not seen. Zero seconds are no risk only while the
        // partition is still copying.
        let is_copying = partition.state == "copying";
        let seconds_behind = partition.lag_seconds.filter(|seconds| *seconds > 0 || !is_copying);

        let parts = [
            partition
                .lag
                .filter(|lag| *lag > 0)
                .map(|lag| format!("lacks {lag} offsets that the source had")),
            seconds_behind
                .map(|seconds| format!("may lack what the source has got in the last {seconds} s")),
            (partition.lag.is_none() && seconds_behind.is_none())
                .then(|| "may lack any number of records".to_owned()),
            partition.may_lack_deletions.then(|| "may lack deletions".to_owned()),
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

/// Describes each problem and each partition that a promotion still waits for.
fn obstacles(status: &Status) -> impl Iterator<Item = String> {
    let open = status
        .partitions
        .iter()
        .filter(|it| it.reason.is_some() || !["sealed", "promoted"].contains(&&*it.state));
    status.problems.iter().cloned().chain(open.map(|it| match (&it.reason, it.lag) {
        (Some(reason), _) => format!("{}: {reason}", partition_name(it)),
        (None, Some(lag @ 1..)) => format!("{} lacks {lag} offsets", partition_name(it)),
        _ if it.may_lack_deletions => {
            format!("{} still checks that it lacks no deletion", partition_name(it))
        }
        _ if it.open_transaction => format!("{} has an open transaction", partition_name(it)),
        _ => format!("{} waits until the source gets no more records", partition_name(it)),
    }))
}

/// Fetches the checklist for a promotion. If the user is no super user, the list only says so.
async fn checklist(mirror: &MirrorArgs) -> Result<Vec<Check>, Failure> {
    let node = Box::pin(Node::reach(&mirror.remote)).await?;
    let reason = match node.administer(MirrorRequest::Checklist(mirror.name.clone())).await {
        Ok(checks) => return Ok(checks),
        Err(failure) if failure.meaning == ExitMeaning::Denied => "only a super user gets it",
        Err(failure) => return Err(failure),
    };
    let text = format!("there is no checklist, because {reason}");
    Ok(vec![Check { kind: "unknown".to_owned(), is_warning: false, text }])
}

fn in_words(checks: &[Check]) -> String {
    let line = |check: &Check| {
        format!("{}: {}", if check.is_warning { "warning" } else { "note" }, check.text)
    };
    checks
        .chunk_by(|one, other| one.kind == other.kind)
        .map(|same| lines(same.iter().map(line)))
        .collect()
}

/// Promotes a mirror, which makes its topics writable, and waits for that. First prints the checklist, and asks for consent if the
/// promotion is forced or the checklist has warnings.
pub(super) async fn run(args: &PromoteArgs) -> Result<(), Failure> {
    let mirror = &args.mirror;
    let before = status(mirror).await?;
    let checks = checklist(mirror).await?;
    let has_partitions = false;
    let mut shown = describe(&before, has_partitions) + &in_words(&checks);
    if args.force {
        shown += &(risks(&before) + UNSEEN);
    }

    if args.consent.dry_run {
        if !args.force && before.partitions.iter().any(|it| it.state == "stopped") {
            eprint!("{shown}");
            return Err(Failure::failed("partitions have stopped, so only --force would promote"));
        }

        let mut value = json!(before);
        value["checklist"] = json!(checks);
        return Ok(output::report(
            mirror.remote.output,
            &value,
            &format!("{shown}nothing was changed\n"),
        )?);
    }

    if args.force && before.stage != Stage::Promoted {
        eprint!("{shown}");
        has_consent(&args.consent, "Give up what the source has beyond the copy?")?;
    } else {
        eprint!("{}", in_words(&checks));
        if before.stage != Stage::Promoted && checks.iter().any(|check| check.is_warning) {
            has_consent(&args.consent, "A promotion cannot be taken back. Promote all the same?")?;
        }
    }

    ask::<Option<Status>>(&mirror.remote, MirrorRequest::Promote(mirror.name.clone(), args.force))
        .await?;
    wait(args, before.stage == Stage::Promoted).await
}

/// Waits up to `--wait` for the promotion to finish, and prints what it waits for. Also fails if records stayed at the source, unless
/// the promotion was forced, or `was_promoted` before this command.
async fn wait(args: &PromoteArgs, was_promoted: bool) -> Result<(), Failure> {
    let mirror = &args.mirror;
    let until = Deadline::after(args.wait);
    let mut tells_at = Deadline::after(TELL_EVERY);
    loop {
        let waits_for = match status(mirror).await {
            Ok(now) if now.stage == Stage::Promoted => {
                let count = now.partitions.len();
                let take = if count == 1 { "partition takes" } else { "partitions take" };
                let text = format!("promoted the mirror {}; its {count} {take} writes\n", now.name);
                let short = lines(now.partitions.iter().filter_map(|it| {
                    Some(format!(
                        "{} lacks {} offsets that the source had",
                        partition_name(it),
                        it.lag.filter(|lag| *lag > 0)?
                    ))
                }));

                output::report(mirror.remote.output, &json!(now), &(text + &short))?;
                return if args.force || short.is_empty() || was_promoted {
                    Ok(())
                } else {
                    Err(Failure::failed(
                        "some records are only at the source; keep it until you have copied them",
                    ))
                };
            }
            Ok(now) if matches!(now.stage, Stage::Copying | Stage::Paused) => {
                return Err(Failure::failed("somebody has taken the promotion back"));
            }
            Ok(now) => lines(obstacles(&now).map(|it| format!("waiting: {it}"))),
            Err(failure) if failure.meaning == ExitMeaning::Unreachable => {
                lines(failure.lines.into_iter())
            }
            Err(failure) => return Err(failure),
        };
        if tells_at.has_passed() || until.has_passed() {
            eprint!("{waits_for}");
            tells_at = Deadline::after(TELL_EVERY);
        }

        if until.has_passed() {
            return Err(Failure::failed(
                "the promotion goes on, and finishes by itself once nothing above is left; 'walser mirror resume' cancels it, \
                 and --force promotes at once, which can lose records",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
