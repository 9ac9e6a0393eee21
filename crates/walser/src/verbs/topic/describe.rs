//! `walser topic describe`: shows a topic and the state of each partition.
//!
//! The command does not wait for partitions. One that does not answer is shown as offline, with the
//! reason as far as the cluster knows it: Metadata reports missing leaders and offline replicas,
//! ListOffsets reports unreadable logs, and DescribeLogDirs names the failed log directory. Kafka's
//! protocol cannot report damaged ranges; `walser dump` shows them on the broker's machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::config::acknowledgement;
use client::{
    Admin, ClientError, Cluster, ConfigResource, Isolation, LogDir, OffsetSpec, Partition, Topic,
    TopicPartition,
};
use serde_json::{Value, json};

use crate::cli::{DescribeTopicsArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::topics::names;
use crate::verbs::waiting::Backlogs;
use crate::verbs::{connect, similar};

/// Prints a description of each named topic. A failure for one topic does not stop the others.
pub(super) async fn run(args: &DescribeTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let mut failures = Vec::new();
    let mut documents = Vec::new();
    for name in names(&args.names) {
        match describe(&args.remote, &cluster, name).await {
            Ok(description) => match args.remote.output {
                OutputFormat::Json => documents.push(description.json()),
                OutputFormat::Table => output::print(&description.text())?,
            },
            Err(failure) => failures.push(failure),
        }
    }

    if args.remote.output == OutputFormat::Json {
        output::print_json(&Value::Array(documents))?;
    }
    Failure::all(failures)
}

struct Description {
    topic: Arc<Topic>,
    durability: Option<String>,
    /// What an acknowledgement means with this durability.
    acknowledged: Option<String>,
    /// The mirror that keeps the topic read-only.
    mirror: Option<String>,
    /// Settings made on the topic itself.
    settings: BTreeMap<String, String>,
    readers: Backlogs,
    partitions: Rows,
    /// Why partitions are not online or lack a replica, by partition number.
    reasons: Vec<(i32, String)>,
}

/// Whether a partition can be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Online,
    /// It can be read but not written.
    ReadOnly,
    Offline,
}

impl State {
    const fn text(self) -> &'static str {
        match self {
            State::Online => "online",
            State::ReadOnly => "read only",
            State::Offline => "offline",
        }
    }
}

