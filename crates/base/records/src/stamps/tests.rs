//! Which stamps a client's record keeps, and which sources a dead letter names.

use super::*;
use crate::{Batch, BatchBuilder, Codec, Timestamp, check_records};

const SHOP: ProducerIdentity<'static> = ProducerIdentity {
    user: "shop",
    owner_hash: Some("own hash"),
};

fn batch_with(headers: &[(&str, Option<&[u8]>)]) -> bytes::Bytes {
    let mut batch = BatchBuilder::new(Codec::None);
    batch.push(Timestamp(1), None, Some(b"before"), &[]);
    batch.push(Timestamp(9), Some(b"key"), None, headers);
    batch.build().unwrap()
}

fn check(sent: &[(&str, Option<&[u8]>)], expected: &[(&str, Option<&[u8]>)]) {
    let sent_bytes = batch_with(sent);
    let batch = Batch::parse(&sent_bytes).unwrap();
    let stored = remove_forged_stamps(batch.records(batch.record_section()), SHOP);

    let expected_section = batch_with(expected)[crate::HEADER_LEN..].to_vec();
    assert_eq!(
        stored,
        (sent != expected).then_some(expected_section),
        "{sent:?}"
    );
    let summary = check_records(batch.record_section(), &batch.header).unwrap();
    assert!(
        summary.has_stamps || sent == expected,
        "the log would not look at {sent:?}"
    );
}

fn properties(user_id: Option<&[u8]>) -> Vec<u8> {
    Properties {
        user_id,
        app_id: Some(b"app"),
        ..Properties::default()
    }
    .encode()
}

#[test]
fn true_claims_leave_the_batch_as_it_is() {
    let own = properties(Some(b"shop"));
    let headers = [
        (AMQP_PROPERTIES, Some(&*own)),
        (ROCKETMQ_OWNER, Some(b"own hash")),
        (DEAD_LETTER_TOPIC, Some(b"jobs")),
        ("__connect.errors.topic", None),
    ];
    check(&headers, &headers);
}

#[test]
fn every_false_stamp_is_removed_and_nothing_else() {
    for name in [
        AMQP_DEATHS,
        ROCKETMQ_OWNER,
        ROCKETMQ_RETRY,
        DEAD_LETTER_SOURCES,
        AUTHOR_HEADER,
    ] {
        let stamp = (name, Some(&b"1"[..]));
        check(&[stamp, ("own", None), stamp], &[("own", None)]);
    }
}

#[test]
fn properties_lose_only_the_id_of_another_user() {
    let forged = properties(Some(b"admin"));
    let anonymous = properties(None);
    let malformed = (AMQP_PROPERTIES, Some(&b"\xff"[..]));
    check(
        &[malformed, (AMQP_PROPERTIES, Some(&forged))],
        &[malformed, (AMQP_PROPERTIES, Some(&anonymous))],
    );
}

#[test]
fn a_dead_letter_lists_every_topic_that_its_message_has_been_in() {
    let sources = |headers: &[(&str, &str)]| {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        dead_letter_sources("jobs", headers)
    };

    assert_eq!(sources(&[("own", "x")]), "jobs");
    assert_eq!(sources(&[(DEAD_LETTER_SOURCES, "jobs,pay")]), "pay,jobs");
    assert_eq!(sources(&[(DEAD_LETTER_TOPIC, "pay")]), "*,jobs");
    assert_eq!(
        sources(&[(ROCKETMQ_RETRY, ""), (DEAD_LETTER_SOURCES, "pay")]),
        "*,jobs"
    );
    assert_eq!(
        sources(&[(DEAD_LETTER_SOURCES, &"x".repeat(SOURCES_BYTES_MAX))]),
        "*"
    );
}
