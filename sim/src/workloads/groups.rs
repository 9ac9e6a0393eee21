//! Consumer groups: members that come and go must skip no record, and a committed offset must stay.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Admin, Cluster, GroupConsumer, GroupOptions, NewRecord, TopicPartition};
use records::Offset;

use super::Clients;
use super::kafka::{self, POLL_WAIT};
use super::ledger::{Ledger, Promise};
use super::line::{pause, retry};
use crate::dice;
use crate::plan::Site;
use crate::syncs::timed;

const TOPIC: &str = "clicks";
/// The committer's topic has this many records. After a crash, the broker may take an offset back that is beyond them.
const COUNTED: &str = "counted";
const COUNTED_RECORDS: i64 = 200;

/// The client may have sent a slower commit twice.
const ONE_ATTEMPT_MAX: Duration = Duration::from_millis(100);

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("groups", Promise::AtLeastOnce);
    let commits = clients.ledger("commits", Promise::AtLeastOnce);
    let cluster = clients.create_topic(TOPIC, 2, &[]).await?;
    clients.create_topic(COUNTED, 1, &[]).await?;
    let producer = clients.producer().await;
    for _ in 0..COUNTED_RECORDS {
        drop(kafka::send(&producer, NewRecord::new(COUNTED, "")).await);
    }
    producer.close().await?;

    clients.spawn_producer(ledger, |body| NewRecord::new(TOPIC, body.clone()).with_key(body));
    clients
        .spawn_finite("the committer", commit(cluster, clients.connect(Site::Main).await, commits));
    let member = || retry("a member of a group", || consume(clients, ledger));
    tokio::join!(member(), member());
    Ok(())
}

async fn consume(clients: &Clients, ledger: &Ledger) -> Result<()> {
    let options = GroupOptions {
        session_timeout: Duration::from_secs(2),
        rebalance_timeout: Duration::from_secs(3),
        heartbeat_interval: Duration::from_millis(500),
        ..GroupOptions::new("readers")
    };
    let mut member = GroupConsumer::new(&clients.connect(Site::Main).await, &[TOPIC], options);

    loop {
        let records = member.poll(POLL_WAIT).await?;
        ensure!(!dice::one_in(100), "it crashes before it has handled its records");
        for record in records {
            ledger.receive(kafka::body(&record));
        }
        pause().await;
    }
}

/// Commits rising offsets, and reads each back through another client, which may know an earlier coordinator.
async fn commit(cluster: Cluster, other: Cluster, ledger: &Ledger) -> Result<()> {
    let admin = Admin::new(&cluster);
    let clock = &cluster.env().clock;
    // An abandoned attempt can still reach the coordinator.
    let mut may_return = BTreeSet::new();

    while let Some(number) = ledger.next() {
        let offset = Offset(COUNTED_RECORDS.min(number.try_into()?));
        let commit = [(TopicPartition::new(COUNTED, 0), offset)];
        let begun = clock.monotonic();
        retry("the committer", || async {
            Ok(timed("offset commit", admin.set_group_offsets("counter", &commit)).await?)
        })
        .await;
        if clock.monotonic() > begun + ONE_ATTEMPT_MAX {
            may_return.insert(offset);
        }
        ledger.confirm(number);
        pause().await;

        let stored = retry("the committer", || async {
            Ok(Admin::new(&other).group_offsets("counter", None).await?)
        })
        .await;
        let is_kept =
            stored.iter().any(|it| it.offset == offset || may_return.contains(&it.offset));
        assert!(is_kept, "the committed offset {offset} has gone back to {stored:?}");
        ledger.receive(number.to_string().as_bytes());
    }
    Ok(())
}