/// Collects a topic's settings, its consumers, and the state and offsets of each partition, with the reason for each that is not online.
async fn describe(
    remote: &crate::cli::remote::Remote,
    cluster: &Cluster,
    name: &str,
) -> Result<Description, Failure> {
    let admin = Admin::new(cluster);
    let topic = match admin.describe_topic(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(similar::explain(cluster, error).await),
    };
    let with_documentation = false;
    let entries =
        admin.describe_configs(&ConfigResource::topic(name), None, with_documentation).await?;
    let value = |key: &str| entries.iter().find(|e| e.name == key).and_then(|e| e.value.clone());
    let durability = value("durability");
    let bound = |key: &str| value(key).unwrap_or_default();
    let acknowledged = durability
        .as_deref()
        .and_then(|how| acknowledgement(how, &bound("flush.messages"), &bound("flush.ms")));
    // A leader that has just moved is no reason to call its partition offline.
    let moved_by = env::clock::Deadline::after(LEADER_MOVES_WITHIN);
    let mut topic = topic;
    let mut starts = offsets(&admin, &topic, OffsetSpec::Earliest).await;
    while starts.iter().any(is_leader_moving) && !moved_by.has_passed() {
        env::clock::sleep(LEADER_MOVES_WITHIN / 20).await;
        topic = admin.describe_topic(name).await?;
        starts = offsets(&admin, &topic, OffsetSpec::Earliest).await;
    }
    let ends = offsets(&admin, &topic, OffsetSpec::Latest).await;
    let columns =
        &["partition", "state", "leader", "replicas", "in sync", "start", "end", "records"];

    let mut partitions = Rows::new(columns);
    let mut not_online = Vec::new();
    for ((partition, start), end) in topic.partitions.iter().zip(starts).zip(ends) {
        let (state, refusal) = match (start.as_ref().err(), partition.leader) {
            (Some(error), _) => (State::Offline, Some(error.clone())),
            (None, Some(leader)) if partition.offline.contains(&leader) => (State::ReadOnly, None),
            (None, _) => (State::Online, None),
        };
        if state != State::Online {
            not_online.push((partition, state, refusal));
        }

        let start = start.ok().flatten();
        let end = end.ok().flatten();
        partitions.push([
            json!(partition.id),
            json!(state.text()),
            json!(partition.leader),
            json!(partition.replicas),
            json!(partition.isr),
            json!(start),
            json!(end),
            json!(start.zip(end).map(|(start, end)| end - start)),
        ]);
    }

    // If log directories cannot be listed, the reason only has less detail.
    let dirs =
        if not_online.is_empty() { Vec::new() } else { admin.log_dirs().await.unwrap_or_default() };
    let reason = |(partition, state, refusal): (&Partition, State, Option<ClientError>)| {
        (partition.id, reason(&topic, partition, state, refusal.as_ref(), &dirs))
    };
    let mut reasons: Vec<_> = not_online.into_iter().map(reason).collect();
    reasons.extend(removed_replicas(&admin, &topic).await);

    // Source 1 is the topic itself.
    let overrides = entries.iter().filter(|entry| entry.source == 1);
    let settings =
        overrides.map(|e| (e.name.clone(), e.value.clone().unwrap_or_default())).collect();
    #[cfg(feature = "mirror")]
    let mirror = crate::verbs::mirror::of_topic(cluster, name).await;
    #[cfg(not(feature = "mirror"))]
    let mirror = None;
    let readers = Backlogs::of_topic(remote, name).await;
    Ok(Description {
        topic,
        readers,
        durability,
        acknowledged,
        mirror,
        settings,
        partitions,
        reasons,
    })
}

/// Names each replica whose node has left the cluster. It stays listed until another node can take its place.
async fn removed_replicas(admin: &Admin, topic: &Topic) -> Vec<(i32, String)> {
    if topic.partitions.iter().all(|partition| partition.isr.len() == partition.replicas.len()) {
        return Vec::new();
    }
    let Ok(cluster) = admin.nodes().await else { return Vec::new() };

    let mut notes = Vec::new();
    for partition in &topic.partitions {
        for node in &partition.replicas {
            if cluster.brokers.iter().all(|(member, _)| member.id != *node) {
                let note = format!("node {node} was removed; its replica waits for another node");
                notes.push((partition.id, note));
            }
        }
    }
    notes
}

/// How long a new leader may take to learn of its role.
const LEADER_MOVES_WITHIN: std::time::Duration = std::time::Duration::from_secs(2);

fn is_leader_moving(found: &Result<Option<i64>, ClientError>) -> bool {
    use wire::ErrorCode::{
        FencedLeaderEpoch, NotLeaderOrFollower, OffsetNotAvailable, UnknownLeaderEpoch,
    };
    matches!(
        found.as_ref().err().and_then(ClientError::code),
        Some(NotLeaderOrFollower | FencedLeaderEpoch | UnknownLeaderEpoch | OffsetNotAvailable)
    )
}

/// The offset of each partition, or the error that prevented the lookup.
async fn offsets(
    admin: &Admin,
    topic: &Topic,
    spec: OffsetSpec,
) -> Vec<Result<Option<i64>, ClientError>> {
    let topic_partition =
        |partition: &Partition| TopicPartition::new(topic.name.clone(), partition.id);
    let wanted: Vec<_> = topic.partitions.iter().map(|p| (topic_partition(p), spec)).collect();
    let found = admin.list_offsets_now(Isolation::ReadUncommitted, &wanted).await;
    found.into_iter().map(|listed| Ok(listed?.offset.map(|offset| offset.0))).collect()
}

