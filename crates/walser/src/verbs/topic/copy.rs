//! `walser topic copy`: appends the records of one topic to another.
//!
//! Only acknowledged records count as copied. The command keeps no position, so a second run copies
//! the records again.

use std::sync::Arc;

use client::{
    Admin, Cluster, ConfigResource, ConsumedRecord, ConsumerOptions, Isolation, NewRecord,
    NewTopic, OffsetReset, Producer, ProducerOptions, Topic,
};
use serde_json::json;

use crate::cli::connection::ConnectionArgs;
use crate::cli::{CopyArgs, Credentials, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, format_count};
use crate::verbs::consume::select;
use crate::verbs::ranges::{self, RangeReader};
use crate::verbs::topics::require_topic;
use crate::verbs::{config, connect};

const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// Without these settings, a new target could reject or expire records that the source keeps.
const INHERITED_SETTINGS: [&str; 4] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    MAX_MESSAGE_BYTES,
];

/// Copies a range of a topic's committed records to another topic, in this cluster or in
/// `--target-server`.
pub(super) async fn run(args: &CopyArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let target_cluster = match args.target_server.clone() {
        Some(bootstrap_server) => {
            let credentials = Credentials {
                command_config: args.target_config.clone(),
                ..Default::default()
            };
            connect(&ConnectionArgs {
                bootstrap_server,
                credentials,
                ..args.connection.clone()
            })
            .await?
        }
        None => cluster.clone(),
    };
    if args.source == args.target && cluster.info().cluster_id == target_cluster.info().cluster_id {
        return Err(Failure::usage(
            "source and target are the same topic; name another target",
        ));
    }

    let source = require_topic(&cluster, &args.source).await?;
    if let Some(partition_index) = args
        .partition
        .iter()
        .find(|index| source.partition(**index).is_none())
    {
        return Err(Failure::not_found(format!(
            "{} has no partition {partition_index}",
            args.source
        )));
    }

    let mut topic_partitions: Vec<_> = crate::verbs::topics::topic_partitions(&source).collect();
    topic_partitions.retain(|topic_partition| {
        args.partition.is_empty() || args.partition.contains(&topic_partition.partition)
    });
    let isolation = Isolation::ReadCommitted;

    // If retention deletes records before they are read, the copy fails instead of having a gap.
    let options = ConsumerOptions {
        isolation,
        reset: OffsetReset::Fail,
        ..Default::default()
    };
    let mut reader = RangeReader::new(&cluster, options);
    let offset_ranges = ranges::resolve_ranges(
        &cluster,
        isolation,
        &topic_partitions,
        args.from..args.before,
    )
    .await?;
    reader.assign(offset_ranges).await?;

    let target = if args.dry_run {
        None
    } else {
        Some(TargetTopic::open(args, &cluster, &source, &target_cluster).await?)
    };
    let mut copied = 0;
    if let Err(mut failure) = copy_records(args, reader, target, &mut copied).await {
        failure.messages.push(format!(
            "the copy is incomplete after {} records",
            format_count(copied)
        ));
        return Err(failure);
    }

    let CopyArgs {
        source,
        target,
        dry_run,
        ..
    } = args;
    match args.connection.output {
        OutputFormat::Json => output::print_json(
            &json!({ "source": source, "target": target, "records": copied, "dry_run": dry_run }),
        )?,
        OutputFormat::Table => {
            let verb = if *dry_run { "would copy" } else { "copied" };
            let noun = if copied == 1 { "record" } else { "records" };
            output::print(&format!(
                "{verb} {} {noun} from {source} to {target}\n",
                format_count(copied)
            ))?;
        }
    }
    Ok(())
}

/// Appends the reader's records that pass `--grep` to `target`, and counts them in `copied`.
/// Without a target, in a dry run, it only counts.
async fn copy_records(
    args: &CopyArgs,
    mut reader: RangeReader,
    target: Option<TargetTopic>,
    copied: &mut u64,
) -> Result<(), Failure> {
    let total = reader.remaining_offsets();
    let bar = output::record_progress_bar(Some(total));
    while let Some(mut records) = reader.next_records().await? {
        records.retain(|record| select::matches_grep(args.grep.as_ref(), record));
        match &target {
            Some(target) => target.append(records, copied).await?,
            None => *copied += records.len() as u64,
        }
        bar.set_position(total - reader.remaining_offsets());
    }
    Ok(())
}

struct TargetTopic {
    producer: Producer,
    name: Arc<str>,
    keeps_partitions: bool,
}

impl TargetTopic {
    /// Creates a producer for the target topic in `target_cluster`. A missing topic is created like
    /// `source`. Records keep their partition if both topics have as many.
    async fn open(
        args: &CopyArgs,
        source_cluster: &Cluster,
        source: &Topic,
        target_cluster: &Cluster,
    ) -> Result<TargetTopic, Failure> {
        let topic = match target_cluster.topic(&args.target).await {
            Ok(topic) => topic,
            Err(_) => {
                crate::verbs::topics::ensure_topic(
                    target_cluster,
                    &new_topic_like(source_cluster, source, &args.target).await?,
                )
                .await?
            }
        };

        let defaults = ProducerOptions::default();
        // A user who may write need not be allowed to see settings.
        let limits =
            config::fetch_topic_setting(target_cluster, &[&args.target], MAX_MESSAGE_BYTES)
                .await
                .unwrap_or_default();
        let limit = limits
            .get(&args.target)
            .and_then(|limit| limit.parse().ok())
            .unwrap_or(usize::MAX);
        let options = ProducerOptions {
            codec: args.compression,
            batch_bytes: defaults.batch_bytes.min(limit / 2),
            record_bytes_max: defaults.buffer_bytes as usize,
            ..defaults
        };

        Ok(TargetTopic {
            producer: Producer::new(target_cluster, options),
            name: topic.name.clone(),
            keeps_partitions: topic.partitions.len() == source.partitions.len(),
        })
    }

    /// Sends `records` to the target topic, and adds the acknowledged ones to `copied`. Waits for
    /// every record that it sent, also after a failure.
    async fn append(&self, records: Vec<ConsumedRecord>, copied: &mut u64) -> Result<(), Failure> {
        let mut deliveries = Vec::with_capacity(records.len());
        let mut result = Ok(());
        for ConsumedRecord {
            partition,
            timestamp,
            key,
            value,
            headers,
            ..
        } in records
        {
            let topic = self.name.clone();
            let timestamp = Some(timestamp);
            let partition = self.keeps_partitions.then_some(partition);
            let record = NewRecord {
                topic,
                partition,
                timestamp,
                key,
                value,
                headers,
            };
            result = self
                .producer
                .send(record)
                .await
                .map(|delivery| deliveries.push(delivery));
            if result.is_err() {
                break;
            }
        }

        for delivery in deliveries {
            result = result.and(delivery.wait().await.map(|_| *copied += 1));
        }
        Ok(result?)
    }
}

/// Describes a new topic `name` that can hold what `source` holds: it has the same partition count,
/// cleanup policy, retention and size limit.
async fn new_topic_like(
    cluster: &Cluster,
    source: &Topic,
    name: &str,
) -> Result<NewTopic, Failure> {
    let resource = ConfigResource::topic(&*source.name);
    let settings = Admin::new(cluster)
        .describe_configs(&resource, Some(&INHERITED_SETTINGS))
        .await?;
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: i32::try_from(source.partitions.len()).ok(),
        replication_factor: None,
        configs: settings
            .into_iter()
            .filter_map(|setting| Some((setting.name, setting.value?)))
            .collect(),
    })
}
