//! `walser group lag`, and the statistics about groups that `walser top` shows.
//!
//! Offsets are read before the ends of partitions, so a lag is never too small. If a partition does
//! not answer, the lag is unknown and not 0.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{Admin, GroupKind, GroupListing, Isolation, OffsetSpec, TopicPartition};
use env::JoinSet;
use serde_json::json;

use super::offsets::{GroupPositions, explain_unknown_group, fetch_group_offsets, refine_lags};
use crate::cli::connection::ConnectionArgs;
use crate::cli::{LagArgs, OutputFormat};
use crate::failure::{Failure, FailureKind};
use crate::output::Rows;
use crate::verbs::{connect, topics};

const CONCURRENT_GROUPS: usize = 32;
const PARTITIONS_PER_REQUEST: usize = 1000;

/// A number for each partition.
pub(in crate::verbs) type PartitionValues = BTreeMap<TopicPartition, i64>;

/// The offsets of one group in the partitions of one topic.
pub(in crate::verbs) struct TopicProgress {
    pub group: GroupListing,
    pub topic: Arc<str>,
    offsets: GroupPositions,
}

impl TopicProgress {
    pub fn offsets(&self) -> PartitionValues {
        self.offsets
            .iter()
            .map(|(topic_partition, position)| (topic_partition.clone(), position.offset))
            .collect()
    }

    /// The group's lag, summed over the topic's partitions. A lag that the broker has reported wins
    /// over the one computed from the log's offsets. `None` if the lag of any partition is unknown.
    pub fn lag(&self, LogOffsets { starts, ends }: &LogOffsets) -> Option<u64> {
        let lags = self.offsets.iter().map(|(topic_partition, position)| {
            position.lag.or_else(|| {
                Some(compute_lag(
                    position.offset,
                    starts.get(topic_partition).copied(),
                    *ends.get(topic_partition)?,
                ))
            })
        });
        lags.map(|lag| Some(lag?.max(0).unsigned_abs())).sum()
    }
}

/// The lag of `offset` in a partition with the offsets from `start` to `end`. Records that are
/// deleted already do not count.
pub(super) fn compute_lag(offset: i64, start: Option<i64>, end: i64) -> i64 {
    end.saturating_sub(offset.max(start.unwrap_or(0))).max(0)
}

/// Prints the lag of the selected groups in each of their topics, the largest first.
pub(super) async fn run(args: &LagArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let admin = Admin::new(&cluster);
    let mut groups = admin.list_groups().await?;
    if let Some(name) = args
        .names
        .iter()
        .find(|name| groups.iter().all(|group| group.id != **name))
    {
        return Err(explain_unknown_group(name, Failure::not_found(name)));
    }

    groups.retain(|group| args.names.is_empty() || args.names.contains(&group.id));
    let mut all_progress = fetch_progress(&args.connection, &admin, &groups).await?;
    if let Some(name) = &args.topic {
        let topic = topics::require_topic(&cluster, name).await?;
        all_progress.retain(|progress| progress.topic == topic.name);
    }

    let topic_partitions: BTreeSet<_> = all_progress
        .iter()
        .flat_map(|progress| progress.offsets.keys())
        .collect();
    let log_offsets = LogOffsets::fetch(&admin, topic_partitions.into_iter().cloned()).await;
    all_progress.sort_by_cached_key(|progress| progress.lag(&log_offsets).map(Reverse));
    let mut rows = Rows::new(&["group", "state", "topic", "partitions", "lag"]);
    for progress in &all_progress {
        let partitions = json!(progress.offsets.len());
        let lag = json!(progress.lag(&log_offsets));
        rows.push([
            json!(progress.group.id),
            json!(progress.group.state),
            json!(*progress.topic),
            partitions,
            lag,
        ]);
    }

    // A group without offsets still gets a row.
    if args.topic.is_none() {
        let listed_groups: BTreeSet<_> = all_progress
            .iter()
            .map(|progress| &progress.group.id)
            .collect();
        for group in groups
            .iter()
            .filter(|group| !listed_groups.contains(&group.id))
        {
            rows.push([
                json!(group.id),
                json!(group.state),
                json!(null),
                json!(0),
                json!(null),
            ]);
        }
    }

    if rows.is_empty() && args.connection.output == OutputFormat::Table {
        eprintln!("no group has offsets; 'walser topic consume TOPIC --group NAME' commits some");
        return Ok(());
    }
    Ok(rows.print(args.connection.output)?)
}

