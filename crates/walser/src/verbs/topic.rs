//! `walser topic create|list|alter`. The other verbs have their own files.
//!
//! Every view of a topic shows its durability, because that decides what an acknowledgement means.

mod copy;
pub(crate) mod delete;
mod describe;
mod trim;

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Admin, Cluster, ConfigChange, ConfigResource, NewTopic, Topic};
use serde_json::json;
use wire::ErrorCode;

use super::{config, connect, consume, produce, suggestions};
use crate::cli::loss_consent::{LossConsent, WithConsent};
use crate::cli::{
    AlterTopicArgs, ConfigAssignment, CreateTopicArgs, ListTopicsArgs, OutputFormat, TopicVerb,
};
use crate::failure::{Failure, FailureKind};
use crate::output::{self, Rows};

/// Runs a `walser topic` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: TopicVerb) -> Result<(), Failure> {
    match verb {
        TopicVerb::Create(args) => create(&args).await,
        TopicVerb::List(args) => list(&args).await,
        TopicVerb::Describe(args) => describe::run(&args).await,
        TopicVerb::Alter(WithConsent { args, consent }) => alter(&args, consent).await,
        TopicVerb::Delete(args) => delete::run(&args).await,
        TopicVerb::Trim(args) => trim::run(&args).await,
        TopicVerb::Produce(args) => produce::run(&args).await,
        TopicVerb::Consume(args) => {
            consume::run(&args.resolve_short_format_flag().map_err(Failure::usage)?).await
        }
        TopicVerb::Copy(args) => copy::run(&args).await,
        TopicVerb::Recover(args) => super::recover::topic::run(&args).await,
    }
}

/// Prints the numbers that durations and sizes were converted to.
fn print_unit_conversions(settings: &[ConfigAssignment]) {
    for ConfigAssignment {
        key,
        value,
        original_value,
    } in settings
    {
        if let Some(original_value) = original_value {
            eprintln!("{key}={value} ({original_value})");
        }
    }
}

