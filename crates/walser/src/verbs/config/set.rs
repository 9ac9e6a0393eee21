//! `walser config set`: changes settings of a topic, a group, one broker or all brokers.

use std::collections::BTreeMap;

use broker::NodeId;
use client::{Admin, ConfigChange, ConfigResource, ConfigResourceKind};
use gateway::admin::PreviewNodeSetting;
use serde_json::json;

use crate::cli::SetArgs;
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::recover::NodeClient;
use crate::verbs::{connect, topics};

/// Sets and unsets settings of a topic, a group, one broker or all brokers, and prints the old and
/// the new value of each.
pub(super) async fn run(args: &SetArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let brokers = cluster.info().brokers;
    let resource = match (&args.topic, &args.group, args.broker) {
        (Some(topic), ..) => {
            ConfigResource::topic(&*topics::require_topic(&cluster, topic).await?.name)
        }
        (_, Some(group), _) => ConfigResource {
            kind: ConfigResourceKind::Group,
            name: group.clone(),
        },
        (.., Some(id)) if brokers.iter().any(|broker| broker.id == id) => {
            ConfigResource::broker(id)
        }
        (.., Some(id)) => {
            return Err(Failure::not_found(format!(
                "no broker with the number {id} is running; 'walser cluster status' lists them"
            )));
        }
        _ => ConfigResource {
            kind: ConfigResourceKind::Broker,
            name: String::new(),
        },
    };
    let set = args.settings.iter().map(|setting| {
        (
            setting.key.as_str(),
            ConfigChange::Set(setting.value.clone()),
        )
    });
    let unset = args
        .unset
        .iter()
        .map(|key| (key.as_str(), ConfigChange::Delete));
    let changes: Vec<_> = set.chain(unset).collect();

    let old_entries = admin.describe_configs(&resource, None).await?;
    // An invalid change is reported before any prompt.
    admin.validate_configs(&resource, &changes).await?;
    super::risks::confirm_message_loss(
        &args.connection,
        &cluster,
        &resource,
        &changes,
        args.consent,
    )
    .await?;
    let overridden_values = find_overridden_settings(args).await?;
    if args.consent.dry_run {
        admin.validate_configs(&resource, &changes).await?;
    } else {
        admin.alter_configs(&resource, &changes).await?;
    }

    let mut rows = Rows::new(&["setting", "from", "to"]);
    for (key, change) in &changes {
        let entry = old_entries.iter().find(|entry| entry.name == *key);
        let new_value = match change {
            ConfigChange::Set(_) if entry.is_some_and(|entry| entry.is_sensitive) => {
                Some("not shown")
            }
            ConfigChange::Set(value) => match overridden_values.get(key) {
                Some(effective_value) => {
                    eprintln!(
                        "{key} has one value for the whole cluster, so this change is not in force; \
                         to apply it, run 'walser config set' for every broker"
                    );
                    Some(effective_value.as_str())
                }
                None => Some(value.as_str()),
            },
            _ => None,
        };
        rows.push([
            json!(key),
            json!(entry.and_then(|entry| entry.value.as_deref())),
            json!(new_value),
        ]);
    }
    rows.print(args.connection.output)?;
    if args.consent.dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    Ok(())
}

/// Finds the settings for `--broker` that will not take effect, because the cluster uses one value
/// for all brokers. Returns each with the value that stays in force.
async fn find_overridden_settings(args: &SetArgs) -> Result<BTreeMap<&str, String>, Failure> {
    let mut overridden = BTreeMap::new();
    let Some(id) = args.broker else {
        return Ok(overridden);
    };
    let node = NodeClient::connect(&args.connection).await?;
    for setting in &args.settings {
        let (key, value) = (setting.key.clone(), setting.value.clone());
        let preview = PreviewNodeSetting {
            node: NodeId(id),
            key,
            value,
        };
        // The outer `None` is from a broker that is not Walser, and the inner one means that the
        // change takes effect.
        let effective_value: Option<Option<String>> = node.call_admin_if_walser(preview).await?;
        overridden.extend(
            effective_value
                .flatten()
                .map(|effective_value| (setting.key.as_str(), effective_value)),
        );
    }
    Ok(overridden)
}
