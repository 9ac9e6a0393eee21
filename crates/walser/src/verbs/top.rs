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

use super::group::lag::{self, LogOffsets, PartitionValues, TopicProgress};
use super::topics::topic_partitions;
use super::{StopSignals, connect};
use crate::cli::connection::ConnectionArgs;
use crate::cli::{OutputFormat, TopArgs};
use crate::failure::Failure;
use crate::output::{self, Rows, format_count};
use crate::units::per_second;

/// Shows the busiest topics and the lag of groups, updated periodically, until a stop signal
/// arrives.
#[env::boxed(?Send)]
pub(crate) async fn run(args: &TopArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut signals = StopSignals::listen()?;
    tokio::select! {
        result = watch(args, &cluster) => result,
        () = signals.recv() => Ok(()),
    }
}

/// Samples the cluster every `--interval` and prints the rates since the last sample, `--count`
/// times or without end.
async fn watch(args: &TopArgs, cluster: &Cluster) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let mut previous = Sample::take(&args.connection, cluster, prefix).await?;
    for _ in 0..args.count.unwrap_or(u64::MAX) {
        env::clock::sleep(args.interval).await;
        match Sample::take(&args.connection, cluster, prefix).await {
            Ok(current) => {
                let is_table = args.connection.output == OutputFormat::Table;
                if is_table && std::io::stdout().is_terminal() && args.count != Some(1) {
                    output::clear_screen()?;
                }
                output::print(
                    &Screen {
                        args,
                        previous: &previous,
                        current: &current,
                    }
                    .render(cluster),
                )?;
                previous = current;
            }
            // People watch a cluster while its nodes restart.
            Err(failure) if args.count.is_none() => {
                eprintln!(
                    "no update: {}",
                    output::escape_control_chars(&failure.messages.join("; "))
                );
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// The offsets and sizes of all shown partitions and groups at one moment.
struct Sample {
    taken_at: Duration,
    topics: Vec<Arc<Topic>>,
    log_offsets: LogOffsets,
    /// The bytes of the largest replica. Empty if the user may not see the disks.
    sizes: PartitionValues,
    group_progress: Vec<TopicProgress>,
}

impl Sample {
    /// Samples the offsets and sizes of the topics that begin with `prefix`, and the offsets of
    /// their groups.
    async fn take(
        connection: &ConnectionArgs,
        cluster: &Cluster,
        prefix: &str,
    ) -> Result<Sample, Failure> {
        let admin = Admin::new(cluster);
        let mut topics = admin.list_topics().await?;
        topics.retain(|topic| !topic.is_internal && topic.name.starts_with(prefix));
        let mut group_progress =
            lag::fetch_progress(connection, &admin, &admin.list_groups().await?).await?;
        group_progress.retain(|progress| progress.topic.starts_with(prefix));

        let taken_at = cluster.env().clock.monotonic();
        let log_offsets = LogOffsets::fetch(
            &admin,
            topics.iter().flat_map(|topic| topic_partitions(topic)),
        )
        .await;
        let mut sizes = PartitionValues::new();
        // A partition's size is that of its largest replica. A user who may not see the disks gets
        // no sizes.
        for replica in admin
            .describe_log_dirs()
            .await
            .into_iter()
            .flatten()
            .flat_map(|dir| dir.replicas)
        {
            let size = sizes.entry(replica.topic_partition).or_default();
            *size = replica.bytes.max(*size);
        }
        Ok(Sample {
            taken_at,
            topics,
            log_offsets,
            sizes,
            group_progress,
        })
    }
}

/// One screen of output, computed from two samples.
struct Screen<'a> {
    args: &'a TopArgs,
    previous: &'a Sample,
    current: &'a Sample,
}

impl Screen<'_> {
    /// Formats one update of `walser top`: as a line of JSON, or as a headline with the tables of
    /// topics and groups.
    fn render(&self, cluster: &Cluster) -> String {
        let topics = self.topic_rows();
        let groups = self.group_rows();
        let all_partitions = self.current.log_offsets.ends.keys().cloned();
        let rate = self
            .growth_rate(
                all_partitions,
                &self.previous.log_offsets.ends,
                &self.current.log_offsets.ends,
            )
            .unwrap_or(0);
        let brokers = cluster.info().brokers.len();

        if self.is_json() {
            let update = json!({
                "timestamp": cluster.env().clock.wall_ms(),
                "brokers": brokers,
                "records_per_s": rate,
                "topics": topics.to_json(),
                "groups": groups.to_json(),
            });
            return format!("{update}\n");
        }

        format!(
            "brokers {brokers}, topics {}, records per second {}\n\n{}\n{}\n",
            self.current.topics.len(),
            format_count(rate),
            topics.to_table(),
            groups.to_table(),
        )
    }

    /// Builds the table of topics with their write rates and sizes, the busiest first.
    fn topic_rows(&self) -> Rows {
        let Screen {
            previous, current, ..
        } = self;
        let mut stats = Vec::new();
        for topic in &current.topics {
            let size = topic_partitions(topic)
                .map(|topic_partition| Some(current.sizes.get(&topic_partition)?.unsigned_abs()))
                .sum();
            stats.push((
                topic,
                self.growth_rate(
                    topic_partitions(topic),
                    &previous.log_offsets.ends,
                    &current.log_offsets.ends,
                ),
                size,
            ));
        }

        stats.sort_by_key(|(_, rate, size): &(_, _, Option<u64>)| Reverse((*rate, *size)));
        let mut rows = Rows::new(&[
            "topic",
            "partitions",
            "records per s",
            "bytes per s",
            "size",
        ]);
        for (topic, rate, size) in stats.into_iter().take(self.rows_max()) {
            rows.push([
                json!(*topic.name),
                json!(topic.partitions.len()),
                self.cell(rate, format_count),
                self.cell(
                    self.growth_rate(topic_partitions(topic), &previous.sizes, &current.sizes),
                    output::format_size,
                ),
                self.cell(size, output::format_size),
            ]);
        }
        rows
    }

    /// Builds the table with each group's consumption rate and lag in each of its topics, the
    /// largest lag first.
    fn group_rows(&self) -> Rows {
        let Screen {
            previous, current, ..
        } = self;
        let earlier: BTreeMap<_, _> = previous
            .group_progress
            .iter()
            .map(|progress| ((&progress.group.id, &progress.topic), progress))
            .collect();
        let mut lags: Vec<_> = current
            .group_progress
            .iter()
            .map(|progress| (progress, progress.lag(&current.log_offsets)))
            .collect();
        lags.sort_by_key(|(_, lag)| Reverse(*lag));

        let mut rows = Rows::new(&["group", "state", "topic", "records per s", "lag"]);
        for (progress, lag) in lags.into_iter().take(self.rows_max()) {
            let offsets = progress.offsets();
            let rate = earlier
                .get(&(&progress.group.id, &progress.topic))
                .and_then(|earlier| {
                    self.growth_rate(offsets.keys().cloned(), &earlier.offsets(), &offsets)
                });
            let rate = self.cell(rate, format_count);
            let lag = self.cell(lag, format_count);
            rows.push([
                json!(progress.group.id),
                json!(progress.group.state),
                json!(*progress.topic),
                rate,
                lag,
            ]);
        }
        rows
    }

    /// The growth per second from the `previous` to the `current` sample, summed over the
    /// partitions. A value that fell, as after retention or a seek, adds nothing. `None` if no
    /// partition is in both.
    fn growth_rate(
        &self,
        topic_partitions: impl Iterator<Item = TopicPartition>,
        previous: &PartitionValues,
        current: &PartitionValues,
    ) -> Option<u64> {
        let changes = topic_partitions.filter_map(|topic_partition| {
            Some(
                current
                    .get(&topic_partition)?
                    .saturating_sub(*previous.get(&topic_partition)?),
            )
        });
        let growth = changes
            .map(|change| change.max(0).unsigned_abs())
            .reduce(u64::saturating_add)?;
        Some(per_second(
            growth,
            self.current.taken_at.saturating_sub(self.previous.taken_at),
        ))
    }

    fn cell(&self, number: Option<u64>, format_number: fn(u64) -> String) -> Value {
        if self.is_json() {
            json!(number)
        } else {
            json!(number.map(format_number))
        }
    }

    fn rows_max(&self) -> usize {
        if self.is_json() {
            usize::MAX
        } else {
            self.args.rows
        }
    }

    fn is_json(&self) -> bool {
        self.args.connection.output == OutputFormat::Json
    }
}
