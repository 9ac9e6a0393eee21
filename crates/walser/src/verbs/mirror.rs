//! `walser mirror`: copies another cluster, and takes over from it.

use std::time::Duration;

use client::{Admin, Cluster, Isolation, OffsetSpec, TopicPartition};
use env::clock::{Deadline, sleep};
use gateway::admin::{self, AdminRequest};
use mirror::{Choice, MirrorRequest, PartitionStatus, Stage, Status};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::has_consent;
use super::recover::{ANSWER_WITHIN, Node};
use crate::cli::OutputFormat;
use crate::cli::mirror::{ChoiceArgs, MirrorVerb, Named, PromoteArgs, ReverseArgs, SourceArgs};
use crate::cli::remote::Remote;
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows, harmless};

/// How often a promotion is asked about, and how often it says what it waits for.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(5);
/// Lines with reasons. JSON has all.
const REASONS_MAX: usize = 20;
/// What a forced promotion cannot know.
const UNSEEN: &str = "topics and partitions that the mirror has not seen yet stay at the source\n\
                      each group keeps what it has committed here, also in a trial\n";

#[env::boxed(?Send)]
pub(crate) async fn run(verb: MirrorVerb) -> Result<(), Failure> {
    match verb {
        MirrorVerb::Create(args) => {
            let (name, choice) =
                (args.of.mirror.name.clone(), chosen(args.choice, Choice::default()));
            change(
                &args.of.mirror,
                MirrorRequest::Create(name, source_of(&args.of), choice),
                "created",
            )
            .await
        }
        MirrorVerb::Status(args) => {
            let all: Vec<Status> =
                ask(&args.remote, MirrorRequest::Status(args.name.clone())).await?;
            let text =
                Vec::from_iter(all.iter().map(|it| describe(it, args.partitions))).join("\n");
            let text = if all.is_empty() { "this cluster has no mirror\n" } else { &text };
            let value = if args.name.is_some() { json!(all.first()) } else { json!(all) };
            Ok(output::report(args.remote.output, &value, text)?)
        }
        MirrorVerb::Set(args) => {
            let choice = chosen(args.choice, status(&args.mirror).await?.choice);
            change(&args.mirror, MirrorRequest::Choose(args.mirror.name.clone(), choice), "changed")
                .await
        }
        MirrorVerb::Pause(it) => change(&it, MirrorRequest::Pause(it.name.clone()), "paused").await,
        MirrorVerb::Resume(it) => {
            change(
                &it.mirror,
                MirrorRequest::Resume(it.mirror.name.clone(), it.skip_missing),
                "resumed",
            )
            .await
        }
        MirrorVerb::Promote(args) => promote(&args).await,
        MirrorVerb::Reverse(args) => reverse(&args).await,
        MirrorVerb::Delete(it) => {
            change(&it, MirrorRequest::Delete(it.name.clone()), "deleted").await
        }
    }
}

fn source_of(args: &SourceArgs) -> String {
    args.source.clone().unwrap_or_else(|| args.mirror.name.clone())
}

/// What the options change of a choice.
fn chosen(args: ChoiceArgs, before: Choice) -> Choice {
    let list = |given: Option<Vec<String>>, before| {
        given.map_or(before, |all| {
            all.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect()
        })
    };
    Choice {
        topics: list(args.topics, before.topics),
        excluded: list(args.exclude, before.excluded),
        groups: list(args.groups, before.groups),
        excluded_groups: list(args.exclude_groups, before.excluded_groups),
        acls: args.acls.unwrap_or(before.acls),
        schemas: args.schemas.unwrap_or(before.schemas),
        rate: args.rate.or(before.rate).filter(|it| *it < u64::MAX),
    }
}

async fn ask<T: DeserializeOwned>(remote: &Remote, request: MirrorRequest) -> Result<T, Failure> {
    let answer = Box::pin(Node::reach(remote)).await?.administer_if_known(request).await?;
    answer.ok_or_else(|| {
        Failure::failed(
            "this broker has no mirrors; -b names the Walser cluster that gets the copy",
        )
    })
}

