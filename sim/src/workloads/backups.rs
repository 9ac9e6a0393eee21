//! An operator makes backups of a topic with transactions, prunes them, and restores each under a
//! new name. Commands get killed.
//!
//! Each restored topic has all that was confirmed before its backup, and each transaction whole or
//! not at all.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use backup::{
    Backup, BackupRetention, Options, Progress, RestorePlan, TopicOptions, TopicSelection,
};
use broker::bucket::Bucket;
use broker::config::BucketConfig;
use client::NewRecord;
use env::clock::{sleep, timeout};

use super::clients::Clients;
use super::connection::retry;
use super::tracker::{DeliveryTracker, Guarantee};
use super::{jetstream, kafka, transactions};
use crate::plan::{SHARED_DIR, Site, Workload};
use crate::{history, random};

const TOPIC: &str = "accounts";
const PARTITIONS: i32 = 2;
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of the first record that each restored partition gets.
const END_MARKER: &str = "end";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("accounts", Guarantee::ExactlyOnce);
    let cluster = clients.create_topic(TOPIC, PARTITIONS, &[]).await?;
    transactions::spawn_producers(clients, TOPIC, ["payer", "payee"], tracker);
    clients.spawn_awaited("the backups", back_up_and_restore(clients, tracker));
    kafka::consume(&cluster, TOPIC, tracker).await
}

/// Up to three times, makes a backup, prunes the older ones, and restores the topic under a new
/// name. Checks that the restored topic has all messages that were acknowledged before the backup.
async fn back_up_and_restore(clients: &Clients, tracker: &DeliveryTracker) -> Result<()> {
    let config = BucketConfig::from_url(&format!("file://{SHARED_DIR}/backups"));
    let bucket = Bucket::open(&clients.env, &config)
        .map_err(anyhow::Error::msg)?
        .with_retry_timeout(BUCKET_TIMEOUT);

    for iteration in 0..3 {
        sleep(random::millis(0..=3_000)).await;
        let acknowledged = tracker.acknowledged_ids();
        let backup = retry("a backup", || run_or_kill(create_backup(clients, &bucket))).await;
        prune_backups(clients, &bucket).await;

        let name = format!("restored-{iteration}");
        retry("a restore", || {
            run_or_kill(restore_topic(clients, &bucket, &backup, &name))
        })
        .await;
        tracker
            .check_copy(&acknowledged, &read_restored_topic(clients, &name).await?)
            .context(name)?;
        history::increment("restores");
        if tracker.is_closed() {
            break;
        }
    }
    Ok(())
}

/// Runs `command`. One time in three it is cancelled after a random time, as if its process were
/// killed.
async fn run_or_kill<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let command = Box::pin(command);
    match random::one_in(3) {
        true => timeout(random::millis(1..=1_500), command)
            .await
            .context("the command is killed")?,
        false => command.await,
    }
}

async fn create_backup(clients: &Clients, bucket: &Bucket) -> Result<Backup> {
    let cluster = clients.connect(Site::Main).await;
    let mut options = Options::default();
    // A backup fails if records are deleted faster than it copies them.
    if clients.plan.workloads.contains(&Workload::JetStream) {
        options.selection.excluded = Vec::from(jetstream::TRIMMED_TOPICS.map(str::to_owned));
    }
    let backup = backup::create(&cluster, bucket, &options, &Progress::default()).await?;
    ensure!(
        backup.describe_missing_data().is_empty(),
        "{:?}",
        backup.describe_missing_data()
    );
    Ok(backup)
}

/// Deletes all backups but the latest. The command may fail during a fault, but must not report
/// problems if it succeeds.
async fn prune_backups(clients: &Clients, bucket: &Bucket) {
    // No command runs now, and the locks of killed ones would outlast the run.
    let unlock = || async {
        Ok(bucket
            .delete(&bucket.list("locks", usize::MAX).await?)
            .await?)
    };
    retry("unlocking", unlock).await;
    let retention = BackupRetention {
        last: 1,
        ..BackupRetention::default()
    };
    if let Ok(pruned) =
        backup::prune(&clients.env, bucket, retention, false, &Progress::default()).await
    {
        assert!(pruned.problems.is_empty(), "{pruned:?}");
    }
    retry("unlocking", unlock).await;
}

/// Restores the workload's topic from `backup` under the new name `name`, and checks that nothing
/// is missing.
async fn restore_topic(
    clients: &Clients,
    bucket: &Bucket,
    backup: &Backup,
    name: &str,
) -> Result<()> {
    let cluster = clients.connect(Site::Main).await;
    let selection = TopicSelection {
        topics: vec![TOPIC.to_owned()],
        excluded: Vec::new(),
    };
    let options = TopicOptions {
        selection,
        new_name: Some(name.to_owned()),
        ..TopicOptions::default()
    };
    let progress = Progress::default();

    let mut plan = RestorePlan::build(
        &cluster,
        bucket,
        backup,
        &backup.image(None)?,
        &options,
        &progress,
    )
    .await?;
    // If the topic exists already, the previous attempt was killed in its last step.
    if !plan
        .problems
        .iter()
        .any(|problem| problem.contains("exists"))
    {
        plan.run().await?;
        assert!(plan.problems.is_empty(), "{name} lacks {:?}", plan.problems);
    }
    Ok(())
}

/// Returns the ids of the committed messages in a restored topic. First writes an end marker to
/// each partition, which also shows that the topic accepts new records.
async fn read_restored_topic(clients: &Clients, name: &str) -> Result<BTreeSet<u64>> {
    for partition in 0..PARTITIONS {
        // A leader rejects writes until it learns that the restore has finished.
        retry("a write", || async {
            Ok(clients
                .new_producer()
                .await
                .send(NewRecord::new(name, END_MARKER).to_partition(partition))
                .await?
                .wait()
                .await?)
        })
        .await;
    }

    let mut consumer = kafka::new_consumer(&clients.connect(Site::Main).await, name).await;
    let mut unfinished_partitions = BTreeSet::from_iter(0..PARTITIONS);
    let mut message_ids = BTreeSet::new();
    while !unfinished_partitions.is_empty() {
        for record in kafka::poll(&mut consumer).await {
            match str::from_utf8(kafka::record_value(&record))? {
                END_MARKER => _ = unfinished_partitions.remove(&record.partition),
                message_id => ensure!(
                    message_ids.insert(message_id.parse()?),
                    "{name} has {message_id} twice"
                ),
            }
        }
    }
    Ok(message_ids)
}
