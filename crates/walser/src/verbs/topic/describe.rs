//! `walser topic describe`: shows a topic and the state of each partition.
//!
//! The command does not wait for partitions. One that does not answer is shown as offline, with the
//! reason as far as the cluster knows it: Metadata reports missing leaders and offline replicas,
//! ListOffsets reports unreadable logs, and DescribeLogDirs names the failed log directory. Kafka's
//! protocol cannot report damaged ranges; `walser dump` shows them on the broker's machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::config::describe_acknowledgement;
use client::{
    Admin, ClientError, Cluster, ConfigResource, Isolation, LogDir, OffsetSpec, Partition, Topic,
    TopicPartition,
};
use serde_json::{Value, json};

use crate::cli::{DescribeTopicsArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::backlogs::Backlogs;
use crate::verbs::topics::split_names;
use crate::verbs::{connect, suggestions};

/// Prints a description of each named topic. A failure for one topic does not stop the others.
pub(super) async fn run(args: &DescribeTopicsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut failures = Vec::new();
    let mut documents = Vec::new();
    for name in split_names(&args.names) {
        match describe_topic(&args.connection, &cluster, name).await {
            Ok(description) => match args.connection.output {
                OutputFormat::Json => documents.push(description.to_json()),
                OutputFormat::Table => output::print(&description.to_text())?,
            },
            Err(failure) => failures.push(failure),
        }
    }

    if args.connection.output == OutputFormat::Json {
        output::print_json(&Value::Array(documents))?;
    }
    Failure::combine(failures)
}

struct TopicDescription {
    topic: Arc<Topic>,
    durability: Option<String>,
    /// What an acknowledgement means with this durability.
    ack_guarantee: Option<String>,
    /// The mirror that keeps the topic read-only.
    mirror: Option<String>,
    /// Settings made on the topic itself.
    settings: BTreeMap<String, String>,
    backlogs: Backlogs,
    partitions: Rows,
    /// Why partitions are not online or lack a replica, by partition index.
    problems: Vec<(i32, String)>,
}

/// Whether a partition can be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartitionState {
    Online,
    /// It can be read but not written.
    ReadOnly,
    Offline,
}

impl PartitionState {
    const fn as_str(self) -> &'static str {
        match self {
            PartitionState::Online => "online",
            PartitionState::ReadOnly => "read only",
            PartitionState::Offline => "offline",
        }
    }
}

