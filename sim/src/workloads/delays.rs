//! Delayed records. Each arrives once, and not before its time.

use anyhow::Result;
use client::{NewRecord, RecordHeader};

use super::ledger::Promise;
use super::{Clients, kafka};
use crate::dice;
use crate::faults::Kind;
use crate::plan::Site;

const TOPIC: &str = "reminders";

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("delays", Promise::Once);
    let cluster = clients.create_topic(TOPIC, 2, &[("delivery.delay", "true")]).await?;
    let clock = &clients.env.clock;

    clients.spawn_producer(ledger, |body| {
        let due = (clock.wall_ms() + dice::pick(&[0, 50, 500, 3_000])).to_string();
        let header =
            RecordHeader { name: "walser-deliver-at".to_owned(), value: Some(due.clone().into()) };
        NewRecord { headers: vec![header], ..NewRecord::new(TOPIC, body).with_key(due) }
    });

    clients.spawn_rereader(Site::Main, TOPIC, ledger);

    // A node needs a moment to notice that its clock is wrong, and a majority to compare it with.
    let may_be_early = clients.plan.faults.contains(&Kind::WrongClock);
    let mut consumer = kafka::consumer(&cluster, TOPIC).await;
    loop {
        for record in kafka::poll(&mut consumer).await {
            let number = ledger.receive(kafka::body(&record));
            let due: i64 = str::from_utf8(record.key.as_deref().unwrap_or_default())?.parse()?;
            let early_ms = due - clock.wall_ms();
            assert!(may_be_early || early_ms <= 0, "record {number} comes {early_ms} ms early");
        }
    }
}
