//! `walser group lag`, and the figures about groups that `walser top` shows.
//!
//! Offsets are read before the ends of partitions, so a lag is never too small. If a partition does not
//! answer, the lag is unknown and not 0.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{Admin, GroupKind, GroupListing, Isolation, OffsetSpec, TopicPartition};
use env::JoinSet;
use serde_json::json;

use super::standing::{OffsetsAndLags, count_in_messages, standing, unknown};
use crate::cli::remote::Remote;
use crate::cli::{LagArgs, OutputFormat};
use crate::failure::{ExitMeaning, Failure};
use crate::output::Rows;
use crate::verbs::{connect, topics};

const GROUPS_AT_ONCE: usize = 32;
const PARTITIONS_PER_REQUEST: usize = 1000;

/// A number for each partition.
pub(in crate::verbs) type ByPartition = BTreeMap<TopicPartition, i64>;

/// The offsets of one group in the partitions of one topic.
pub(in crate::verbs) struct TopicProgress {
    pub group: GroupListing,
    pub topic: Arc<str>,
    offsets: OffsetsAndLags,
}

impl TopicProgress {
    pub fn offsets(&self) -> ByPartition {
        self.offsets
            .iter()
            .map(|(topic_partition, (offset, _))| (topic_partition.clone(), *offset))
            .collect()
    }

    /// The group's lag, summed over the topic's partitions. `None` if the lag of any partition is unknown.
    pub fn lag(&self, Bounds { starts, ends }: &Bounds) -> Option<u64> {
        let lags = self.offsets.iter().map(|(topic_partition, (offset, reported))| {
            reported.or_else(|| {
                Some(lag_of(
                    *offset,
                    starts.get(topic_partition).copied(),
                    *ends.get(topic_partition)?,
                ))
            })
        });
        lags.map(|lag| Some(lag?.max(0).unsigned_abs())).sum()
    }
}

/// The lag of `offset` in a partition with the offsets from `start` to `end`. Records that are deleted already do not count.
pub(super) fn lag_of(offset: i64, start: Option<i64>, end: i64) -> i64 {
    end.saturating_sub(offset.max(start.unwrap_or(0))).max(0)
}

/// Prints the lag of the selected groups in each of their topics, the largest first.
pub(super) async fn run(args: &LagArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let admin = Admin::new(&cluster);
    let mut groups = admin.list_groups().await?;
    if let Some(name) = args.names.iter().find(|name| groups.iter().all(|it| it.id != **name)) {
        return Err(unknown(name, Failure::not_found(name)));
    }

    groups.retain(|group| args.names.is_empty() || args.names.contains(&group.id));
    let mut readings = readings(&args.remote, &admin, &groups).await?;
    if let Some(name) = &args.topic {
        let topic = topics::existing(&cluster, name).await?;
        readings.retain(|reading| reading.topic == topic.name);
    }

    let topic_partitions: BTreeSet<_> = readings.iter().flat_map(|it| it.offsets.keys()).collect();
    let bounds = Bounds::of(&admin, topic_partitions.into_iter().cloned()).await;
    readings.sort_by_cached_key(|reading| reading.lag(&bounds).map(Reverse));
    let mut rows = Rows::new(&["group", "state", "topic", "partitions", "lag"]);
    for it in &readings {
        let partitions = json!(it.offsets.len());
        let lag = json!(it.lag(&bounds));
        rows.push([json!(it.group.id), json!(it.group.state), json!(*it.topic), partitions, lag]);
    }

    if args.topic.is_none() {
        let shown: BTreeSet<_> = readings.iter().map(|it| &it.group.id).collect();
        for it in groups.iter().filter(|group| !shown.contains(&group.id)) {
            rows.push([json!(it.id), json!(it.state), json!(null), json!(0), json!(null)]);
        }
    }

    if rows.is_empty() && args.remote.output == OutputFormat::Table {
        eprintln!("no group has offsets; 'walser topic consume TOPIC --group NAME' commits some");
        return Ok(());
    }
    Ok(rows.print(args.remote.output)?)
}

/// The offsets of the groups, sorted by group and topic.
pub(in crate::verbs) async fn readings(
    remote: &Remote,
    admin: &Admin,
    groups: &[GroupListing],
) -> Result<Vec<TopicProgress>, Failure> {
    let mut all = Vec::new();
    for some in groups.chunks(GROUPS_AT_ONCE) {
        let asking: JoinSet<_> =
            some.iter().map(|it| of_group(admin.clone(), it.clone())).collect();
        for answer in asking.join_all().await {
            match answer {
                // The group was deleted meanwhile, or the user may only list it.
                Err(Failure { meaning: ExitMeaning::NotFound | ExitMeaning::Denied, .. }) => {}
                answer => all.extend(answer?),
            }
        }
    }

    count_in_messages(remote, all.iter_mut().map(|it: &mut TopicProgress| &mut it.offsets)).await;
    all.sort_by(|a, b| a.group.id.cmp(&b.group.id));
    Ok(all)
}

/// Fetches the offsets of one group, and splits them by topic.
async fn of_group(admin: Admin, group: GroupListing) -> Result<Vec<TopicProgress>, Failure> {
    let is_shared = group.kind.as_ref().is_some_and(|kind| kind.eq_ignore_ascii_case("share"));
    let kind = if is_shared { GroupKind::Share } else { GroupKind::Classic };
    let mut by_topic = BTreeMap::<_, OffsetsAndLags>::new();
    for (topic_partition, at) in standing(&admin, &group.id, kind).await? {
        by_topic.entry(topic_partition.topic.clone()).or_default().insert(topic_partition, at);
    }
    let reading = |(topic, offsets)| TopicProgress { group: group.clone(), topic, offsets };
    Ok(by_topic.into_iter().map(reading).collect())
}

/// The log start and log end offsets of those partitions that answer now.
pub(in crate::verbs) struct Bounds {
    starts: ByPartition,
    pub ends: ByPartition,
}

impl Bounds {
    pub async fn of(
        admin: &Admin,
        topic_partitions: impl Iterator<Item = TopicPartition>,
    ) -> Bounds {
        let ends = list(admin, topic_partitions, OffsetSpec::Latest).await;
        Bounds { starts: list(admin, ends.keys().cloned(), OffsetSpec::Earliest).await, ends }
    }
}

/// Looks up the offset `spec` in each partition, without retries. Partitions that do not answer are left out.
async fn list(
    admin: &Admin,
    topic_partitions: impl Iterator<Item = TopicPartition>,
    spec: OffsetSpec,
) -> ByPartition {
    let wanted: Vec<_> = topic_partitions.map(|topic_partition| (topic_partition, spec)).collect();
    let mut offsets = ByPartition::new();
    for some in wanted.chunks(PARTITIONS_PER_REQUEST) {
        let found = admin.list_offsets_now(Isolation::ReadUncommitted, some).await;
        offsets.extend(found.into_iter().flatten().filter_map(|it| Some((it.place, it.offset?.0))));
    }
    offsets
}