/// Fetches the offsets of `groups`, split by topic, and sorted by group and topic.
pub(in crate::verbs) async fn fetch_progress(
    connection: &ConnectionArgs,
    admin: &Admin,
    groups: &[GroupListing],
) -> Result<Vec<TopicProgress>, Failure> {
    let mut all_progress = Vec::new();
    for chunk in groups.chunks(CONCURRENT_GROUPS) {
        let requests: JoinSet<_> = chunk
            .iter()
            .map(|group| fetch_group_progress(admin.clone(), group.clone()))
            .collect();
        for result in requests.join_all().await {
            match result {
                // The group was deleted meanwhile, or the user may only list it.
                Err(Failure {
                    kind: FailureKind::NotFound | FailureKind::Denied,
                    ..
                }) => {}
                result => all_progress.extend(result?),
            }
        }
    }

    refine_lags(
        connection,
        all_progress
            .iter_mut()
            .map(|progress: &mut TopicProgress| &mut progress.offsets),
    )
    .await;
    all_progress.sort_by(|a, b| a.group.id.cmp(&b.group.id));
    Ok(all_progress)
}

/// Fetches the offsets of one group, and splits them by topic.
async fn fetch_group_progress(
    admin: Admin,
    group: GroupListing,
) -> Result<Vec<TopicProgress>, Failure> {
    let is_share_group = group
        .kind
        .as_ref()
        .is_some_and(|kind| kind.eq_ignore_ascii_case("share"));
    let kind = if is_share_group {
        GroupKind::Share
    } else {
        GroupKind::Classic
    };
    let mut by_topic = BTreeMap::<_, GroupPositions>::new();
    for (topic_partition, position) in fetch_group_offsets(&admin, &group.id, kind).await? {
        by_topic
            .entry(topic_partition.topic.clone())
            .or_default()
            .insert(topic_partition, position);
    }
    let to_progress = |(topic, offsets)| TopicProgress {
        group: group.clone(),
        topic,
        offsets,
    };
    Ok(by_topic.into_iter().map(to_progress).collect())
}

/// The log start and log end offsets of those partitions that respond now.
pub(in crate::verbs) struct LogOffsets {
    starts: PartitionValues,
    pub ends: PartitionValues,
}

impl LogOffsets {
    /// Fetches the log end offset of each partition, and then the log start offset of those that
    /// have responded.
    pub async fn fetch(
        admin: &Admin,
        topic_partitions: impl Iterator<Item = TopicPartition>,
    ) -> LogOffsets {
        let ends = list_available_offsets(admin, topic_partitions, OffsetSpec::Latest).await;
        LogOffsets {
            starts: list_available_offsets(admin, ends.keys().cloned(), OffsetSpec::Earliest).await,
            ends,
        }
    }
}

/// Looks up the offset `spec` in each partition, without retries. Partitions that do not respond
/// are left out.
async fn list_available_offsets(
    admin: &Admin,
    topic_partitions: impl Iterator<Item = TopicPartition>,
    spec: OffsetSpec,
) -> PartitionValues {
    let queries: Vec<_> = topic_partitions
        .map(|topic_partition| (topic_partition, spec))
        .collect();
    let mut offsets = PartitionValues::new();
    for chunk in queries.chunks(PARTITIONS_PER_REQUEST) {
        let results = admin
            .try_list_offsets(Isolation::ReadUncommitted, chunk)
            .await;
        offsets.extend(
            results
                .into_iter()
                .flatten()
                .filter_map(|listed| Some((listed.topic_partition, listed.offset?.0))),
        );
    }
    offsets
}