/// Collects a topic's settings, its consumers, and the state and offsets of each partition, with
/// the reason for each that is not online.
async fn describe_topic(
    connection: &crate::cli::connection::ConnectionArgs,
    cluster: &Cluster,
    name: &str,
) -> Result<TopicDescription, Failure> {
    let admin = Admin::new(cluster);
    let topic = match admin.describe_topic(name).await {
        Ok(topic) => topic,
        Err(error) => return Err(suggestions::suggest_similar_topic(cluster, error).await),
    };
    let entries = admin
        .describe_configs(&ConfigResource::topic(name), None)
        .await?;
    let setting = |key: &str| {
        entries
            .iter()
            .find(|entry| entry.name == key)
            .and_then(|entry| entry.value.clone())
    };
    let durability = setting("durability");
    let flush_limit = |key: &str| setting(key).unwrap_or_default();
    let ack_guarantee = durability.as_deref().and_then(|durability_name| {
        describe_acknowledgement(
            durability_name,
            &flush_limit("flush.messages"),
            &flush_limit("flush.ms"),
        )
    });
    // A leader that has just moved is no reason to call its partition offline.
    let leader_deadline = env::clock::Deadline::after(LEADER_MOVE_TIMEOUT);
    let mut topic = topic;
    let mut starts = try_list_offsets(&admin, &topic, OffsetSpec::Earliest).await;
    while starts.iter().any(is_leader_moving) && !leader_deadline.has_passed() {
        env::clock::sleep(LEADER_MOVE_TIMEOUT / 20).await;
        topic = admin.describe_topic(name).await?;
        starts = try_list_offsets(&admin, &topic, OffsetSpec::Earliest).await;
    }
    let ends = try_list_offsets(&admin, &topic, OffsetSpec::Latest).await;
    let columns = &[
        "partition",
        "state",
        "leader",
        "replicas",
        "in sync",
        "start",
        "end",
        "records",
    ];

    let mut partitions = Rows::new(columns);
    let mut not_online = Vec::new();
    for ((partition, start), end) in topic.partitions.iter().zip(starts).zip(ends) {
        let (state, offset_error) = match (start.as_ref().err(), partition.leader) {
            (Some(error), _) => (PartitionState::Offline, Some(error.clone())),
            (None, Some(leader)) if partition.offline.contains(&leader) => {
                (PartitionState::ReadOnly, None)
            }
            (None, _) => (PartitionState::Online, None),
        };
        if state != PartitionState::Online {
            not_online.push((partition, state, offset_error));
        }

        let start = start.ok().flatten();
        let end = end.ok().flatten();
        partitions.push([
            json!(partition.id),
            json!(state.as_str()),
            json!(partition.leader),
            json!(partition.replicas),
            json!(partition.isr),
            json!(start),
            json!(end),
            json!(start.zip(end).map(|(start, end)| end - start)),
        ]);
    }

    // If log directories cannot be listed, the reason only has less detail.
    let dirs = if not_online.is_empty() {
        Vec::new()
    } else {
        admin.describe_log_dirs().await.unwrap_or_default()
    };
    let explain =
        |(partition, state, offset_error): (&Partition, PartitionState, Option<ClientError>)| {
            (
                partition.id,
                explain_not_online(&topic, partition, state, offset_error.as_ref(), &dirs),
            )
        };
    let mut problems: Vec<_> = not_online.into_iter().map(explain).collect();
    problems.extend(notes_on_removed_replicas(&admin, &topic).await);

    // Source 1 is the topic itself.
    let overrides = entries.iter().filter(|entry| entry.source == 1);
    let settings = overrides
        .map(|entry| (entry.name.clone(), entry.value.clone().unwrap_or_default()))
        .collect();
    #[cfg(feature = "mirror")]
    let mirror = crate::verbs::mirror::mirror_of_topic(cluster, name).await;
    #[cfg(not(feature = "mirror"))]
    let mirror = None;
    let backlogs = Backlogs::fetch_for_topic(connection, name).await;
    Ok(TopicDescription {
        topic,
        backlogs,
        durability,
        ack_guarantee,
        mirror,
        settings,
        partitions,
        problems,
    })
}

