//! `walser topic delete`, by name or by prefix. A prefix, or a topic with waiting messages, needs
//! the user's consent.

use std::collections::BTreeMap;

use client::{Admin, Cluster};
use insight::request::InsightRequest;
use serde_json::json;

use crate::cli::connection::ConnectionArgs;
use crate::cli::{DeleteTopicsArgs, OutputFormat};
use crate::failure::Failure;
use crate::output;
use crate::verbs::backlogs::{self, Backlogs};
use crate::verbs::{connect, prompt_yes_no, suggestions, topics};

const LOSS_WARNING: &str =
    "these consumers lose their messages, and a queue is deleted with its topic and its bindings";

/// Deletes the named topics or all with `--prefix`, after a warning about their consumers. A
/// prefix, or a topic with unconsumed messages, needs confirmation. A failure for one topic does
/// not stop the others.
pub(super) async fn run(args: &DeleteTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let names = match &args.prefix {
        Some(prefix) => topics_with_prefix(&cluster, prefix).await?,
        None => crate::verbs::topics::split_names(&args.names)
            .map(str::to_owned)
            .collect(),
    };
    let backlogs = Backlogs::fetch_all(&args.connection)
        .await
        .filter(|backlog| {
            backlog
                .topic
                .as_ref()
                .is_some_and(|topic| names.contains(topic))
        });
    backlogs.warn(LOSS_WARNING);
    let dead_letter_warnings = dead_letter_losses(&args.connection, &names).await;
    let drops_dead_letters = !dead_letter_warnings.is_empty();
    backlogs::warn_with_list("this affects dead letters", dead_letter_warnings);
    if args.dry_run {
        return print_dry_run(&cluster, &names, &backlogs, args.connection.output).await;
    }
    let drops_messages = drops_dead_letters || backlogs.may_have_messages();
    if (args.prefix.is_some() || drops_messages) && !args.yes {
        confirm_deletion(&names)?;
    }

    let admin = Admin::new(&cluster);
    let mut deleted = Vec::new();
    let mut failures = Vec::new();
    for name in &names {
        match admin.delete_topic(name).await {
            Ok(()) => deleted.push(name.as_str()),
            Err(error) => failures.push(suggestions::suggest_similar_topic(&cluster, error).await),
        }
    }

    print_deleted("topic", &deleted, args.connection.output)?;
    Failure::combine(failures)
}

/// Returns a warning for each of the topics `names` whose deletion affects dead letters: it has
/// open ones, or it is the ledger topic that records which were redriven or discarded.
async fn dead_letter_losses(connection: &ConnectionArgs, names: &[String]) -> Vec<String> {
    let open_counts =
        backlogs::try_fetch_view::<BTreeMap<String, i64>>(connection, InsightRequest::OpenLetters)
            .await;
    let open_counts = open_counts.unwrap_or_default();
    let loss = |name: &String| match open_counts.get(name) {
        _ if name == dead_letters::LEDGER_TOPIC => Some(format!(
            "without {name}, all redriven and discarded dead letters are open again, and a redrive repeats them"
        )),
        Some(count) => Some(format!(
            "{name} has {count} open dead letters, which can no longer be redriven"
        )),
        None => None,
    };
    names.iter().filter_map(loss).collect()
}

/// Returns the names of the topics that begin with `prefix`, without internal ones. Fails if there
/// is none.
async fn topics_with_prefix(cluster: &Cluster, prefix: &str) -> Result<Vec<String>, Failure> {
    let mut topics = cluster.topics().await?;
    topics.retain(|topic| !topic.is_internal && topic.name.starts_with(prefix));
    if topics.is_empty() {
        return Err(Failure::not_found(format!(
            "no topic begins with '{prefix}'"
        )));
    }
    Ok(topics.iter().map(|topic| topic.name.to_string()).collect())
}

/// Prints the topics that would be deleted, for `--dry-run`, and the AMQP queues among `backlogs`
/// that would go with them. Fails if a topic does not exist.
async fn print_dry_run(
    cluster: &Cluster,
    names: &[String],
    backlogs: &Backlogs,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut text = String::new();
    for name in names {
        topics::require_topic(cluster, name).await?;
        text.push_str(&format!("would delete topic {name}\n"));
    }
    for queue in backlogs
        .items
        .iter()
        .filter(|backlog| backlog.kind.ends_with("queue"))
    {
        text.push_str(&format!(
            "would delete queue {}\n",
            queue.reader.escape_debug()
        ));
    }

    let mut document = json!({ "would_delete": names });
    if !backlogs.items.is_empty() {
        document["readers"] = json!(backlogs.items);
    }
    Ok(output::print_json_or_text(format, &document, &text)?)
}

/// Lists the topics, and asks whether to delete them. Fails after a no, or without a terminal.
fn confirm_deletion(names: &[String]) -> Result<(), Failure> {
    eprintln!("{}", names.join("\n"));
    match prompt_yes_no(&format!(
        "delete the topics above ({}) and all their records?",
        names.len()
    ))? {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::failed("nothing was deleted")),
        None => Err(Failure::usage(
            "nothing was deleted; give --yes to delete the topics above",
        )),
    }
}

/// Prints the names that were deleted. `kind` is "topic" or "group".
pub(crate) fn print_deleted(
    kind: &str,
    names: &[&str],
    format: OutputFormat,
) -> std::io::Result<()> {
    match format {
        OutputFormat::Json => output::print_json(&json!({ "deleted": names })),
        OutputFormat::Table => {
            let lines: Vec<String> = names
                .iter()
                .map(|name| format!("deleted {kind} {name}\n"))
                .collect();
            output::print(&lines.concat())
        }
    }
}
