//! Readers that request a lot of data and never receive it.

use wire::messages::fetch::FetchRequest;
use wire::messages::metadata::MetadataRequest;

use crate::hostile::batch::{fetch, honest, produce, produced};
use crate::hostile::peer::{BY_NAME, encoded};
use crate::hostile::target::{MIB, TOPIC, Target};

#[test]
fn half_a_gigabyte_of_fetched_records_waits_without_memory() {
    let target = Target::start("hostile-fetchers", &[]);
    let mut writer = target.connect();
    for _ in 0..4 {
        let answer = writer.call(BY_NAME, &produce(TOPIC, honest(&vec![b'r'; 1_000_000])));
        assert_eq!(produced(&answer).0, 0);
    }

    let idle = target.resident();
    // 8 connections with 64 responses of 1 MB each: 512 MB.
    let mut readers: Vec<_> = (0..8).map(|_| target.connect()).collect();
    for reader in &mut readers {
        for round in 0..64 {
            assert!(reader.ask(BY_NAME, &fetch(TOPIC, 1 + round % 4, 1_000_100)));
        }
    }

    target.expect_service();
    // File regions take no memory, and the socket limits what the kernel holds.
    let grown = target.resident().saturating_sub(idle);
    assert!(
        grown <= 8 * MIB,
        "grew by {grown} bytes for answers that lie in files"
    );

    target.expect_peak(32 * MIB, "the four batches on their way in");
    // The broker waited and lost nothing: one of the readers receives all its responses.
    let reader = &mut readers[0];
    for correlation in 1..=64 {
        let answer = reader.answer::<FetchRequest>(BY_NAME, correlation);
        let records = answer.responses[0].partitions[0].records.as_ref().unwrap();
        assert!(
            records.len() > 1_000_000,
            "answer {correlation} has {} bytes",
            records.len()
        );
    }

    drop(readers);
    target.expect_unharmed();
}

#[test]
fn answers_in_memory_stay_within_the_budget() {
    // A long rack makes each Metadata response 30 KB. Many topics would too, but an unoptimized
    // broker needs long to list them.
    let rack = format!("broker.rack={}", "r".repeat(30_000));
    // A budget of 16 MiB.
    let target = Target::start(
        "hostile-metadata",
        &[
            "queued.max.request.bytes=16777216",
            "socket.request.max.bytes=1048576",
            &rack,
        ],
    );
    let idle = target.resident();

    // 340 connections with 200 responses of 30 KB each: 2 GB.
    let ask = encoded(
        9,
        1,
        &MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        },
    );
    let many = ask.repeat(200);
    let mut readers: Vec<_> = (0..340).map(|_| target.connect()).collect();
    for reader in &mut readers {
        assert!(reader.send(&many));
    }
    // A new client is served, at the latest when the broker has closed the connections that do not
    // read.
    for _ in 0..2 {
        target.expect_service();
    }
    let grown = target.peak().saturating_sub(idle.max(target.idle));
    // The budget, what each thread adds before it checks again, and what the allocator keeps of
    // that.
    let bound = 32 * MIB;
    println!("2 GB of answers: grew by {grown} bytes, may grow by {bound}");
    assert!(
        grown <= bound,
        "grew by {grown} bytes for answers nobody takes"
    );
    target.wait_until("those who take nothing are cut", |target| {
        target.log().contains("does not read its answers")
    });
    drop(readers);
    target.expect_unharmed();
}
