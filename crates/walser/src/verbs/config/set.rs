//! `walser config set`: changes settings of a topic, a group, one broker or all brokers.

use broker::config::Source;
use client::{Admin, ConfigChange, ConfigEntry, ConfigResource, ConfigResourceKind};
use serde_json::json;

use crate::cli::SetArgs;
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::{connect, topics};

/// Sets and unsets settings of a topic, a group, one broker or all brokers, and prints the old and the new value of each.
pub(super) async fn run(args: &SetArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let brokers = cluster.info().brokers;
    let resource = match (&args.topic, &args.group, args.broker) {
        (Some(topic), ..) => ConfigResource::topic(&*topics::existing(&cluster, topic).await?.name),
        (_, Some(group), _) => {
            ConfigResource { kind: ConfigResourceKind::Group, name: group.clone() }
        }
        (.., Some(id)) if brokers.iter().any(|broker| broker.id == id) => {
            ConfigResource::broker(id)
        }
        (.., Some(id)) => {
            return Err(Failure::not_found(format!(
                "no broker with the number {id} is running; 'walser cluster status' lists them"
            )));
        }
        _ => ConfigResource { kind: ConfigResourceKind::Broker, name: String::new() },
    };
    let set = args.settings.iter().map(|it| (it.key.as_str(), ConfigChange::Set(it.value.clone())));
    let unset = args.unset.iter().map(|key| (key.as_str(), ConfigChange::Delete));
    let changes: Vec<_> = set.chain(unset).collect();

    let with_documentation = false;
    let before = admin.describe_configs(&resource, None, with_documentation).await?;
    super::risks::warn(&args.remote, &cluster, &resource, &changes).await;
    admin.alter_configs(&resource, &changes, args.dry_run).await?;
    let after = if args.broker.is_some() && !args.dry_run {
        // The change is stored, so a failed read must not fail the command.
        admin.describe_configs(&resource, None, with_documentation).await.unwrap_or_default()
    } else {
        Vec::new()
    };

    let mut rows = Rows::new(&["setting", "from", "to"]);
    for (key, change) in &changes {
        let entry = before.iter().find(|entry| entry.name == *key);
        let to = match change {
            ConfigChange::Set(_) if entry.is_some_and(|entry| entry.is_sensitive) => {
                Some("not shown")
            }
            ConfigChange::Set(value) => match overruled(&after, key) {
                Some(kept) => {
                    eprintln!(
                        "{key} has one value for the whole cluster, so this change is stored but not in force; \
                         to apply it, run 'walser config set' for every broker"
                    );
                    kept.value.as_deref()
                }
                None => Some(value.as_str()),
            },
            _ => None,
        };
        rows.push([json!(key), json!(entry.and_then(|entry| entry.value.as_deref())), json!(to)]);
    }
    rows.print(args.remote.output)?;
    if args.dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    Ok(())
}

/// The broker's entry for `key`, if that is a setting of the whole cluster and the cluster's value has replaced the broker's own.
fn overruled<'a>(entries: &'a [ConfigEntry], key: &str) -> Option<&'a ConfigEntry> {
    // Kafka has no shared settings, and can describe the old value for a moment.
    let is_walser = entries.iter().any(|it| it.name == "walser.version");
    let is_shared = is_walser && metadata::SHARED_SETTINGS.iter().any(|it| it.0 == key);
    let entry = entries.iter().find(|it| it.name == key)?;
    (is_shared && entry.source != Source::DynamicBroker.kafka_number()).then_some(entry)
}
