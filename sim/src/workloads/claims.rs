//! Three readers hold records of a queue's own topic while the broker frees the rest: a STOMP
//! consumer that leaves some messages unacknowledged, a Kafka group that lags, and timers.
//!
//! Each reader gets every message. Before the held ones are released, the topic has to shrink to
//! about those.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Context, Result, ensure};
use broker::config::Protocol;
use client::{
    Admin, Cluster, ConfigChange, ConfigResource, NewRecord, RecordHeader, TopicPartition,
};
use env::clock::sleep;
use records::Offset;
use tokio::io::AsyncWriteExt;

use super::clients::Clients;
use super::connection::{ClientStream, random_pause, retry};
use super::tracker::{DeliveryTracker, Guarantee};
use super::{kafka, stomp};
use crate::plan::Site;
use crate::{history, random};

const TOPIC: &str = "held";
const GROUP: &str = "auditors";
/// The consumer leaves the messages unacknowledged whose ids are multiples of this.
const UNACKED_EVERY: u64 = 10;
/// The records that the active segment and the batch headers of the others may add.
const SLACK_RECORDS: usize = 15;

/// A record that only begins a new segment. A replica that has caught up at once has all records in
/// its active segment, which is never freed.
const FILLER: &str = "filler";

/// Set once the topic has shrunk.
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

/// Checks that the broker deletes consumed records from a queue's topic, but keeps those that a
/// STOMP consumer, a lagging Kafka group or a delayed delivery still needs.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let queue_tracker = clients.add_tracker("claims", Guarantee::AtLeastOnce);
    let group_tracker = clients.add_tracker("claims_of_groups", Guarantee::ExactlyOnce);
    let cluster = create_queue_and_group(clients).await;

    clients.spawn_awaited("the producer of held messages", async move {
        produce(clients, [queue_tracker, group_tracker]).await?;
        wait_until_shrunk(clients, queue_tracker.acknowledged_ids().len()).await;
        history::increment("shrunk_logs");
        IS_RELEASED.store(true, Relaxed);
        Ok(())
    });
    let consumer = clients.run_with_reconnect("a holder of messages", Protocol::STOMP, |stream| {
        consume_leaving_unacked(stream, queue_tracker)
    });
    tokio::join!(consumer, consume_with_lag(&cluster, group_tracker));
    Ok(())
}

/// Declares the queue, which creates its topic. Commits offset 0 for the Kafka group, so that the
/// broker retains records for that group too.
async fn create_queue_and_group(clients: &Clients) -> Cluster {
    retry("the queue of held messages", || async {
        let (_, mut stream) = clients.connect_to_any(Protocol::STOMP).await?;
        subscribe(&mut stream, "receipt:1\n").await?;
        stomp::expect_frame(&mut stream, "RECEIPT").await?;

        let cluster = clients.connect(Site::Main).await;
        let set = |value: &str| ConfigChange::Set(value.to_owned());
        let changes = [("segment.ms", set("200")), ("delivery.delay", set("true"))];
        Admin::new(&cluster)
            .alter_configs(&ConfigResource::topic(TOPIC), &changes)
            .await?;
        commit(&cluster, Offset::ZERO).await?;
        Ok(cluster)
    })
    .await
}

/// Produces until the workload ends, and reports each acknowledged message to both trackers. One
/// record in eight asks for a delayed delivery.
async fn produce(clients: &Clients, trackers: [&DeliveryTracker; 2]) -> Result<()> {
    let producer = clients.new_producer().await;
    while let [Some(message_id), Some(_)] = trackers.map(DeliveryTracker::next_message_id) {
        let deliver_at_ms = clients.env.clock.wall_ms() + random::pick(&[500, 8_000]);
        let header = RecordHeader {
            name: "walser-deliver-at".to_owned(),
            value: Some(deliver_at_ms.to_string().into()),
        };
        let headers = Vec::from_iter(random::one_in(8).then_some(header));
        let record = NewRecord {
            headers,
            ..NewRecord::new(TOPIC, message_id.to_string())
        };

        kafka::send(&producer, record).await.wait().await?;
        trackers
            .iter()
            .for_each(|tracker| tracker.record_acknowledged(message_id));
        random_pause().await;
    }
    Ok(())
}

