//! `walser config set`: changes settings of a topic, a group, one broker or all brokers.

use std::collections::BTreeMap;

use broker::NodeId;
use client::{Admin, ConfigChange, ConfigResource, ConfigResourceKind};
use gateway::admin::PreviewNodeSetting;
use serde_json::json;

use crate::cli::SetArgs;
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::recover::Node;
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
    // An invalid change is reported before any question.
    let validate_only = true;
    admin.alter_configs(&resource, &changes, validate_only).await?;
    super::risks::confirm(&args.remote, &cluster, &resource, &changes, args.consent).await?;
    let overruled = overruled(args).await?;
    admin.alter_configs(&resource, &changes, args.consent.dry_run).await?;

    let mut rows = Rows::new(&["setting", "from", "to"]);
    for (key, change) in &changes {
        let entry = before.iter().find(|entry| entry.name == *key);
        let to = match change {
            ConfigChange::Set(_) if entry.is_some_and(|entry| entry.is_sensitive) => {
                Some("not shown")
            }
            ConfigChange::Set(value) => match overruled.get(key) {
                Some(kept) => {
                    eprintln!(
                        "{key} has one value for the whole cluster, so this change is not in force; \
                         to apply it, run 'walser config set' for every broker"
                    );
                    Some(kept.as_str())
                }
                None => Some(value.as_str()),
            },
            _ => None,
        };
        rows.push([json!(key), json!(entry.and_then(|entry| entry.value.as_deref())), json!(to)]);
    }
    rows.print(args.remote.output)?;
    if args.consent.dry_run {
        eprintln!("nothing was changed: --dry-run");
    }
    Ok(())
}

/// The settings for one broker that have one value for the whole cluster, each with the value that stays in force.
async fn overruled(args: &SetArgs) -> Result<BTreeMap<&str, String>, Failure> {
    let mut overruled = BTreeMap::new();
    let Some(id) = args.broker else { return Ok(overruled) };
    let node = Node::reach(&args.remote).await?;
    for setting in &args.settings {
        let (key, value) = (setting.key.clone(), setting.value.clone());
        let preview = PreviewNodeSetting { node: NodeId(id), key, value };
        let kept: Option<Option<String>> = node.administer_if_walser(preview).await?;
        overruled.extend(kept.flatten().map(|kept| (setting.key.as_str(), kept)));
    }
    Ok(overruled)
}