/// Returns a note, with its partition index, for each replica whose node has left the cluster. Such
/// a replica stays listed until another node can take its place.
async fn notes_on_removed_replicas(admin: &Admin, topic: &Topic) -> Vec<(i32, String)> {
    // A replica on a removed node is not in sync, so a full ISR saves the request.
    if topic
        .partitions
        .iter()
        .all(|partition| partition.isr.len() == partition.replicas.len())
    {
        return Vec::new();
    }
    let Ok(cluster) = admin.describe_nodes().await else {
        return Vec::new();
    };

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
const LEADER_MOVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Whether an offset look-up has failed only because the partition's leader is changing.
fn is_leader_moving(result: &Result<Option<i64>, ClientError>) -> bool {
    use wire::ErrorCode::{
        FencedLeaderEpoch, NotLeaderOrFollower, OffsetNotAvailable, UnknownLeaderEpoch,
    };
    matches!(
        result.as_ref().err().and_then(ClientError::code),
        Some(NotLeaderOrFollower | FencedLeaderEpoch | UnknownLeaderEpoch | OffsetNotAvailable)
    )
}

/// Looks up the offset `spec` in each partition of `topic`, without retries. Returns the offset or
/// the error of each.
async fn try_list_offsets(
    admin: &Admin,
    topic: &Topic,
    spec: OffsetSpec,
) -> Vec<Result<Option<i64>, ClientError>> {
    let topic_partition =
        |partition: &Partition| TopicPartition::new(topic.name.clone(), partition.id);
    let queries: Vec<_> = topic
        .partitions
        .iter()
        .map(|partition| (topic_partition(partition), spec))
        .collect();
    let results = admin
        .try_list_offsets(Isolation::ReadUncommitted, &queries)
        .await;
    results
        .into_iter()
        .map(|listed| Ok(listed?.offset.map(|offset| offset.0)))
        .collect()
}

/// Explains why a partition is not online. Names the failed log directory among `dirs` if there is
/// one, and otherwise quotes the broker's `offset_error`.
fn explain_not_online(
    topic: &Topic,
    partition: &Partition,
    state: PartitionState,
    offset_error: Option<&ClientError>,
    dirs: &[LogDir],
) -> String {
    let is_failed_at_replica =
        |dir: &&LogDir| dir.error.is_some() && partition.replicas.contains(&dir.broker);
    let has_this_partition = |dir: &LogDir| {
        let is_this_partition = |topic_partition: &TopicPartition| {
            topic_partition.topic == topic.name && topic_partition.partition == partition.id
        };
        dir.replicas
            .iter()
            .any(|replica| is_this_partition(&replica.topic_partition))
    };

    // A directory that failed while running still lists its replicas. A missing one does not.
    let failed_dirs: Vec<&LogDir> = dirs.iter().filter(is_failed_at_replica).collect();
    let dirs_with_partition = failed_dirs
        .iter()
        .filter(|dir| has_this_partition(dir))
        .copied()
        .collect::<Vec<_>>();
    let missing_dirs = failed_dirs
        .iter()
        .filter(|dir| dir.replicas.is_empty())
        .copied()
        .collect::<Vec<_>>();
    let suspects = if dirs_with_partition.is_empty() {
        missing_dirs
    } else {
        dirs_with_partition
    };
    let paths: Vec<String> = suspects
        .iter()
        .map(|dir| format!("{} of broker {}", dir.path, dir.broker))
        .collect();
    let effect = match state {
        PartitionState::ReadOnly => "it takes no records until the broker is restarted",
        PartitionState::Offline | PartitionState::Online => "it can be neither read nor written",
    };
    if paths.is_empty() {
        let cause = offset_error
            .map(|error| format!(": {error}"))
            .unwrap_or_default();
        return format!("{effect}{cause}");
    }

    let verb = if let [_] = paths.as_slice() {
        "failed"
    } else {
        "failed, one of which has it"
    };
    format!(
        "{effect}: log directory {} {verb}; the broker's log says why, and how to come back",
        paths.join(", ")
    )
}

impl TopicDescription {
    /// Converts the description to JSON, for `walser topic describe`.
    fn to_json(&self) -> Value {
        let reason = |(partition, reason): &(i32, String)| json!({ "partition": partition, "reason": reason });
        let mut document = json!({
            "name": *self.topic.name,
            "id": self.topic.id.map(log::names::format_id),
            "internal": self.topic.is_internal,
            "durability": self.durability,
            "acknowledged": self.ack_guarantee,
            "settings": self.settings,
            "partitions": self.partitions.to_json(),
            "problems": self.problems.iter().map(reason).collect::<Vec<_>>(),
        });
        if !self.backlogs.items.is_empty() {
            document["readers"] = json!(self.backlogs.items);
        }
        if let Some(mirror) = &self.mirror {
            document["mirror"] = json!(mirror);
        }
        document
    }

    /// Formats the description for `walser topic describe`: the topic's properties and consumers,
    /// the table of partitions, and their problems.
    fn to_text(&self) -> String {
        let mut text = format!("topic       {}\n", self.topic.name);
        if let Some(id) = self.topic.id {
            text.push_str(&format!("id          {}\n", log::names::format_id(id)));
        }
        if let Some(durability) = &self.durability {
            text.push_str(&format!("durability  {durability}\n"));
        }
        if let Some(ack_guarantee) = &self.ack_guarantee {
            text.push_str(&format!("acks        {ack_guarantee}\n"));
        }
        if let Some(mirror) = &self.mirror {
            let mirror = output::escape_control_chars(mirror);
            text.push_str(&format!(
                "mirror      {mirror}; read-only until its promotion\n"
            ));
        }

        let settings: Vec<String> = self
            .settings
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let settings = if settings.is_empty() {
            "all default".into()
        } else {
            settings.join(" ")
        };
        text.push_str(&format!("settings    {settings}\n"));
        for line in self.backlogs.lines() {
            text.push_str(&format!("read by     {line}\n"));
        }

        text.push_str(&format!("\n{}\n", self.partitions.to_table()));
        for (partition, reason) in &self.problems {
            text.push_str(&format!("partition {partition}: {reason}\n"));
        }
        text
    }
}