async fn subscribe(stream: &mut ClientStream, headers: &str) -> Result<()> {
    stomp::connect(stream).await?;
    let frame = format!(
        "SUBSCRIBE\nid:1\ndestination:/queue/{TOPIC}\nack:client-individual\nprefetch-count:10000\n{headers}\n\0"
    );
    Ok(stream.write_all(frame.as_bytes()).await?)
}

/// Consumes the queue over STOMP, and leaves every tenth message unacknowledged until `IS_RELEASED`
/// is set. Then it ends the connection, so that the broker redelivers those messages. Only then do
/// they count as received.
async fn consume_leaving_unacked(
    mut stream: ClientStream,
    tracker: &DeliveryTracker,
) -> Result<()> {
    let is_released = IS_RELEASED.load(Relaxed);
    subscribe(&mut stream, "").await?;
    loop {
        ensure!(
            is_released || !IS_RELEASED.load(Relaxed),
            "it releases its messages"
        );
        let frame = stomp::expect_frame(&mut stream, "MESSAGE").await?;
        let (head, body) = frame.split_once("\n\n").context("a frame has no body")?;
        let id = head
            .lines()
            .find_map(|header| header.strip_prefix("ack:"))
            .context("a message has no id")?;

        if body == FILLER || is_released || !body.parse::<u64>()?.is_multiple_of(UNACKED_EVERY) {
            record_received(tracker, body.as_bytes());
            stream
                .write_all(format!("ACK\nid:{id}\n\n\0").as_bytes())
                .await?;
        }
    }
}

/// Consumes the topic with long pauses, so that the Kafka group lags behind the queue's consumer.
/// Commits the group's offset after each burst.
async fn consume_with_lag(cluster: &Cluster, tracker: &DeliveryTracker) -> ! {
    let mut consumer = kafka::new_consumer(cluster, TOPIC).await;
    loop {
        sleep(random::millis(0..=random::pick(&[100, 100, 8_000]))).await;
        let mut next_offset = None;
        while let records @ [.., last] = &kafka::poll(&mut consumer).await[..] {
            records
                .iter()
                .for_each(|record| record_received(tracker, kafka::record_value(record)));
            next_offset = Some(last.offset.next());
            if random::one_in(2) {
                break;
            }
        }
        if let Some(next_offset) = next_offset {
            retry("a commit", || commit(cluster, next_offset)).await;
        }
    }
}

fn record_received(tracker: &DeliveryTracker, body: &[u8]) {
    if body != FILLER.as_bytes() {
        tracker.record_received(body);
    }
}

async fn commit(cluster: &Cluster, next_offset: Offset) -> Result<()> {
    let offsets = [(TopicPartition::new(TOPIC, 0), next_offset)];
    Ok(Admin::new(cluster)
        .set_group_offsets(GROUP, &offsets)
        .await?)
}

/// Rereads the topic until the broker has deleted most acknowledged records: at most twice the
/// unacknowledged ones remain, and some slack.
async fn wait_until_shrunk(clients: &Clients, sent_count: usize) {
    let unacked_count = sent_count / UNACKED_EVERY as usize;
    loop {
        sleep(random::millis(2_000..=3_000)).await;
        let mut consumer = kafka::new_consumer(&clients.connect(Site::Main).await, TOPIC).await;
        let mut stored_offsets = BTreeSet::new();
        let mut empty_polls = 0;
        while empty_polls < 3 {
            let records = kafka::poll(&mut consumer).await;
            empty_polls = if records.is_empty() {
                empty_polls + 1
            } else {
                0
            };
            stored_offsets.extend(records.iter().map(|record| record.offset));
        }
        if (unacked_count..=2 * unacked_count + SLACK_RECORDS).contains(&stored_offsets.len()) {
            return;
        }
        history::log(&format!(
            "the topic {TOPIC} still has {} of {sent_count} messages",
            stored_offsets.len()
        ));
        let producer = clients.new_producer().await;
        let filler = NewRecord::new(TOPIC, FILLER.to_owned());
        // After a failure, the next round sends another.
        drop(kafka::send(&producer, filler).await.wait().await);
    }
}
