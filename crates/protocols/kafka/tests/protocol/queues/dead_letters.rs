//! Dead-letter topics (KIP-1191).

use super::delete_before;
use super::member::{ACCEPT, Bench, REJECT, RELEASE, eventually};
use crate::node::{FETCH_BY_NAME, fetch_request};

const TOPIC: (&str, &str) = ("errors.deadletterqueue.topic.name", "dlq.t");
const COPY: (&str, &str) = ("errors.deadletterqueue.copy.record.enable", "true");
const ENABLE: (&str, &str) = ("errors.deadletterqueue.group.enable", "true");

/// Each letter as its value and the values of its headers.
async fn letters(bench: &mut Bench) -> Vec<String> {
    let answer = bench
        .client
        .call(FETCH_BY_NAME, &fetch_request("dlq.t", 0, 0))
        .await;
    let bytes = answer.responses[0].partitions[0]
        .records
        .as_ref()
        .and_then(|it| it.to_bytes());
    let mut letters = Vec::new();
    for batch in records::batches(&bytes.expect("records")).flatten() {
        for record in batch.records(batch.record_section()).flatten() {
            let (ids, own): (Vec<_>, Vec<_>) = record.headers.partition(|it| it.0 == b"walser-id");
            assert_eq!(
                ids.len(),
                usize::from(record.value.is_some()),
                "only a copy has an id"
            );
            let (topic_ids, own): (Vec<_>, Vec<_>) = own
                .into_iter()
                .partition(|it| it.0 == b"__dlq.errors.topic.id");
            assert_eq!(
                topic_ids.len(),
                usize::from(record.value.is_none()),
                "a reference names its topic's id"
            );

            let parts = [record.value]
                .into_iter()
                .chain(own.into_iter().map(|header| header.1));
            let parts: Vec<_> = parts
                .map(|it| String::from_utf8_lossy(it.unwrap_or(b"-")))
                .collect();
            letters.push(parts.join(" "));
        }
    }
    letters
}

#[tokio::test]
async fn rejected_and_exhausted_records_get_letters() {
    let mut bench = Bench::new(&[
        TOPIC,
        (COPY.0, "false"),
        ("share.delivery.count.limit", "2"),
    ])
    .await;
    bench.client.create_with("dlq.t", 1, &[ENABLE]).await;
    bench.produce(&[&["a", "b", "c"]]).await;
    let mut member = bench.member("one").await;
    member.acquire(9).await;
    member.settle(0, 2, &[REJECT, RELEASE, ACCEPT]).await;
    assert_eq!(member.acquire(9).await, [(1, 1, 2)]);

    member.settle(1, 1, &[RELEASE]).await;
    bench.reaches(3).await;
    let expected = [
        "- t 0 0 g 1 Offset rejected by client. t",
        "- t 0 1 g 2 Offset delivery count exceeded the threshold. t",
    ];
    assert_eq!(letters(&mut bench).await, expected);
}

#[tokio::test]
async fn dead_records_wait_for_their_topic_across_a_crash_and_block_nobody() {
    let mut bench = Bench::new(&[TOPIC, COPY]).await;
    bench
        .produce(&[
            &["deleted", "b", &"too large".repeat(100), "d"],
            &["healthy"],
        ])
        .await;
    let mut member = bench.member("one").await;
    member.acquire(1).await;
    member.settle(0, 3, &[REJECT]).await;

    let mut bench = bench.crash().await;
    let mut member = bench.member("two").await;
    assert_eq!(member.acquire(9).await, [(4, 4, 1)]);

    member.settle(4, 4, &[ACCEPT]).await;
    drop(member);
    delete_before(&mut bench, 1).await;
    assert_eq!(bench.summary().await, (0, 1));

    bench
        .client
        .create_with("dlq.t", 1, &[ENABLE, ("max.message.bytes", "600")])
        .await;
    bench.reaches(5).await;
    let expected = ["- t 0 0", "b t 0 1", "- t 0 2", "d t 0 3"];
    assert_eq!(
        letters(&mut bench).await,
        expected.map(|it| format!("{it} g 1 Offset rejected by client. t"))
    );
}

#[tokio::test]
async fn a_crash_at_any_step_leaves_one_letter_however_many_records_follow_it() {
    let mut has_crashed_before_done = false;
    for step in 1.. {
        let mut bench = Bench::new(&[TOPIC, COPY]).await;
        bench.client.create_with("dlq.t", 1, &[ENABLE]).await;
        bench.produce(&[&["poison"]]).await;
        let mut member = bench.member("one").await;
        member.acquire(1).await;

        let disk = bench.node.sim.disk.clone();
        disk.stop_at(step);
        let rejecting = async {
            member.settle(0, 0, &[REJECT]).await;
            bench.reaches(1).await;
        };
        tokio::select! {
            biased;
            () = eventually("the machine stops", async || disk.stopped()) => {}
            () = rejecting => break,
        }

        let mut bench = bench.crash().await;
        let is_written = bench.client.produce("dlq.t", 0, &["other"]).await == 1;
        if !is_written || bench.summary().await == (1, 0) {
            continue;
        }
        has_crashed_before_done = true;
        let mut last_offset = 0;
        for _ in 0..5 {
            bench.client.produce("dlq.t", 0, &["other"; 25_000]).await;
            last_offset = bench.client.produce("dlq.t", 0, &["other"]).await;
        }

        bench.member("two").await.gets_nothing().await;
        bench.reaches(1).await;
        let next_offset = bench.client.produce("dlq.t", 0, &["other"]).await;
        assert_eq!(next_offset, last_offset + 1, "step {step}");
    }
    assert!(has_crashed_before_done);
}
