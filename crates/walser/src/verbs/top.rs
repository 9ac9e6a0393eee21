//! `walser top`: rates of topics and groups, as the difference between two samples.
//!
//! A sample holds the ends and sizes of partitions and the offsets of groups, which every
//! Kafka-compatible broker reports. A partition counts only if both samples have it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use client::{Admin, Cluster, Topic, TopicPartition};
use serde_json::{Value, json};

use super::group::lag::{self, Bounds, ByPartition, TopicProgress};
use super::topics::topic_partitions;
use super::{StopSignals, connect};
use crate::cli::remote::Remote;
use crate::cli::{OutputFormat, TopArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, thousands};
use crate::units::per_second;

#[env::boxed(?Send)]
pub(crate) async fn run(args: &TopArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let mut signals = StopSignals::listen()?;
    tokio::select! {
        result = watch(args, &cluster) => result,
        () = signals.asked() => Ok(()),
    }
}

/// Samples the cluster every `--interval` and prints the rates since the last sample, `--count` times or without end.
async fn watch(args: &TopArgs, cluster: &Cluster) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let mut before = Sample::take(&args.remote, cluster, prefix).await?;
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        env::clock::sleep(args.interval).await;
        match Sample::take(&args.remote, cluster, prefix).await {
            Ok(now) => {
                let is_table = args.remote.output == OutputFormat::Table;
                if is_table && std::io::stdout().is_terminal() && args.count != Some(1) {
                    output::clear_screen()?;
                }
                output::print(&Update { args, before: &before, now: &now }.text(cluster))?;
                before = now;
            }
            // People watch a cluster while its nodes restart.
            Err(failure) if args.count.is_none() => {
                eprintln!("no update: {}", output::harmless(&failure.lines.join("; ")));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// The offsets and sizes of all shown partitions and groups at one moment.
struct Sample {
    at: Duration,
    topics: Vec<Arc<Topic>>,
    bounds: Bounds,
    /// The bytes of the largest replica. Empty if the user may not see the disks.
    sizes: ByPartition,
    readings: Vec<TopicProgress>,
}

impl Sample {
    /// Samples the offsets and sizes of the topics that begin with `prefix`, and the offsets of their groups.
    async fn take(remote: &Remote, cluster: &Cluster, prefix: &str) -> Result<Sample, Failure> {
        let admin = Admin::new(cluster);
        let mut topics = admin.list_topics().await?;
        topics.retain(|topic| !topic.is_internal && topic.name.starts_with(prefix));
        let mut readings = lag::readings(remote, &admin, &admin.list_groups().await?).await?;
        readings.retain(|reading| reading.topic.starts_with(prefix));

        let at = cluster.env().clock.monotonic();
        let bounds =
            Bounds::of(&admin, topics.iter().flat_map(|topic| topic_partitions(topic))).await;
        let mut sizes = ByPartition::new();
        for replica in admin.log_dirs().await.into_iter().flatten().flat_map(|dir| dir.replicas) {
            let size = sizes.entry(replica.place).or_default();
            *size = replica.bytes.max(*size);
        }
        Ok(Sample { at, topics, bounds, sizes, readings })
    }
}

/// One screen of output, computed from two samples.
struct Update<'a> {
    args: &'a TopArgs,
    before: &'a Sample,
    now: &'a Sample,
}

impl Update<'_> {
    /// Formats the update as a line of JSON, or as a headline with the tables of topics and groups.
    fn text(&self, cluster: &Cluster) -> String {
        let topics = self.topics();
        let groups = self.groups();
        let all = self.now.bounds.ends.keys().cloned();
        let rate = self.rate(all, &self.before.bounds.ends, &self.now.bounds.ends).unwrap_or(0);
        let brokers = cluster.info().brokers.len();

        if self.is_json() {
            let update = json!({
                "timestamp": cluster.env().clock.wall_ms(),
                "brokers": brokers,
                "records_per_s": rate,
                "topics": topics.json(),
                "groups": groups.json(),
            });
            return format!("{update}\n");
        }

        format!(
            "brokers {brokers}, topics {}, records per second {}\n\n{}\n{}\n",
            self.now.topics.len(),
            thousands(rate),
            topics.table(),
            groups.table(),
        )
    }

    /// Builds the table of topics with their write rates and sizes, the busiest first.
    fn topics(&self) -> Rows {
        let Update { before, now, .. } = self;
        let mut figures = Vec::new();
        for topic in &now.topics {
            let size =
                topic_partitions(topic).map(|it| Some(now.sizes.get(&it)?.unsigned_abs())).sum();
            figures.push((
                topic,
                self.rate(topic_partitions(topic), &before.bounds.ends, &now.bounds.ends),
                size,
            ));
        }

        figures.sort_by_key(|(_, rate, size): &(_, _, Option<u64>)| Reverse((*rate, *size)));
        let mut rows = Rows::new(&["topic", "partitions", "records per s", "bytes per s", "size"]);
        for (topic, rate, size) in figures.into_iter().take(self.rows_max()) {
            rows.push([
                json!(*topic.name),
                json!(topic.partitions.len()),
                self.cell(rate, thousands),
                self.cell(
                    self.rate(topic_partitions(topic), &before.sizes, &now.sizes),
                    output::size,
                ),
                self.cell(size, output::size),
            ]);
        }
        rows
    }

    /// Builds the table with each group's consumption rate and lag in each of its topics, the largest lag first.
    fn groups(&self) -> Rows {
        let Update { before, now, .. } = self;
        let earlier: BTreeMap<_, _> =
            before.readings.iter().map(|it| ((&it.group.id, &it.topic), it)).collect();
        let mut lags: Vec<_> = now.readings.iter().map(|it| (it, it.lag(&now.bounds))).collect();
        lags.sort_by_key(|(_, lag)| Reverse(*lag));

        let mut rows = Rows::new(&["group", "state", "topic", "records per s", "lag"]);
        for (it, lag) in lags.into_iter().take(self.rows_max()) {
            let offsets = it.offsets();
            let rate = earlier.get(&(&it.group.id, &it.topic)).and_then(|earlier| {
                self.rate(offsets.keys().cloned(), &earlier.offsets(), &offsets)
            });
            let rate = self.cell(rate, thousands);
            let lag = self.cell(lag, thousands);
            rows.push([json!(it.group.id), json!(it.group.state), json!(*it.topic), rate, lag]);
        }
        rows
    }

    /// The growth per second from `before` to `now`, summed over the partitions. A number that fell, as after retention or a seek, adds
    /// nothing. `None` if no partition is in both.
    fn rate(
        &self,
        topic_partitions: impl Iterator<Item = TopicPartition>,
        before: &ByPartition,
        now: &ByPartition,
    ) -> Option<u64> {
        let changes =
            topic_partitions.filter_map(|it| Some(now.get(&it)?.saturating_sub(*before.get(&it)?)));
        let growth = changes.map(|it| it.max(0).unsigned_abs()).reduce(u64::saturating_add)?;
        Some(per_second(growth, self.now.at.saturating_sub(self.before.at)))
    }

    fn cell(&self, number: Option<u64>, for_people: fn(u64) -> String) -> Value {
        if self.is_json() { json!(number) } else { json!(number.map(for_people)) }
    }

    fn rows_max(&self) -> usize {
        if self.is_json() { usize::MAX } else { self.args.rows }
    }

    fn is_json(&self) -> bool {
        self.args.remote.output == OutputFormat::Json
    }
}
