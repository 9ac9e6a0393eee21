//! `walser config set`: changes settings of a topic, a group, one broker or all brokers.

use client::{Admin, ConfigChange, ConfigResource, ConfigResourceKind};
use serde_json::json;

use crate::cli::SetArgs;
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::{connect, topics};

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

    let before = admin.describe_configs(&resource, None, false).await?;
    admin.alter_configs(&resource, &changes, args.dry_run).await?;

    let mut rows = Rows::new(&["setting", "from", "to"]);
    for (key, change) in &changes {
        let entry = before.iter().find(|entry| entry.name == *key);
        let to = match change {
            ConfigChange::Set(_) if entry.is_some_and(|entry| entry.is_sensitive) => {
                Some("not shown")
            }
            ConfigChange::Set(value) => Some(value.as_str()),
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
