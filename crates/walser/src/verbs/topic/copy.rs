//! `walser topic copy`: appends the records of one topic to another.
//!
//! Only acknowledged records count as copied. The command keeps no position, so a second run copies the
//! records again.

use std::sync::Arc;

use client::{
    Admin, Cluster, ConfigResource, ConsumedRecord, ConsumerOptions, Isolation, NewRecord,
    NewTopic, OffsetReset, Producer, ProducerOptions, Topic,
};
use serde_json::json;

use crate::cli::remote::Remote;
use crate::cli::{CopyArgs, Credentials, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::verbs::consume::select;
use crate::verbs::ranges::{self, RangeReader};
use crate::verbs::topics::existing;
use crate::verbs::{config, connect};

const SIZE_LIMIT: &str = "max.message.bytes";
/// Without these settings, a new target could refuse or expire records that the source keeps.
const INHERITED: [&str; 4] = ["cleanup.policy", "retention.ms", "retention.bytes", SIZE_LIMIT];

/// Copies a range of a topic's committed records to another topic, in this cluster or in `--target-server`.
pub(super) async fn run(args: &CopyArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let other = match args.target_server.clone() {
        Some(bootstrap_server) => {
            let credentials =
                Credentials { command_config: args.target_config.clone(), ..Default::default() };
            connect(&Remote { bootstrap_server, credentials, ..args.remote.clone() }).await?
        }
        None => cluster.clone(),
    };
    if args.source == args.target && cluster.info().cluster_id == other.info().cluster_id {
        return Err(Failure::usage("source and target are the same topic; name another target"));
    }

    let source = existing(&cluster, &args.source).await?;
    if let Some(number) = args.partition.iter().find(|it| source.partition(**it).is_none()) {
        return Err(Failure::not_found(format!("{} has no partition {number}", args.source)));
    }

    let mut topic_partitions: Vec<_> = crate::verbs::topics::topic_partitions(&source).collect();
    topic_partitions.retain(|topic_partition| {
        args.partition.is_empty() || args.partition.contains(&topic_partition.partition)
    });
    let isolation = Isolation::ReadCommitted;

    // If retention deletes records before they are read, the copy fails instead of having a gap.
    let options = ConsumerOptions { isolation, reset: OffsetReset::Fail, ..Default::default() };
    let mut reader = RangeReader::new(&cluster, options);
    let extents =
        ranges::between(&cluster, isolation, &topic_partitions, args.from..args.before).await?;
    reader.assign(extents).await?;

    let target = if args.dry_run {
        None
    } else {
        Some(Target::open(args, &cluster, &source, &other).await?)
    };
    let mut copied = 0;
    if let Err(mut failure) = copy(args, reader, target, &mut copied).await {
        failure.lines.push(format!("the copy is incomplete after {} records", thousands(copied)));
        return Err(failure);
    }

    let CopyArgs { source, target, dry_run, .. } = args;
    match args.remote.output {
        OutputFormat::Json => output::print_json(
            &json!({ "source": source, "target": target, "records": copied, "dry_run": dry_run }),
        )?,
        OutputFormat::Table => {
            let verb = if *dry_run { "would copy" } else { "copied" };
            let noun = if copied == 1 { "record" } else { "records" };
            output::print(&format!(
                "{verb} {} {noun} from {source} to {target}\n",
                thousands(copied)
            ))?;
        }
    }
    Ok(())
}

/// Appends the reader's records that pass `--grep` to `target`, and counts them in `copied`. Without a target, in a dry run, it only
/// counts.
async fn copy(
    args: &CopyArgs,
    mut reader: RangeReader,
    target: Option<Target>,
    copied: &mut u64,
) -> Result<(), Failure> {
    let total = reader.left();
    let bar = output::progress(Some(total));
    while let Some(mut records) = reader.next().await? {
        records.retain(|record| select::matches(args.grep.as_ref(), record));
        match &target {
            Some(target) => target.append(records, copied).await?,
            None => *copied += records.len() as u64,
        }
        bar.set_position(total - reader.left());
    }
    Ok(())
}

struct Target {
    producer: Producer,
    name: Arc<str>,
    keeps_partitions: bool,
}

impl Target {
    /// Creates a producer for the target topic in the cluster `to`. A missing topic is created like `source`.
    async fn open(
        args: &CopyArgs,
        from: &Cluster,
        source: &Topic,
        to: &Cluster,
    ) -> Result<Target, Failure> {
        let topic = match to.topic(&args.target).await {
            Ok(topic) => topic,
            Err(_) => {
                crate::verbs::topics::ensure(to, &topic_like(from, source, &args.target).await?)
                    .await?
            }
        };

        let defaults = ProducerOptions::default();
        // A user who may write need not be allowed to see settings.
        let limits =
            config::topic_values(to, &[&args.target], SIZE_LIMIT).await.unwrap_or_default();
        let limit = limits.get(&args.target).and_then(|it| it.parse().ok()).unwrap_or(usize::MAX);
        let options = ProducerOptions {
            codec: args.compression,
            batch_bytes: defaults.batch_bytes.min(limit / 2),
            record_bytes_max: defaults.buffer_bytes as usize,
            ..defaults
        };

        Ok(Target {
            producer: Producer::new(to, options),
            name: topic.name.clone(),
            keeps_partitions: topic.partitions.len() == source.partitions.len(),
        })
    }

    /// Sends `records` to the target topic, and adds the acknowledged ones to `copied`. Waits for every record that it sent, also after
    /// a failure.
    async fn append(&self, records: Vec<ConsumedRecord>, copied: &mut u64) -> Result<(), Failure> {
        let mut deliveries = Vec::with_capacity(records.len());
        let mut result = Ok(());
        for ConsumedRecord { partition, timestamp, key, value, headers, .. } in records {
            let topic = self.name.clone();
            let timestamp = Some(timestamp);
            let partition = self.keeps_partitions.then_some(partition);
            let record = NewRecord { topic, partition, timestamp, key, value, headers };
            result = self.producer.send(record).await.map(|delivery| deliveries.push(delivery));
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

/// Describes a new topic that can hold what `source` holds.
async fn topic_like(cluster: &Cluster, source: &Topic, name: &str) -> Result<NewTopic, Failure> {
    let resource = ConfigResource::topic(&*source.name);
    let settings = Admin::new(cluster).describe_configs(&resource, Some(&INHERITED), false).await?;
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: i32::try_from(source.partitions.len()).ok(),
        replication_factor: None,
        configs: settings.into_iter().filter_map(|it| Some((it.name, it.value?))).collect(),
    })
}
