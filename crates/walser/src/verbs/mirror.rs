//! `walser mirror`: copies another cluster, and takes over from it.

mod copy_back;
mod promote;
mod status;

use client::{Admin, Cluster, Isolation, OffsetSpec, TopicPartition};
use gateway::admin::{self, AdminRequest};
use mirror::{Choice, MirrorRequest, Status};
use serde_json::json;

use self::status::{ask, describe, status};
use super::has_consent;
use super::recover::ANSWER_WITHIN;
use crate::cli::OutputFormat;
use crate::cli::mirror::{ChoiceArgs, MirrorArgs, MirrorVerb, ReverseArgs, SourceArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, harmless};

#[env::boxed(?Send)]
pub(crate) async fn run(verb: MirrorVerb) -> Result<(), Failure> {
    match verb {
        MirrorVerb::Create(args) => {
            let name = args.of.mirror.name.clone();
            let choice = updated_choice(args.choice, Choice::default());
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
            let choice = updated_choice(args.choice, status(&args.mirror).await?.choice);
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
        MirrorVerb::Promote(args) => promote::run(&args).await,
        MirrorVerb::CopyBack(args) => copy_back::run(&args).await,
        MirrorVerb::Reverse(args) => reverse(&args).await,
        MirrorVerb::Delete(it) => {
            change(&it, MirrorRequest::Delete(it.name.clone()), "deleted").await
        }
    }
}

/// The name of the mirror's source: `--source`, or else the mirror's own name.
fn source_of(args: &SourceArgs) -> String {
    args.source.clone().unwrap_or_else(|| args.mirror.name.clone())
}

/// Applies the given options to `before`, the mirror's selection of what to copy. Options that are not given keep their value.
fn updated_choice(args: ChoiceArgs, before: Choice) -> Choice {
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

/// The mirror that keeps a topic read-only. `None` also from a broker that knows no mirrors.
pub(super) async fn of_topic(cluster: &Cluster, topic: &str) -> Option<String> {
    let connection = cluster.any().await.ok()?;
    connection.versions().feature(wire::WALSER).filter(|it| *it >= broker::read::STORED_SINCE)?;
    let request = MirrorRequest::Of(topic.to_owned()).encode();
    admin::read(&connection.ask_node(request, ANSWER_WITHIN).await.ok()?).ok()?
}

/// Sends a request that changes a mirror, and reports it with the past participle `done`.
async fn change(mirror: &MirrorArgs, request: MirrorRequest, done: &str) -> Result<(), Failure> {
    let status: Option<Status> = ask(&mirror.remote, request).await?;
    Ok(output::report(
        mirror.remote.output,
        &json!(status),
        &format!("{done} the mirror {}\n", harmless(&mirror.name)),
    )?)
}

/// Turns this former source into a mirror of the promoted cluster. First shows how many records of each partition were never copied and
/// would be quarantined, and asks for consent.
async fn reverse(args: &ReverseArgs) -> Result<(), Failure> {
    let MirrorArgs { name, remote } = &args.of.mirror;
    let request = |is_meant| MirrorRequest::Reverse(name.clone(), source_of(&args.of), is_meant);
    let cuts: Vec<(String, i32, i64)> = ask(remote, request(false)).await?;
    let wanted = Vec::from_iter(cuts.iter().map(|(topic, partition, _)| {
        (TopicPartition::new(&**topic, *partition), OffsetSpec::Latest)
    }));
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
