//! `walser topic delete`, by name or by prefix. A prefix, or a topic with waiting messages, needs the user's consent.

use std::collections::BTreeMap;

use client::{Admin, Cluster};
use insight::request::InsightRequest;
use serde_json::json;

use crate::cli::remote::Remote;
use crate::cli::{DeleteTopicsArgs, OutputFormat};
use crate::failure::Failure;
use crate::output;
use crate::verbs::waiting::{self, Backlogs};
use crate::verbs::{agrees, connect, similar, topics};

const LOSS: &str =
    "these consumers lose their messages, and a queue is deleted with its topic and its bindings";

/// Deletes the named topics or all with `--prefix`, after a warning about their consumers. A failure for one topic does not stop the
/// others.
pub(super) async fn run(args: &DeleteTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let names = match &args.prefix {
        Some(prefix) => beginning_with(&cluster, prefix).await?,
        None => crate::verbs::topics::names(&args.names).map(str::to_owned).collect(),
    };
    let readers = Backlogs::all(&args.remote)
        .await
        .filter(|it| it.topic.as_ref().is_some_and(|topic| names.contains(topic)));
    readers.warn(LOSS);
    let letters = dead_letter_losses(&args.remote, &names).await;
    let drops_letters = !letters.is_empty();
    waiting::warn("this affects dead letters", letters);
    if args.dry_run {
        return preview(&cluster, &names, &readers, args.remote.output).await;
    }
    let drops_messages = drops_letters || readers.may_have_messages();
    if (args.prefix.is_some() || drops_messages) && !args.yes {
        confirm(&names)?;
    }

    let admin = Admin::new(&cluster);
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for name in &names {
        match admin.delete_topic(name).await {
            Ok(()) => deleted.push(name.as_str()),
            Err(error) => failures.push(similar::explain(&cluster, error).await),
        }
    }

    print_deleted("topic", &deleted, args.remote.output)?;
    Failure::all(failures)
}

/// Says what the deletion of these topics does to dead letters.
async fn dead_letter_losses(remote: &Remote, names: &[String]) -> Vec<String> {
    let open = waiting::ask::<BTreeMap<String, i64>>(remote, InsightRequest::OpenLetters).await;
    let open = open.unwrap_or_default();
    let loss = |name: &String| match open.get(name) {
        _ if name == dead_letters::LEDGER => Some(format!(
            "without {name}, all redriven and discarded dead letters are open again, and a redrive repeats them"
        )),
        Some(count) => {
            Some(format!("{name} has {count} open dead letters, which can no longer be redriven"))
        }
        None => None,
    };
    names.iter().filter_map(loss).collect()
}

async fn beginning_with(cluster: &Cluster, prefix: &str) -> Result<Vec<String>, Failure> {
    let mut topics = cluster.topics().await?;
    topics.retain(|topic| !topic.is_internal && topic.name.starts_with(prefix));
    if topics.is_empty() {
        return Err(Failure::not_found(format!("no topic begins with '{prefix}'")));
    }
    Ok(topics.iter().map(|topic| topic.name.to_string()).collect())
}

/// Prints the topics and queues that would be deleted, for `--dry-run`. Fails if a topic does not exist.
async fn preview(
    cluster: &Cluster,
    names: &[String],
    readers: &Backlogs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut text = String::new();
    for name in names {
        topics::existing(cluster, name).await?;
        text.push_str(&format!("would delete topic {name}\n"));
    }
    for queue in readers.items.iter().filter(|reader| reader.kind.ends_with("queue")) {
        text.push_str(&format!("would delete queue {}\n", queue.reader.escape_debug()));
    }

    let mut document = json!({ "would_delete": names });
    if !readers.items.is_empty() {
        document["readers"] = json!(readers.items);
    }
    Ok(output::report(format, &document, &text)?)
}

fn confirm(names: &[String]) -> Result<(), Failure> {
    eprintln!("{}", names.join("\n"));
    match agrees(&format!("delete the topics above ({}) and all their records?", names.len()))? {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::failed("nothing was deleted")),
        None => Err(Failure::usage("nothing was deleted; give --yes to delete the topics above")),
    }
}

/// Prints the names that were deleted.
pub(crate) fn print_deleted(
    kind: &str,
    names: &[&str],
    format: OutputFormat,
) -> std::io::Result<()> {
    match format {
        OutputFormat::Json => output::print_json(&json!({ "deleted": names })),
        OutputFormat::Table => {
            let lines: Vec<String> =
                names.iter().map(|name| format!("deleted {kind} {name}\n")).collect();
            output::print(&lines.concat())
        }
    }
}
