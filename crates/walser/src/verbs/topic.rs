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

use super::{config, connect, consume, produce, similar};
use crate::cli::preview::{LossConsent, WithConsent};
use crate::cli::{
    AlterTopicArgs, Assignment, CreateTopicArgs, ListTopicsArgs, OutputFormat, TopicVerb,
};
use crate::failure::{ExitMeaning, Failure};
use crate::output::{self, Rows};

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
            consume::run(&args.with_short_format().map_err(Failure::usage)?).await
        }
        TopicVerb::Copy(args) => copy::run(&args).await,
        TopicVerb::Recover(args) => super::recover::topic::run(&args).await,
    }
}

/// Prints the numbers that durations and sizes were converted to.
fn print_converted(settings: &[Assignment]) {
    for Assignment { key, value, given } in settings {
        if let Some(given) = given {
            eprintln!("{key}={value} ({given})");
        }
    }
}

/// Creates a topic, and prints its partition count and durability. With `--if-not-exists`, an existing topic is no error.
async fn create(args: &CreateTopicArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let topic = NewTopic {
        name: args.name.clone(),
        partitions: args.partitions,
        replication_factor: args.replication_factor,
        configs: args.config.iter().map(|c| (c.key.clone(), c.value.clone())).collect(),
    };

    print_converted(&args.config);
    let validate_only = false;
    let was_new = match admin.create_topic(&topic, validate_only).await {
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
    let found = if was_new {
        cluster.topic_or_create(&args.name).await?
    } else {
        admin.describe_topic(&args.name).await?
    };
    let durability = durabilities(&cluster, std::slice::from_ref(&found)).await?;
    let durability = durability.get(&args.name);

    match args.remote.output {
        OutputFormat::Json => output::print_json(&json!({
            "name": args.name,
            "id": found.id.map(log::names::id_text),
            "created": was_new,
            "partitions": found.partitions.len(),
            "replication_factor": replication_factor(&found),
            "durability": durability,
        }))?,
        OutputFormat::Table => {
            let count = found.partitions.len();
            let partitions = if count == 1 { "partition" } else { "partitions" };
            let durability = durability.map(|d| format!(", durability {d}")).unwrap_or_default();
            let verb = if was_new { "created" } else { "found" };
            let name = &args.name;
            output::print(&format!("{verb} topic {name} with {count} {partitions}{durability}\n"))?;
        }
    }
    Ok(())
}

async fn list(args: &ListTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let mut topics = Admin::new(&cluster).list_topics().await?;
    topics.retain(|topic| args.internal || !topic.is_internal);
    let durability = durabilities(&cluster, &topics).await?;
    let mut rows =
        Rows::new(&["name", "partitions", "replication factor", "durability", "internal"]);

    for topic in &topics {
        rows.push([
            json!(*topic.name),
            json!(topic.partitions.len()),
            json!(replication_factor(topic)),
            json!(durability.get(&*topic.name)),
            json!(topic.is_internal),
        ]);
    }

    if rows.is_empty() && args.remote.output == OutputFormat::Table {
        eprintln!("there are no topics; create one with 'walser topic create NAME'");
        return Ok(());
    }
    Ok(rows.print(args.remote.output)?)
}

/// Changes a topic's settings, replication factor and partition count, in this order. A dry run only validates the settings.
async fn alter(args: &AlterTopicArgs, consent: LossConsent) -> Result<(), Failure> {
    let dry_run = consent.dry_run;
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let name = &args.name;
    let topic = match admin.describe_topic(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(similar::explain(&cluster, error).await),
    };
    print_converted(&args.config);
    let mut done = Vec::new();
    let mut changes: Vec<(&str, ConfigChange)> = Vec::new();
    for assignment in &args.config {
        changes.push((&assignment.key, ConfigChange::Set(assignment.value.clone())));
        done.push(format!("{}={}", assignment.key, assignment.value));
    }
    for key in &args.unset {
        changes.push((key, ConfigChange::Delete));
        done.push(format!("{key} back to its default"));
    }
    // Change settings first: they are validated together, and an invalid one changes nothing.
    if !changes.is_empty() {
        let resource = ConfigResource::topic(name.as_str());
        config::risks::confirm(&args.remote, &cluster, &resource, &changes, consent).await?;
        admin.alter_configs(&resource, &changes, dry_run).await?;
    }
    if super::waiting::ends_as_dry_run(dry_run) {
        return Ok(());
    }

    if let Some(factor) = args.replication_factor {
        let command = broker::BalanceCommand::Factor(name.clone(), factor);
        super::balance::steer_balancer(&args.remote, command).await?;
        done.push(format!("replication factor {factor}"));
    }
    // Partitions last, because they cannot be taken back.
    if let Some(total) = args.partitions {
        let has = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        if total != has {
            admin.create_partitions(name, total).await?;
        }
        done.push(format!("{total} partitions"));
    }
    if let Some(factor) = args.replication_factor {
        super::balance::await_factor(&admin, args, factor).await?;
    }
    match args.remote.output {
        OutputFormat::Json => output::print_json(&json!({ "name": name, "changed": done }))?,
        OutputFormat::Table => {
            output::print(&format!("changed topic {name}: {}\n", done.join(", ")))?;
        }
    }
    Ok(())
}

fn replication_factor(topic: &Topic) -> usize {
    topic.partitions.first().map_or(0, |partition| partition.replicas.len())
}

/// The durability of each topic. A topic has none if its broker lacks the setting, or the user may not see its settings.
async fn durabilities(
    cluster: &Cluster,
    topics: &[Arc<Topic>],
) -> Result<BTreeMap<String, String>, Failure> {
    let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
    match config::topic_values(cluster, &names, "durability").await {
        Err(failure) if failure.meaning == ExitMeaning::Denied => Ok(BTreeMap::new()),
        outcome => outcome,
    }
}
