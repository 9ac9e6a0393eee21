//! `walser mqtt import`

use std::path::{Path, PathBuf};

use client::{Admin, ConfigChange, ConfigResource};
use gateway::{Accounts, ImportedAccounts};
use mqtt::mosquitto::{self, Files, Translation};
use serde_json::json;

use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::output;
use crate::verbs::protocols::importing::{self, ImportConsent, InvalidUtf8};
use crate::verbs::recover::NodeClient;

/// The directory of `mosquitto.conf`, in which the files that it names are looked up.
struct ConfigDir<'a>(&'a Path);

impl ConfigDir<'_> {
    /// Finds a file that `mosquitto.conf` names. The files often come from a container or another
    /// machine. So this tries each suffix of `path` below the directory, longest first, before it
    /// tries `path` itself. A path inside the directory is tried first.
    fn locate(&self, path: &str) -> Result<PathBuf, String> {
        let path = path.trim_matches('"');
        let parts = Vec::from_iter(path.split(['/', '\\']).filter(|part| !part.is_empty()));
        let suffix_paths = (0..parts.len()).map(|start| self.0.join(parts[start..].join("/")));
        let is_inside = self
            .0
            .canonicalize()
            .is_ok_and(|dir| Path::new(path).starts_with(dir));
        let mut candidates = is_inside
            .then(|| path.into())
            .into_iter()
            .chain(suffix_paths)
            .chain([path.into()]);
        candidates
            .find(|candidate: &PathBuf| candidate.exists())
            .ok_or_else(|| format!("{path} is missing; copy it beside the configuration"))
    }
}

impl Files for ConfigDir<'_> {
    fn read(&mut self, path: &str) -> Result<String, String> {
        importing::read_text_file(&self.locate(path)?, InvalidUtf8::Replace)
            .map_err(|failure| failure.messages.concat())
    }

    /// Lists the `.conf` files of an `include_dir` in `mosquitto.conf`, sorted by name without
    /// regard to case.
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String> {
        let entries = self
            .locate(directory)?
            .canonicalize()
            .and_then(|dir| dir.read_dir()?.collect::<Result<Vec<_>, _>>());
        let paths = entries
            .map_err(|error| format!("{directory}: {error}"))?
            .into_iter()
            .map(|entry| entry.path());
        let conf_paths = paths.filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "conf")
        });
        let mut conf_files =
            Vec::from_iter(conf_paths.map(|path| path.to_string_lossy().into_owned()));
        conf_files.sort_by_key(|path| path.to_lowercase());
        Ok(conf_files)
    }
}

/// Imports the users and ACLs of a Mosquitto configuration, and prints the flags that give a node
/// the same listeners. A dry run on the broker comes first, to show what would be left out. Also
/// sets `mqtt.drop.denied`, so that denied messages are dropped silently.
pub(super) async fn import(
    file: &Path,
    consent: &ImportConsent,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let config_dir = file
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let Translation {
        accounts,
        settings,
        mut notes,
        needs_login,
        packet_bytes_max,
    } = mosquitto::translate(
        &importing::read_text_file(file, InvalidUtf8::Replace)?,
        &mut ConfigDir(config_dir),
    )
    .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
    let node = NodeClient::connect(connection).await?;
    let mut imported: ImportedAccounts = node
        .call_admin(Accounts {
            is_dry_run: true,
            ..accounts.clone()
        })
        .await?;
    notes.extend(imported.warnings());

    if importing::confirm_import(consent, notes.iter().cloned())? {
        let all_brokers = ConfigResource {
            kind: client::ConfigResourceKind::Broker,
            name: String::new(),
        };
        let change = ConfigChange::Set("true".to_owned());
        Admin::new(&crate::verbs::connect(connection).await?)
            .alter_configs(&all_brokers, &[("mqtt.drop.denied", change)])
            .await.map_err(|error| {
            let mut failure = Failure::from(error);
            failure.messages.push("nothing was changed; setting mqtt.drop.denied needs 'alter-configs' on the cluster".to_owned());
            failure
        })?;
        imported = node.call_admin(accounts).await?;
        if let Some(bytes) = packet_bytes_max {
            raise_message_size_limits(
                connection,
                broker::config::MqttConfig::batch_bytes_for(bytes),
            )
            .await?;
        }
    }

    let mut flags = Vec::from_iter(needs_login.then(|| "--secure".to_owned()));
    flags.extend(
        settings
            .iter()
            .map(|setting| format!("--set {}", output::shell_quote(setting))),
    );
    let flags = flags.join(" ");
    let last_line = if consent.dry_run {
        importing::DRY_RUN_NOTICE
    } else {
        "denied messages are now dropped silently (mqtt.drop.denied)\n"
    };
    let text = format!(
        "{} users and rules added, {} unchanged\nstart each node with: {flags}\n{last_line}",
        imported.added, imported.unchanged
    );
    let report = json!({ "added": imported.added, "unchanged": imported.unchanged, "settings": settings, "secure": needs_login, "notes": notes });
    Ok(output::print_json_or_text(
        connection.output,
        &report,
        &text,
    )?)
}

/// Raises `max.message.bytes` to `bytes` on the existing Kafka topics that MQTT topics map to.
/// Topics that are created later follow `mqtt.max.packet.bytes` by themselves.
async fn raise_message_size_limits(connection: &ConnectionArgs, bytes: u32) -> Result<(), Failure> {
    const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
    let cluster = crate::verbs::connect(connection).await?;
    let admin = Admin::new(&cluster);

    let broker_resource =
        ConfigResource::broker(cluster.info().brokers.first().map_or(0, |broker| broker.id));
    let settings = admin.describe_configs(&broker_resource, None).await?;
    // Compared with an empty value, every mapped topic counts as unmapped.
    let mapped_topics = settings.iter().flat_map(|setting| {
        metadata::unmapped_topics(
            &setting.name,
            setting.value.as_deref().unwrap_or_default(),
            "",
        )
    });
    let existing = cluster.topics().await?;
    let topics = Vec::from_iter(
        mapped_topics.filter(|name| existing.iter().any(|topic| *topic.name == **name)),
    );

    for (topic, limit) in
        crate::verbs::config::fetch_topic_setting(&cluster, &topics, MAX_MESSAGE_BYTES).await?
    {
        if limit.parse().is_ok_and(|limit: u32| limit < bytes) {
            admin
                .alter_configs(
                    &ConfigResource::topic(&topic),
                    &[(MAX_MESSAGE_BYTES, ConfigChange::Set(bytes.to_string()))],
                )
                .await?;
            eprintln!("note: the topic {topic} now has {MAX_MESSAGE_BYTES}={bytes}");
        }
    }
    Ok(())
}
