//! The fields that the broker vouches for, and the denials that count when it writes for a user.

use std::time::Duration;

use bytes::Bytes;
use records::stamps::{AMQP_PROPERTIES, AUTHOR_HEADER, DEAD_LETTER_SOURCES};
use records::{BatchBuilder, Codec, Timestamp};
use wire::ErrorCode;
use wire::messages::fetch::{FetchRequest, PartitionData};

use crate::node::{
    Client, FETCH_BY_NAME, Node, PRODUCE_BY_NAME, fetch_request, produce_request, values,
};

type Headers<'a> = &'a [(&'a str, &'a [u8])];

fn batch(codec: Codec, records: &[(&str, Headers<'_>)]) -> Bytes {
    let mut batch = BatchBuilder::new(codec);
    for (value, headers) in records {
        let headers = Vec::from_iter(headers.iter().map(|(name, value)| (*name, Some(*value))));
        batch.push(
            Timestamp(1_767_225_600_000),
            None,
            Some(value.as_bytes()),
            &headers,
        );
    }
    batch.build().expect("a batch")
}

/// Returns the offset of the batch.
async fn produce(client: &mut Client, topic: &str, batch: Bytes) -> i64 {
    let mut response = client
        .call(PRODUCE_BY_NAME, &produce_request(topic, 0, batch))
        .await;
    let response = response.responses.remove(0).partition_responses.remove(0);
    assert_eq!(response.error_code, 0, "{response:?}");
    response.base_offset
}

async fn fetch(client: &mut Client, request: &FetchRequest) -> PartitionData {
    client
        .call(FETCH_BY_NAME, request)
        .await
        .responses
        .remove(0)
        .partitions
        .remove(0)
}

/// The headers of the first record from an offset on.
async fn headers_at(client: &mut Client, topic: &str, offset: i64) -> Vec<(String, Vec<u8>)> {
    let data = fetch(client, &fetch_request(topic, 0, offset)).await;
    let bytes = data
        .records
        .and_then(|records| records.to_bytes())
        .expect("records");
    let batch = records::Batch::parse(&bytes).expect("a batch");
    batch.check_crc().expect("a valid checksum");

    let section = batch.uncompressed_records(1 << 20).expect("a section");
    let record = batch
        .records(&section)
        .next()
        .expect("a record")
        .expect("a valid record");
    let owned = |(name, value): records::stamps::Header<'_>| {
        (
            String::from_utf8_lossy(name).into_owned(),
            value.unwrap_or_default().to_vec(),
        )
    };
    record.headers.map(owned).collect()
}

#[tokio::test]
async fn a_producer_writes_only_the_stamps_that_are_true_of_it() {
    let node = Node::secured(&[]).await;
    node.set_rules(&["write topic t"]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    admin.create("t", 1).await;

    // AMQP properties with only a `user-id`.
    let own: Headers<'_> = &[(AMQP_PROPERTIES, b"\0\x10\x03app")];
    let forged: Headers<'_> = &[
        (AMQP_PROPERTIES, b"\0\x10\x03ada"),
        (DEAD_LETTER_SOURCES, b"pay"),
        ("own", b"x"),
    ];
    let disarmed: Headers<'_> = &[(AMQP_PROPERTIES, b"\0\0"), ("own", b"x")];
    for codec in [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ] {
        let offsets = [
            produce(&mut app, "t", batch(codec, &[("v", own)])).await,
            produce(&mut app, "t", batch(codec, &[("v", forged)])).await,
            produce(&mut admin, "t", batch(codec, &[("v", forged)])).await,
        ];
        for (offset, expected) in offsets.into_iter().zip([own, disarmed, forged]) {
            let expected = expected
                .iter()
                .map(|(name, value)| ((*name).to_owned(), value.to_vec()));
            assert_eq!(
                headers_at(&mut admin, "t", offset).await,
                Vec::from_iter(expected)
            );
        }
    }
}

/// Moves the clock until a consumer gets this many records, and returns their values.
async fn wait_for_values(node: &Node, client: &mut Client, count: usize) -> Vec<String> {
    for _ in 0..6_000 {
        let found = values(
            fetch(client, &fetch_request("t", 0, 0))
                .await
                .records
                .as_ref(),
        );
        // A marker in place of the waiting records has a value too.
        let found = Vec::from_iter(found.into_iter().filter(|value| value.starts_with("of ")));
        if found.len() >= count {
            return found;
        }
        node.sim.clock.advance(Duration::from_millis(100));
        env::clock::sleep(Duration::from_millis(10)).await;
    }
    panic!("the delayed records never come");
}

#[tokio::test]
async fn a_delayed_record_waits_while_its_author_is_denied() {
    let node = Node::secured(&[]).await;
    node.set_rules(&["write topic t"]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;

    // The author does not count against the topic's limit, and a client cannot choose it.
    let as_admin = [&b"127.0.0.1"[..], b"User:admin", b"t"].join(&0);
    let posing: Headers<'_> = &[
        ("walser-deliver-after", b"1000"),
        (AUTHOR_HEADER, &as_admin),
    ];
    let delayed: Headers<'_> = &[("walser-deliver-after", b"1000")];
    let full = batch(
        Codec::None,
        &[("of app", posing), ("of app", delayed), ("of app", delayed)],
    );
    let limit = full.len().to_string();
    admin
        .create_with(
            "t",
            1,
            &[("delivery.delay", "true"), ("max.message.bytes", &limit)],
        )
        .await;
    produce(&mut app, "t", full).await;
    produce(
        &mut admin,
        "t",
        batch(Codec::None, &[("of admin", delayed)]),
    )
    .await;

    node.set_rules(&["-write topic t"]).await;
    assert_eq!(wait_for_values(&node, &mut admin, 1).await, ["of admin"]);

    node.set_rules(&[]).await;
    let all = wait_for_values(&node, &mut admin, 4).await;
    assert_eq!(all, ["of admin", "of app", "of app", "of app"]);
}

#[tokio::test]
async fn a_denial_hides_only_the_dead_letters_from_its_topic() {
    let node = Node::secured(&[]).await;
    node.set_rules(&["read topic dlq.all", "-read topic pay"])
        .await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    admin.create("dlq.all", 1).await;
    node.broker
        .local_node()
        .protect_copies("pay", "dlq.all")
        .await
        .expect("a quorum");

    let of_pay: (&str, Headers<'_>) = ("secret", &[(DEAD_LETTER_SOURCES, b"pay")]);
    let mixed: [(&str, Headers<'_>); 5] = [
        of_pay,
        ("job", &[(DEAD_LETTER_SOURCES, b"jobs")]),
        ("secret by a detour", &[(DEAD_LETTER_SOURCES, b"pay,jobs")]),
        (
            "secret of an earlier release",
            &[("__dlq.errors.topic", b"jobs")],
        ),
        ("no dead letter", &[]),
    ];
    produce(&mut admin, "dlq.all", batch(Codec::Lz4, &mixed)).await;
    let last = produce(&mut admin, "dlq.all", batch(Codec::None, &[of_pay])).await;

    let request = fetch_request("dlq.all", 0, 0);
    assert_eq!(
        values(fetch(&mut admin, &request).await.records.as_ref()).len(),
        6
    );
    assert_eq!(
        values(fetch(&mut app, &request).await.records.as_ref()),
        ["job", "no dead letter"]
    );

    // A marker moves the consumer past hidden records at the end.
    let rest = fetch(&mut app, &fetch_request("dlq.all", 0, last)).await;
    let bytes = rest
        .records
        .and_then(|records| records.to_bytes())
        .expect("a marker");
    let header = records::BatchHeader::parse(&bytes).expect("a batch");
    assert!(header.attributes.is_control() && header.size_in_bytes() == bytes.len());
    assert_eq!(header.last_offset().0, last);

    let denied = ErrorCode::TopicAuthorizationFailed.number();
    node.set_rules(&["read topic dlq.all", "-read topic pay", "all cluster"])
        .await;
    let as_mirror = FetchRequest {
        isolation_level: broker::read::STORED_ISOLATION_LEVEL,
        ..request.clone()
    };
    assert_eq!(fetch(&mut app, &as_mirror).await.error_code, denied);
    node.set_rules(&["-read topic pay"]).await;
    assert_eq!(fetch(&mut app, &request).await.error_code, denied);
}
