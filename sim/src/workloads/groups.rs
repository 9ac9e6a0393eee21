//! Consumer groups: members that come and go must skip no record, and a committed offset must stay.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Admin, Cluster, GroupConsumer, GroupOptions, NewRecord, TopicPartition};
use records::Offset;

use super::clients::Clients;
use super::connection::{random_pause, retry};
use super::kafka::{self, POLL_TIMEOUT};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::plan::Site;
use crate::random;
use crate::syncs::record_latency;

const TOPIC: &str = "clicks";
/// The committer's topic has this many records. After a crash, the broker may take an offset back
/// that is beyond them.
const COMMIT_TOPIC: &str = "counted";
const COMMIT_TOPIC_RECORDS: i64 = 200;

/// The client may have sent a slower commit twice.
const ONE_ATTEMPT_MAX: Duration = Duration::from_millis(100);

/// Runs a producer, two members of a consumer group, and a client that checks that committed
/// offsets never go back.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("groups", Guarantee::AtLeastOnce);
    let commit_tracker = clients.add_tracker("commits", Guarantee::AtLeastOnce);
    let cluster = clients.create_topic(TOPIC, 2, &[]).await?;
    clients.create_topic(COMMIT_TOPIC, 1, &[]).await?;
    let producer = clients.new_producer().await;
    // After a crash, the broker may take back a committed offset that is beyond the log's end.
    for _ in 0..COMMIT_TOPIC_RECORDS {
        drop(kafka::send(&producer, NewRecord::new(COMMIT_TOPIC, "")).await);
    }
    producer.close().await?;

    clients.spawn_producer(tracker, |body| {
        NewRecord::new(TOPIC, body.clone()).with_key(body)
    });
    clients.spawn_awaited(
        "the committer",
        commit_and_verify(cluster, clients.connect(Site::Main).await, commit_tracker),
    );
    let member = || retry("a member of a group", || consume(clients, tracker));
    tokio::join!(member(), member());
    Ok(())
}

/// Consumes as a member of the group, and reports each record to the tracker. Sometimes crashes on
/// purpose, which causes a rebalance.
async fn consume(clients: &Clients, tracker: &DeliveryTracker) -> Result<()> {
    let options = GroupOptions {
        session_timeout: Duration::from_secs(2),
        rebalance_timeout: Duration::from_secs(3),
        heartbeat_interval: Duration::from_millis(500),
        ..GroupOptions::new("readers")
    };
    let mut member = GroupConsumer::new(&clients.connect(Site::Main).await, &[TOPIC], options);

    loop {
        let records = member.poll(POLL_TIMEOUT).await?;
        ensure!(
            !random::one_in(100),
            "it crashes before it has handled its records"
        );
        for record in records {
            tracker.record_received(kafka::record_value(&record));
        }
        random_pause().await;
    }
}

/// Commits rising offsets, and checks that none is lost. Reads each back through `other_client`,
/// which may still use an earlier coordinator.
async fn commit_and_verify(
    cluster: Cluster,
    other_client: Cluster,
    tracker: &DeliveryTracker,
) -> Result<()> {
    let admin = Admin::new(&cluster);
    let clock = &cluster.env().clock;
    // An abandoned attempt to commit one of these can still reach the coordinator, and overwrite a
    // later offset.
    let mut retried_offsets = BTreeSet::new();

    while let Some(message_id) = tracker.next_message_id() {
        let offset = Offset(COMMIT_TOPIC_RECORDS.min(message_id.try_into()?));
        let commit = [(TopicPartition::new(COMMIT_TOPIC, 0), offset)];
        let started_at = clock.monotonic();
        retry("the committer", || async {
            Ok(
                record_latency("offset commit", admin.set_group_offsets("counter", &commit))
                    .await?,
            )
        })
        .await;
        if clock.monotonic() > started_at + ONE_ATTEMPT_MAX {
            retried_offsets.insert(offset);
        }
        tracker.record_acknowledged(message_id);
        random_pause().await;

        let fetched_offsets = retry("the committer", || async {
            Ok(Admin::new(&other_client)
                .group_offsets("counter", None)
                .await?)
        })
        .await;
        let is_kept = fetched_offsets.iter().any(|committed| {
            committed.offset == offset || retried_offsets.contains(&committed.offset)
        });
        assert!(
            is_kept,
            "the committed offset {offset} has gone back to {fetched_offsets:?}"
        );
        tracker.record_received(message_id.to_string().as_bytes());
    }
    Ok(())
}
