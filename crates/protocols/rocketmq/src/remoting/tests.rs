//! Frames and bodies as clients write them.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use proptest::prelude::*;

use super::frame::{Frame, decode, frame_len};
use super::outgoing::MessageEncoder;
use super::system_headers;
use super::wire::{self, MessagePosition};

fn json_frame(header: &str, body: &[u8]) -> Bytes {
    let len = |len: usize| u32::try_from(len).unwrap().to_be_bytes();
    [
        &len(4 + header.len() + body.len())[..],
        &len(header.len()),
        header.as_bytes(),
        body,
    ]
    .concat()
    .into()
}

#[test]
fn a_json_header_gives_its_fields_as_text() {
    let header = r#"{"code":310,"extFields":{"i":"a\u0001b","e":3,"m":false,"n":null},"language":"GO","opaque":7,"x":[1]}"#;
    let request = decode(json_frame(header, b"body")).unwrap();
    let fields: Vec<_> = request.fields.iter().collect();
    assert_eq!(
        fields,
        [("i", "a\u{1}b"), ("e", "3"), ("m", "false"), ("n", "")]
    );
    assert_eq!(
        (request.code, request.language, &*request.body),
        (310, "GO", &b"body"[..])
    );
}

#[test]
fn a_malformed_frame_is_refused() {
    let many: Vec<_> = (0..65).map(|it| format!(r#""{it}":"""#)).collect();
    for header in [
        "",
        "{}",
        r#"{"code":1,"extFields":{"a":[]}}"#,
        &format!(r#"{{"code":1,"extFields":{{{}}}}}"#, many.join(",")),
    ] {
        assert!(decode(json_frame(header, b"")).is_none(), "{header}");
    }
    for frame in [
        &b"\0\0\0\0"[..],
        b"\0\0\0\x04\0\0\0\x01",
        b"\0\0\0\x04\x02\0\0\0",
        b"\0\0\0\x05\x01\0\0\x01\0",
    ] {
        assert!(decode(Bytes::from_static(frame)).is_none(), "{frame:?}");
    }
}

#[test]
fn a_body_is_unpacked_only_up_to_its_limit() {
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
    zlib.write_all(&[7; 1_000]).unwrap();
    let pack = |codec| records::codec::compress(codec, None, &[7; 1_000]).unwrap();
    for (packed, flag) in [
        (zlib.finish().unwrap(), 0x301),
        (pack(records::Codec::Lz4), 0x101),
        (pack(records::Codec::Zstd), 0x201),
    ] {
        assert_eq!(
            wire::unpack(&packed, flag, 1_000).as_deref(),
            Some(&[7; 1_000][..]),
            "{flag:x}"
        );
        assert_eq!(wire::unpack(&packed, flag, 999), None, "{flag:x}");
        assert_eq!(
            wire::unpack(&packed[..packed.len() / 2], flag, 1_000),
            None,
            "{flag:x} cut off"
        );
    }
}

#[test]
fn a_delivered_body_has_the_checksum_of_zlib() {
    let time = (0, "0.0.0.0:0".parse().unwrap());
    let mut out = Vec::new();
    let message = wire::Delivery {
        topic: "t",
        position: MessagePosition::from_commit_log_offset(0),
        flag: 0,
        system_flag: 0,
        born: time,
        stored: time,
        reconsume_times: 0,
        body: b"123456789",
        properties: wire::Properties::default(),
    };
    message.write(&mut out);
    assert_eq!(out[8..12], (0xCBF4_3926_u32 & 0x7FFF_FFFF).to_be_bytes());
}

/// The `sysFlag` and the properties with which a record of these headers arrives.
fn delivered(topic: &str, headers: &[(&str, &str)]) -> (u8, BTreeMap<String, String>) {
    let all = [("rocketmq.id", "ID")].iter().chain(headers);
    let all = Vec::from_iter(all.map(|(name, value)| (*name, Some(value.as_bytes()))));
    let mut batch = records::BatchBuilder::new(records::Codec::None);
    let bytes = batch
        .push(records::Timestamp(1), None, Some(b"x"), &all)
        .build()
        .unwrap();
    let batch = records::batches(&bytes).next().unwrap().unwrap();
    let record = batch
        .uncompressed_records(usize::MAX)
        .unwrap()
        .to_vec()
        .into();
    let stored = gateway::StoredRecord {
        partition: 0,
        offset: 0,
        timestamp: 1,
        count: 1,
        record,
    };
    let host = "0.0.0.0:0".parse().unwrap();
    let source = MessageEncoder {
        topic,
        client_topic: "t",
        host,
        is_dead_letter_topic: topic.starts_with("dlq."),
    };
    let out = source.encode(&[stored], usize::MAX).0;

    // The body and the topic have one byte each.
    let properties = wire::properties(str::from_utf8(&out[93..]).unwrap());
    (
        out[39],
        properties
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    )
}

#[test]
fn a_delay_arrives_as_its_producer_has_asked_for_it() {
    for name in [
        "DELAY",
        "TIMER_DELAY_SEC",
        "TIMER_DELAY_MS",
        "TIMER_DELIVER_MS",
    ] {
        let header = system_headers::header_of(name).unwrap();
        assert_eq!(delivered("t", &[(header, "3")]).1[name], "3");
    }
    assert_eq!(system_headers::header_of("ORIGIN_MESSAGE_ID"), None);
}

#[test]
fn a_committed_message_names_its_transaction() {
    let headers = [
        ("rocketmq.transaction", ""),
        ("rocketmq.producer.group", "shop"),
    ];
    let (flag, properties) = delivered("t", &headers);
    assert_eq!(
        (
            flag,
            &*properties["PGROUP"],
            &*properties["__transactionId__"]
        ),
        (8, "shop", "ID")
    );
}

#[test]
fn retries_and_dead_letters_name_their_first_delivery() {
    let origin = |topic, headers: &[_]| delivered(topic, headers).1.remove("ORIGIN_MESSAGE_ID");
    let first = MessagePosition {
        is_retry: false,
        partition: 2,
        offset: 7,
    }
    .to_message_id("0.0.0.0:0".parse().unwrap());
    let letter = [
        ("__dlq.errors.partition", "2"),
        ("__dlq.errors.offset", "7"),
    ];
    assert_eq!(origin("dlq.g", &letter), Some(first.clone()));
    assert_eq!(origin("t", &letter), None);
    assert_eq!(
        origin("walser-retry.g", &[("rocketmq.retry", "1 t 2 7 t")]),
        Some(first)
    );

    // A consumer that sends the whole message back does not say where it was.
    let whole = [
        ("rocketmq.retry", "1 t 0 -1 t"),
        ("rocketmq.origin.id", "OLD"),
    ];
    assert_eq!(origin("walser-retry.g", &whole).as_deref(), Some("OLD"));
    assert_eq!(origin("walser-retry.g", &whole[..1]), None);
}

proptest! {
    #[test]
    fn an_answer_reads_back_in_the_encoding_of_its_request(is_binary: bool, value: String, body: Vec<u8>) {
        let binary = Bytes::from_static(b"\0\0\0\x19\x01\0\0\x15\0\x0b\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0\0\0\0\0");
        let request = decode(if is_binary { binary } else { json_frame(r#"{"code":11,"opaque":7}"#, b"") }).unwrap();
        let mut out = Vec::new();
        Frame { body: body.clone(), remark: value.clone(), ..Frame::new(19) }.with("name", &value).answer(request.head, &mut out);
        prop_assert_eq!((frame_len(&out), out[4]), (Some(out.len()), u8::from(is_binary)));
        let answer = decode(out.into()).unwrap();
        prop_assert!(answer.head.is_response());
        prop_assert_eq!((answer.code, answer.fields.get("name"), &*answer.body), (19, Some(&*value), &*body));
    }

    #[test]
    fn a_position_survives_its_number(is_retry: bool, partition in 0..1 << 16, offset in 0..1_i64 << 46) {
        let position = MessagePosition { is_retry, partition, offset };
        prop_assert!(position.to_commit_log_offset() >= 0);
        prop_assert_eq!(MessagePosition::from_commit_log_offset(position.to_commit_log_offset()), position);
        let id = position.to_message_id("10.0.171.1:9876".parse().unwrap());
        prop_assert_eq!(id, format!("0A00AB0100002694{:016X}", position.to_commit_log_offset()));
    }
}
