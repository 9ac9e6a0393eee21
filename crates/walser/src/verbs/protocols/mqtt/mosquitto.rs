//! `walser mqtt import`

use std::path::{Path, PathBuf};

use client::{Admin, ConfigChange, ConfigResource};
use gateway::{Accounts, ImportedAccounts};
use mqtt::mosquitto::{self, Files, Translation};
use serde_json::json;

use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output;
use crate::verbs::protocols::importing::{self, ImportConsent};
use crate::verbs::recover::Node;

/// The directory of `mosquitto.conf`, in which the files that it names are looked up.
struct ConfigDir<'a>(&'a Path);

impl ConfigDir<'_> {
    /// Finds a file that `mosquitto.conf` names. The files often come from a container or another machine. So this tries each suffix of
    /// `path` below the directory, longest first, before it tries `path` itself. A path inside the directory is tried first.
    fn find(&self, path: &str) -> Result<PathBuf, String> {
        let path = path.trim_matches('"');
        let parts = Vec::from_iter(path.split(['/', '\\']).filter(|it| !it.is_empty()));
        let ends = (0..parts.len()).map(|from| self.0.join(parts[from..].join("/")));
        let is_inside = self.0.canonicalize().is_ok_and(|it| Path::new(path).starts_with(it));
        let mut all = is_inside.then(|| path.into()).into_iter().chain(ends).chain([path.into()]);
        all.find(|it: &PathBuf| it.exists())
            .ok_or_else(|| format!("{path} is missing; copy it beside the configuration"))
    }
}

impl Files for ConfigDir<'_> {
    fn read(&mut self, path: &str) -> Result<String, String> {
        importing::read(&self.find(path)?, true).map_err(|it| it.lines.concat())
    }

    fn list(&mut self, folder: &str) -> Result<Vec<String>, String> {
        let found = self
            .find(folder)?
            .canonicalize()
            .and_then(|it| it.read_dir()?.collect::<Result<Vec<_>, _>>());
        let paths = found.map_err(|it| format!("{folder}: {it}"))?.into_iter().map(|it| it.path());
        let wanted = paths.filter(|it| it.extension().is_some_and(|it| it == "conf"));
        let mut all = Vec::from_iter(wanted.map(|it| it.to_string_lossy().into_owned()));
        all.sort_by_key(|it| it.to_lowercase());
        Ok(all)
    }
}

/// Imports the users and ACLs of a Mosquitto configuration, and prints the flags that give a node the same listeners.
pub(super) async fn import(
    file: &Path,
    consent: &ImportConsent,
    remote: &Remote,
) -> Result<(), Failure> {
    let folder = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_lossy = true;
    let Translation { accounts, settings, mut notes, needs_login, packet_bytes_max } =
        mosquitto::translate(&importing::read(file, is_lossy)?, &mut ConfigDir(folder))
            .map_err(|it| Failure::usage(format!("{}: {it}", file.display())))?;
    let node = Node::reach(remote).await?;
    let mut done: ImportedAccounts =
        node.administer(Accounts { is_dry_run: true, ..accounts.clone() }).await?;
    notes.extend(done.notes());

    if importing::may_begin(consent, notes.iter().cloned())? {
        let all = ConfigResource { kind: client::ConfigResourceKind::Broker, name: String::new() };
        let change = ConfigChange::Set("true".to_owned());
        let validate_only = false;
        Admin::new(&crate::verbs::connect(remote).await?)
            .alter_configs(&all, &[("mqtt.drop.denied", change)], validate_only)
            .await.map_err(|error| {
            let mut failure = Failure::from(error);
            failure.lines.push("nothing was changed; setting mqtt.drop.denied needs 'alter-configs' on the cluster".to_owned());
            failure
        })?;
        done = node.administer(accounts).await?;
        if let Some(bytes) = packet_bytes_max {
            widen_topics(remote, broker::config::MqttConfig::batch_bytes_for(bytes)).await?;
        }
    }

    let mut flags = Vec::from_iter(needs_login.then(|| "--secure".to_owned()));
    flags.extend(settings.iter().map(|it| format!("--set {}", output::shell_word(it))));
    let flags = flags.join(" ");
    let end = if consent.dry_run {
        importing::DRY_RUN
    } else {
        "denied messages are now dropped silently (mqtt.drop.denied)\n"
    };
    let text = format!(
        "{} users and rules added, {} unchanged\nstart each node with: {flags}\n{end}",
        done.added, done.unchanged
    );
    let report = json!({ "added": done.added, "unchanged": done.unchanged, "settings": settings, "secure": needs_login, "notes": notes });
    Ok(output::report(remote.output, &report, &text)?)
}

/// Raises `max.message.bytes` to `bytes` on the existing topics that MQTT maps to. Topics that are created later follow
/// `mqtt.max.packet.bytes` by themselves.
async fn widen_topics(remote: &Remote, bytes: u32) -> Result<(), Failure> {
    const LIMIT: &str = "max.message.bytes";
    let cluster = crate::verbs::connect(remote).await?;
    let admin = Admin::new(&cluster);

    let node = ConfigResource::broker(cluster.info().brokers.first().map_or(0, |it| it.id));
    let with_documentation = false;
    let settings = admin.describe_configs(&node, None, with_documentation).await?;
    let mapped = settings.iter().flat_map(|it| {
        metadata::unmapped_topics(&it.name, it.value.as_deref().unwrap_or_default(), "")
    });
    let existing = cluster.topics().await?;
    let topics =
        Vec::from_iter(mapped.filter(|name| existing.iter().any(|topic| *topic.name == **name)));

    for (topic, limit) in crate::verbs::config::topic_values(&cluster, &topics, LIMIT).await? {
        if limit.parse().is_ok_and(|limit: u32| limit < bytes) {
            let validate_only = false;
            admin
                .alter_configs(
                    &ConfigResource::topic(&topic),
                    &[(LIMIT, ConfigChange::Set(bytes.to_string()))],
                    validate_only,
                )
                .await?;
            eprintln!("note: the topic {topic} now has {LIMIT}={bytes}");
        }
    }
    Ok(())
}