/// Explains why a partition is not online. Names the failed log directory among `dirs` if there is one, and otherwise quotes the
/// broker's `refusal`.
fn reason(
    topic: &Topic,
    partition: &Partition,
    state: State,
    refusal: Option<&ClientError>,
    dirs: &[LogDir],
) -> String {
    let is_failed_at_replica =
        |dir: &&LogDir| dir.error.is_some() && partition.replicas.contains(&dir.broker);
    let holds = |dir: &LogDir| {
        let is_this_partition = |topic_partition: &TopicPartition| {
            topic_partition.topic == topic.name && topic_partition.partition == partition.id
        };
        dir.replicas.iter().any(|replica| is_this_partition(&replica.place))
    };

    // A directory that failed while running still lists its replicas. A missing one does not.
    let failed: Vec<&LogDir> = dirs.iter().filter(is_failed_at_replica).collect();
    let known = failed.iter().filter(|dir| holds(dir)).copied().collect::<Vec<_>>();
    let missing = failed.iter().filter(|dir| dir.replicas.is_empty()).copied().collect::<Vec<_>>();
    let named = if known.is_empty() { missing } else { known };
    let paths: Vec<String> =
        named.iter().map(|dir| format!("{} of broker {}", dir.path, dir.broker)).collect();
    let what = match state {
        State::ReadOnly => "it takes no records until the broker is restarted",
        State::Offline | State::Online => "it can be neither read nor written",
    };
    if paths.is_empty() {
        let said = refusal.map(|error| format!(": {error}")).unwrap_or_default();
        return format!("{what}{said}");
    }

    let verb = if let [_] = paths.as_slice() { "failed" } else { "failed, one of which has it" };
    format!(
        "{what}: log directory {} {verb}; the broker's log says why, and how to come back",
        paths.join(", ")
    )
}

impl Description {
    fn json(&self) -> Value {
        let reason = |(partition, reason): &(i32, String)| json!({ "partition": partition, "reason": reason });
        let mut document = json!({
            "name": *self.topic.name,
            "id": self.topic.id.map(log::names::id_text),
            "internal": self.topic.is_internal,
            "durability": self.durability,
            "acknowledged": self.acknowledged,
            "settings": self.settings,
            "partitions": self.partitions.json(),
            "problems": self.reasons.iter().map(reason).collect::<Vec<_>>(),
        });
        if !self.readers.items.is_empty() {
            document["readers"] = json!(self.readers.items);
        }
        if let Some(mirror) = &self.mirror {
            document["mirror"] = json!(mirror);
        }
        document
    }

    fn text(&self) -> String {
        let mut text = format!("topic       {}\n", self.topic.name);
        if let Some(id) = self.topic.id {
            text.push_str(&format!("id          {}\n", log::names::id_text(id)));
        }
        if let Some(durability) = &self.durability {
            text.push_str(&format!("durability  {durability}\n"));
        }
        if let Some(acknowledged) = &self.acknowledged {
            text.push_str(&format!("acks        {acknowledged}\n"));
        }
        if let Some(mirror) = &self.mirror {
            let mirror = output::harmless(mirror);
            text.push_str(&format!("mirror      {mirror}; read-only until its promotion\n"));
        }

        let settings: Vec<String> = self.settings.iter().map(|(k, v)| format!("{k}={v}")).collect();
        let settings = if settings.is_empty() { "all default".into() } else { settings.join(" ") };
        text.push_str(&format!("settings    {settings}\n"));
        for line in self.readers.lines() {
            text.push_str(&format!("read by     {line}\n"));
        }

        text.push_str(&format!("\n{}\n", self.partitions.table()));
        for (partition, reason) in &self.reasons {
            text.push_str(&format!("partition {partition}: {reason}\n"));
        }
        text
    }
}
