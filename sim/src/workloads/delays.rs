//! Delayed records. Each arrives once, and not before its time.

use anyhow::Result;
use client::{NewRecord, RecordHeader};

use super::clients::Clients;
use super::kafka;
use super::tracker::Guarantee;
use crate::plan::{FaultKind, Site};
use crate::random;

const TOPIC: &str = "reminders";

/// Produces records with a delivery time, and checks that each arrives once and not early. The key
/// carries that time to the consumer.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("delays", Guarantee::ExactlyOnce);
    let cluster = clients
        .create_topic(TOPIC, 2, &[("delivery.delay", "true")])
        .await?;
    let clock = &clients.env.clock;

    clients.spawn_producer(tracker, |body| {
        let deliver_at_ms = (clock.wall_ms() + random::pick(&[0, 50, 500, 3_000])).to_string();
        let header = RecordHeader {
            name: "walser-deliver-at".to_owned(),
            value: Some(deliver_at_ms.clone().into()),
        };
        NewRecord {
            headers: vec![header],
            ..NewRecord::new(TOPIC, body).with_key(deliver_at_ms)
        }
    });

    clients.spawn_second_consumer(Site::Main, TOPIC, tracker);

    // A node needs a moment to notice that its clock is wrong, and a majority to compare it with.
    let may_be_early = clients.plan.faults.contains(&FaultKind::WrongClock);
    let mut consumer = kafka::new_consumer(&cluster, TOPIC).await;
    loop {
        for record in kafka::poll(&mut consumer).await {
            let message_id = tracker.record_received(kafka::record_value(&record));
            let deliver_at_ms: i64 =
                str::from_utf8(record.key.as_deref().unwrap_or_default())?.parse()?;
            let early_ms = deliver_at_ms - clock.wall_ms();
            assert!(
                may_be_early || early_ms <= 0,
                "record {message_id} comes {early_ms} ms early"
            );
        }
    }
}
