//! An operator makes backups of a topic with transactions, prunes them, and restores each under a new name. Commands get killed.
//!
//! Each restored topic has all that was confirmed before its backup, and each transaction whole or not at all.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use backup::{Backup, BackupRetention, Options, Plan, Progress, Selection, TopicOptions};
use broker::bucket::Bucket;
use broker::config::BucketConfig;
use client::NewRecord;
use env::clock::{sleep, timeout};

use super::ledger::{Ledger, Promise};
use super::line::retry;
use super::{Clients, kafka, transactions};
use crate::plan::{SHARED_DIR, Site};
use crate::{dice, history};

const TOPIC: &str = "accounts";
const PARTITIONS: i32 = 2;
const PATIENCE: Duration = Duration::from_secs(10);
/// The value of the first record that each restored partition gets.
const END: &str = "end";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("accounts", Promise::Once);
    let cluster = clients.create_topic(TOPIC, PARTITIONS, &[]).await?;
    transactions::spawn_producers(clients, TOPIC, ["payer", "payee"], ledger);
    clients.spawn_finite("the backups", operate(clients, ledger));
    kafka::consume(&cluster, TOPIC, ledger).await
}

async fn operate(clients: &Clients, ledger: &Ledger) -> Result<()> {
    let config = BucketConfig::at(&format!("file://{SHARED_DIR}/backups"));
    let bucket =
        Bucket::open(&clients.env, &config).map_err(anyhow::Error::msg)?.with_patience(PATIENCE);

    for turn in 0..3 {
        sleep(dice::ms(0..=3_000)).await;
        let confirmed = ledger.confirmed();
        let backup = retry("a backup", || perhaps_killed(create(clients, &bucket))).await;
        prune(clients, &bucket).await;

        let name = format!("restored-{turn}");
        retry("a restore", || perhaps_killed(restore(clients, &bucket, &backup, &name))).await;
        ledger.check_copy(&confirmed, &read(clients, &name).await?).context(name)?;
        history::count("restores");
        if ledger.is_closed() {
            break;
        }
    }
    Ok(())
}

async fn perhaps_killed<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let command = Box::pin(command);
    match dice::one_in(3) {
        true => timeout(dice::ms(1..=1_500), command).await.context("the command is killed")?,
        false => command.await,
    }
}

async fn create(clients: &Clients, bucket: &Bucket) -> Result<Backup> {
    let cluster = clients.connect(Site::Main).await;
    let backup =
        backup::create(&cluster, bucket, &Options::default(), &Progress::default()).await?;
    ensure!(backup.lacks().is_empty(), "{:?}", backup.lacks());
    Ok(backup)
}

async fn prune(clients: &Clients, bucket: &Bucket) {
    // No command runs now, and the locks of killed ones would outlast the run.
    let unlock = || async { Ok(bucket.delete(&bucket.list("locks", usize::MAX).await?).await?) };
    retry("unlocking", unlock).await;
    let keep = BackupRetention { last: 1, ..BackupRetention::default() };
    if let Ok(pruned) = backup::prune(&clients.env, bucket, keep, false, &Progress::default()).await
    {
        assert!(pruned.problems.is_empty(), "{pruned:?}");
    }
    retry("unlocking", unlock).await;
}

async fn restore(clients: &Clients, bucket: &Bucket, backup: &Backup, name: &str) -> Result<()> {
    let cluster = clients.connect(Site::Main).await;
    let selection = Selection { topics: vec![TOPIC.to_owned()], excluded: Vec::new() };
    let options =
        TopicOptions { selection, new_name: Some(name.to_owned()), ..TopicOptions::default() };
    let progress = Progress::default();

    let mut plan =
        Plan::make(&cluster, bucket, backup, &backup.image(None)?, &options, &progress).await?;
    // The last attempt may have been killed in its last step.
    if !plan.lacks.iter().any(|it| it.contains("exists")) {
        plan.run().await?;
        assert!(plan.lacks.is_empty(), "{name} lacks {:?}", plan.lacks);
    }
    Ok(())
}

/// The committed messages. The topic has to take new records.
async fn read(clients: &Clients, name: &str) -> Result<BTreeSet<u64>> {
    for partition in 0..PARTITIONS {
        // A leader refuses writes until it has heard of the opening.
        retry("a write", || async {
            Ok(clients
                .producer()
                .await
                .send(NewRecord::new(name, END).to_partition(partition))
                .await?
                .wait()
                .await?)
        })
        .await;
    }

    let mut consumer = kafka::consumer(&clients.connect(Site::Main).await, name).await;
    let mut unfinished = BTreeSet::from_iter(0..PARTITIONS);
    let mut read = BTreeSet::new();
    while !unfinished.is_empty() {
        for record in kafka::poll(&mut consumer).await {
            match str::from_utf8(kafka::body(&record))? {
                END => _ = unfinished.remove(&record.partition),
                number => ensure!(read.insert(number.parse()?), "{name} has {number} twice"),
            }
        }
    }
    Ok(read)
}