/// Creates a topic, and prints its partition count and its `durability` setting, which decides what
/// an acknowledgement guarantees. With `--if-not-exists`, an existing topic is no error.
async fn create(args: &CreateTopicArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let new_topic = NewTopic {
        name: args.name.clone(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args
            .config
            .iter()
            .map(|setting| (setting.key.clone(), setting.value.clone()))
            .collect(),
    };

    print_unit_conversions(&args.config);
    let was_new = match admin.create_topic(&new_topic).await {
        Ok(_) => true,
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {
            if !args.if_not_exists {
                return Err(Failure::failed(format!(
                    "topic '{}' already exists; see it with 'walser topic describe {0}', or \
                     give --if-not-exists",
                    args.name
                )));
            }
            false
        }
        Err(error) => return Err(error.into()),
    };

    // The broker may learn of a new topic a moment later.
    let topic = if was_new {
        cluster.topic_or_create(&args.name).await?
    } else {
        admin.describe_topic(&args.name).await?
    };
    let durability = fetch_durabilities(&cluster, std::slice::from_ref(&topic)).await?;
    let durability = durability.get(&args.name);

    match args.connection.output {
        OutputFormat::Json => output::print_json(&json!({
            "name": args.name,
            "id": topic.id.map(log::names::format_id),
            "created": was_new,
            "partitions": topic.partitions.len(),
            "replication_factor": replication_factor(&topic),
            "durability": durability,
        }))?,
        OutputFormat::Table => {
            let count = topic.partitions.len();
            let partitions = if count == 1 {
                "partition"
            } else {
                "partitions"
            };
            let durability = durability
                .map(|value| format!(", durability {value}"))
                .unwrap_or_default();
            let verb = if was_new { "created" } else { "found" };
            let name = &args.name;
            output::print(&format!(
                "{verb} topic {name} with {count} {partitions}{durability}\n"
            ))?;
        }
    }
    Ok(())
}

/// Prints a table of the topics, with their `durability` setting. Internal topics appear only with
/// `--internal`.
async fn list(args: &ListTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut topics = Admin::new(&cluster).list_topics().await?;
    topics.retain(|topic| args.internal || !topic.is_internal);
    let durability = fetch_durabilities(&cluster, &topics).await?;
    let mut rows = Rows::new(&[
        "name",
        "partitions",
        "replication factor",
        "durability",
        "internal",
    ]);

    for topic in &topics {
        rows.push([
            json!(*topic.name),
            json!(topic.partitions.len()),
            json!(replication_factor(topic)),
            json!(durability.get(&*topic.name)),
            json!(topic.is_internal),
        ]);
    }

    if rows.is_empty() && args.connection.output == OutputFormat::Table {
        eprintln!("there are no topics; create one with 'walser topic create NAME'");
        return Ok(());
    }
    Ok(rows.print(args.connection.output)?)
}

/// Changes a topic's settings, replication factor and partition count, in this order. A dry run
/// only validates the settings.
async fn alter(args: &AlterTopicArgs, consent: LossConsent) -> Result<(), Failure> {
    let dry_run = consent.dry_run;
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let name = &args.name;
    let topic = match admin.describe_topic(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(suggestions::suggest_similar_topic(&cluster, error).await),
    };
    print_unit_conversions(&args.config);
    let mut applied_changes = Vec::new();
    let mut changes: Vec<(&str, ConfigChange)> = Vec::new();
    for assignment in &args.config {
        changes.push((&assignment.key, ConfigChange::Set(assignment.value.clone())));
        applied_changes.push(format!("{}={}", assignment.key, assignment.value));
    }
    for key in &args.unset {
        changes.push((key, ConfigChange::Delete));
        applied_changes.push(format!("{key} back to its default"));
    }
    // Change settings first: they are validated together, and an invalid one changes nothing.
    if !changes.is_empty() {
        let resource = ConfigResource::topic(name.as_str());
        config::risks::confirm_message_loss(
            &args.connection,
            &cluster,
            &resource,
            &changes,
            consent,
        )
        .await?;
        if dry_run {
            admin.validate_configs(&resource, &changes).await?;
        } else {
            admin.alter_configs(&resource, &changes).await?;
        }
    }
    if super::backlogs::stop_if_dry_run(consent) {
        return Ok(());
    }

    if let Some(factor) = args.replication_factor {
        let command = broker::BalanceCommand::Factor(name.clone(), factor);
        super::balance::send_balancer_command(&args.connection, command).await?;
        applied_changes.push(format!("replication factor {factor}"));
    }
    // Partitions last, because they cannot be taken back.
    if let Some(total) = args.partitions {
        let current_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        if total != current_count {
            admin.create_partitions(name, total).await?;
        }
        applied_changes.push(format!("{total} partitions"));
    }
    if let Some(factor) = args.replication_factor {
        super::balance::wait_for_replication_factor(&admin, args, factor).await?;
    }
    match args.connection.output {
        OutputFormat::Json => {
            output::print_json(&json!({ "name": name, "changed": applied_changes }))?;
        }
        OutputFormat::Table => {
            output::print(&format!(
                "changed topic {name}: {}\n",
                applied_changes.join(", ")
            ))?;
        }
    }
    Ok(())
}

fn replication_factor(topic: &Topic) -> usize {
    topic
        .partitions
        .first()
        .map_or(0, |partition| partition.replicas.len())
}

/// Fetches the setting `durability` of each topic. A topic has none if its broker lacks the
/// setting, or the user may not see its settings.
async fn fetch_durabilities(
    cluster: &Cluster,
    topics: &[Arc<Topic>],
) -> Result<BTreeMap<String, String>, Failure> {
    let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
    match config::fetch_topic_setting(cluster, &names, "durability").await {
        Err(failure) if failure.kind == FailureKind::Denied => Ok(BTreeMap::new()),
        result => result,
    }
}