/// The mirror that keeps a topic read-only. `None` also from a broker that knows no mirrors.
pub(super) async fn of_topic(cluster: &Cluster, topic: &str) -> Option<String> {
    let connection = cluster.any().await.ok()?;
    connection.versions().feature(wire::WALSER).filter(|it| *it >= broker::read::STORED_SINCE)?;
    let request = MirrorRequest::Of(topic.to_owned()).encode();
    admin::read(&connection.ask_node(request, ANSWER_WITHIN).await.ok()?).ok()?
}

async fn status(mirror: &Named) -> Result<Status, Failure> {
    let mut all: Vec<Status> =
        ask(&mirror.remote, MirrorRequest::Status(Some(mirror.name.clone()))).await?;
    all.pop().ok_or_else(|| Failure::not_found("the mirror was deleted"))
}

async fn change(mirror: &Named, request: MirrorRequest, done: &str) -> Result<(), Failure> {
    let status: Option<Status> = ask(&mirror.remote, request).await?;
    Ok(output::report(
        mirror.remote.output,
        &json!(status),
        &format!("{done} the mirror {}\n", harmless(&mirror.name)),
    )?)
}

fn describe(status: &Status, has_partitions: bool) -> String {
    let mut rows = Rows::new(match has_partitions {
        true => &["topic", "partition", "state", "lag", "lag_seconds"],
        false => &["topic", "partitions", "state", "lag", "lag_seconds"],
    });
    for same in status.partitions.chunk_by(|one, other| !has_partitions && one.topic == other.topic)
    {
        let mut states = Vec::from_iter(same.iter().map(|it| &*it.state));
        states.sort_unstable();
        states.dedup();
        rows.push([
            json!(same[0].topic),
            if has_partitions { json!(same[0].partition) } else { json!(same.len()) },
            json!(states.join(", ")),
            json!(same.iter().map(|it| it.lag).sum::<Option<i64>>()),
            json!(same.iter().filter_map(|it| it.lag_seconds).max()),
        ]);
    }
    let stage = json!(status.stage);
    let stage = stage.as_str().unwrap_or_default();
    let head = match &*status.source {
        "" => format!("mirror {} of a backup: {stage}\n", status.name),
        source => format!("mirror {} of the source {source}: {stage}\n", status.name),
    };
    let table = if rows.is_empty() { "no topic so far\n".to_owned() } else { rows.table() };
    let reasons = status
        .partitions
        .iter()
        .filter_map(|it| Some(format!("{}: {}", place(it), it.reason.as_ref()?)));
    head + &table + &lines(status.problems.iter().cloned().chain(reasons))
}

fn place(it: &PartitionStatus) -> String {
    format!("{}-{}", it.topic, it.partition)
}

fn lines(all: impl Iterator<Item = String>) -> String {
    let all = Vec::from_iter(all);
    let more = (all.len() > REASONS_MAX)
        .then(|| format!("and {} more; --output json has all", all.len() - REASONS_MAX));
    all.into_iter().take(REASONS_MAX).chain(more).map(|it| harmless(&it) + "\n").collect()
}

/// What a forced promotion gives up.
fn risks(status: &Status) -> String {
    lines(status.partitions.iter().filter(|it| it.state != "promoted").filter_map(|it| {
        let unseen = it.lag_seconds.filter(|seconds| *seconds > 0 || it.state != "copying");
        let parts = [
            it.lag
                .filter(|it| *it > 0)
                .map(|lag| format!("lacks {lag} offsets that the source had")),
            unseen
                .map(|seconds| format!("may lack what the source has got in the last {seconds} s")),
            (it.lag.is_none() && unseen.is_none())
                .then(|| "may lack any number of records".to_owned()),
            it.open_transaction.then(|| {
                "aborts its open transactions, which may be committed in other partitions"
                    .to_owned()
            }),
        ];
        let parts = Vec::from_iter(parts.into_iter().flatten());
        (!parts.is_empty()).then(|| format!("{} {}", place(it), parts.join(", and ")))
    }))
}

