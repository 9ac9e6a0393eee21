//! Three readers hold records of a queue's own topic while the broker frees the rest: a STOMP consumer that leaves some messages
//! unacknowledged, a Kafka group that lags, and timers.
//!
//! Each reader gets every message. Before the held ones are released, the topic has to shrink to about those.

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

use super::ledger::{Ledger, Promise};
use super::line::{Line, pause, retry};
use super::{Clients, kafka, stomp};
use crate::plan::Site;
use crate::{dice, history};

const TOPIC: &str = "held";
const GROUP: &str = "auditors";
/// The consumer holds the messages whose numbers are multiples of this.
const HELD_EVERY: u64 = 10;
/// The records that the active segment and the batch headers of the others may add.
const SLACK_RECORDS: usize = 15;

/// Set once the topic has shrunk.
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let of_queue = clients.ledger("claims", Promise::AtLeastOnce);
    let of_group = clients.ledger("claims_of_groups", Promise::Once);
    let cluster = prepare(clients).await;

    clients.spawn_finite("the producer of held messages", async move {
        produce(clients, [of_queue, of_group]).await?;
        until_shrunk(clients, of_queue.confirmed().len()).await;
        history::count("shrunk_logs");
        IS_RELEASED.store(true, Relaxed);
        Ok(())
    });
    let consumer =
        clients.dial("a holder of messages", Protocol::STOMP, |line| hold(line, of_queue));
    tokio::join!(consumer, lag(&cluster, of_group));
    Ok(())
}

/// Declares the queue, which creates its topic, and enters the group.
async fn prepare(clients: &Clients) -> Cluster {
    retry("the queue of held messages", || async {
        let (_, mut line) = clients.connect_to_any(Protocol::STOMP).await?;
        subscribe(&mut line, "receipt:1\n").await?;
        stomp::read(&mut line, "RECEIPT").await?;

        let cluster = clients.connect(Site::Main).await;
        let set = |value: &str| ConfigChange::Set(value.to_owned());
        let changes = [("segment.ms", set("200")), ("delivery.delay", set("true"))];
        let validate_only = false;
        Admin::new(&cluster)
            .alter_configs(&ConfigResource::topic(TOPIC), &changes, validate_only)
            .await?;
        commit(&cluster, Offset::ZERO).await?;
        Ok(cluster)
    })
    .await
}

async fn produce(clients: &Clients, ledgers: [&Ledger; 2]) -> Result<()> {
    let producer = clients.producer().await;
    while let [Some(number), Some(_)] = ledgers.map(Ledger::next) {
        let due = clients.env.clock.wall_ms() + dice::pick(&[500, 8_000]);
        let header = RecordHeader {
            name: "walser-deliver-at".to_owned(),
            value: Some(due.to_string().into()),
        };
        let headers = Vec::from_iter(dice::one_in(8).then_some(header));
        let record = NewRecord { headers, ..NewRecord::new(TOPIC, number.to_string()) };

        kafka::send(&producer, record).await.wait().await?;
        ledgers.iter().for_each(|ledger| ledger.confirm(number));
        pause().await;
    }
    Ok(())
}

async fn subscribe(line: &mut Line, headers: &str) -> Result<()> {
    stomp::connect(line).await?;
    let frame = format!(
        "SUBSCRIBE\nid:1\ndestination:/queue/{TOPIC}\nack:client-individual\nprefetch-count:10000\n{headers}\n\0"
    );
    Ok(line.write_all(frame.as_bytes()).await?)
}

/// Acknowledges most messages. The others count as received only when they come again after the release.
async fn hold(mut line: Line, ledger: &Ledger) -> Result<()> {
    let is_released = IS_RELEASED.load(Relaxed);
    subscribe(&mut line, "").await?;
    loop {
        ensure!(is_released || !IS_RELEASED.load(Relaxed), "it releases its messages");
        let frame = stomp::read(&mut line, "MESSAGE").await?;
        let (head, body) = frame.split_once("\n\n").context("a frame has no body")?;
        let id =
            head.lines().find_map(|it| it.strip_prefix("ack:")).context("a message has no id")?;

        if is_released || !body.parse::<u64>()?.is_multiple_of(HELD_EVERY) {
            ledger.receive(body.as_bytes());
            line.write_all(format!("ACK\nid:{id}\n\n\0").as_bytes()).await?;
        }
    }
}

/// Reads as the group, often later than the queue's consumer, and commits what it has read.
async fn lag(cluster: &Cluster, ledger: &Ledger) -> ! {
    let mut consumer = kafka::consumer(cluster, TOPIC).await;
    loop {
        sleep(dice::ms(0..=dice::pick(&[100, 100, 8_000]))).await;
        let mut next = None;
        while let records @ [.., last] = &kafka::poll(&mut consumer).await[..] {
            records.iter().for_each(|record| _ = ledger.receive(kafka::body(record)));
            next = Some(last.offset.next());
            if dice::one_in(2) {
                break;
            }
        }
        if let Some(next) = next {
            retry("a commit", || commit(cluster, next)).await;
        }
    }
}

async fn commit(cluster: &Cluster, next: Offset) -> Result<()> {
    let offsets = [(TopicPartition::new(TOPIC, 0), next)];
    Ok(Admin::new(cluster).set_group_offsets(GROUP, &offsets).await?)
}

/// Waits until the topic has at most twice the held messages, and some slack.
async fn until_shrunk(clients: &Clients, sent: usize) {
    let held = sent / HELD_EVERY as usize;
    loop {
        sleep(dice::ms(2_000..=3_000)).await;
        let mut consumer = kafka::consumer(&clients.connect(Site::Main).await, TOPIC).await;
        let mut stored = BTreeSet::new();
        let mut empty_polls = 0;
        while empty_polls < 3 {
            let records = kafka::poll(&mut consumer).await;
            empty_polls = if records.is_empty() { empty_polls + 1 } else { 0 };
            stored.extend(records.iter().map(|record| record.offset));
        }
        if (held..=2 * held + SLACK_RECORDS).contains(&stored.len()) {
            return;
        }
        history::note(&format!("the topic {TOPIC} still has {} of {sent} messages", stored.len()));
    }
}