/// What a promotion waits for.
fn obstacles(status: &Status) -> impl Iterator<Item = String> {
    let open = status
        .partitions
        .iter()
        .filter(|it| it.reason.is_some() || !["sealed", "promoted"].contains(&&*it.state));
    status.problems.iter().cloned().chain(open.map(|it| match (&it.reason, it.lag) {
        (Some(reason), _) => format!("{}: {reason}", place(it)),
        (None, Some(lag @ 1..)) => format!("{} lacks {lag} offsets", place(it)),
        _ if it.open_transaction => format!("{} has an open transaction", place(it)),
        _ => format!("{} waits until the source gets no more records", place(it)),
    }))
}

async fn promote(args: &PromoteArgs) -> Result<(), Failure> {
    let (mirror, format) = (&args.mirror, args.mirror.remote.output);
    let before = status(mirror).await?;
    let shown = describe(&before, false)
        + &if args.force { risks(&before) + UNSEEN } else { String::new() };
    if args.consent.dry_run {
        if !args.force && before.partitions.iter().any(|it| it.state == "stopped") {
            eprint!("{shown}");
            return Err(Failure::failed("partitions have stopped, so only --force would promote"));
        }
        return Ok(output::report(
            format,
            &json!(before),
            &format!("{shown}nothing was changed\n"),
        )?);
    }
    if args.force && before.stage != Stage::Promoted {
        eprint!("{shown}");
        has_consent(&args.consent, "Give up what the source has beyond the copy?")?;
    }
    ask::<Option<Status>>(&mirror.remote, MirrorRequest::Promote(mirror.name.clone(), args.force))
        .await?;
    let (until, mut tells_at) = (Deadline::after(args.wait), Deadline::after(TELL_EVERY));
    loop {
        let waits_for = match status(mirror).await {
            Ok(now) if now.stage == Stage::Promoted => {
                let text = format!(
                    "promoted the mirror {}; its {} partitions take writes\n",
                    now.name,
                    now.partitions.len()
                );
                let short = lines(now.partitions.iter().filter_map(|it| {
                    Some(format!(
                        "{} lacks {} offsets that the source had",
                        place(it),
                        it.lag.filter(|lag| *lag > 0)?
                    ))
                }));
                output::report(format, &json!(now), &(text + &short))?;
                return match args.force || short.is_empty() || before.stage == Stage::Promoted {
                    true => Ok(()),
                    false => Err(Failure::failed(
                        "some records are only at the source; keep it until you have copied them",
                    )),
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
                "the promotion goes on; 'walser mirror resume' takes it back, and --force ends it",
            ));
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn reverse(args: &ReverseArgs) -> Result<(), Failure> {
    let Named { name, remote } = &args.of.mirror;
    let request = |is_meant| MirrorRequest::Reverse(name.clone(), source_of(&args.of), is_meant);
    let cuts: Vec<(String, i32, i64)> = ask(remote, request(false)).await?;
    let wanted = Vec::from_iter(
        cuts.iter().map(|it| (TopicPartition::new(&*it.0, it.1), OffsetSpec::Latest)),
    );
    let ends = Admin::new(&super::connect(remote).await?)
        .list_offsets(Isolation::ReadUncommitted, &wanted)
        .await?;
    let mut rows = Rows::new(&["topic", "partition", "copied_end", "set_aside"]);
    for ((topic, partition, cut), end) in cuts.into_iter().zip(ends) {
        rows.push([
            json!(topic),
            json!(partition),
            json!(cut),
            json!(end.offset.map(|it| (it.0 - cut).max(0))),
        ]);
    }
    rows.print(remote.output)?;
    if has_consent(&args.consent, "Set those records aside, and make these topics read-only?")? {
        ask::<Vec<(String, i32, i64)>>(remote, request(true)).await?;
        if remote.output == OutputFormat::Table {
            output::print(&format!(
                "this cluster now follows the source {}; topics that were never copied stay as they are\n",
                harmless(&source_of(&args.of))
            ))?;
        }
    }
    Ok(())
}
