//! What clients of AMQP 0-9-1, AMQP 1.0 and STOMP send. Whatever is accepted survives its way to a
//! consumer.
#![no_main]

use bytes::Bytes;
use fields::{Properties, Reader, Table, TableBuilder};

// The codecs alone, because their crates would bring the whole broker into the build.
extern crate self as broker;
extern crate self as listeners;

#[path = "../../crates/protocols/amqp/src/v091"]
#[allow(
    dead_code,
    unfulfilled_lint_expectations,
    reason = "the target uses a part of the crate"
)]
mod v091 {
    pub mod codec;
    pub mod exception;
}

#[path = "../../crates/protocols/amqp/src/v1"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod v1 {
    pub mod address;
    pub mod failure;
    pub mod frames;
    pub mod message;
    pub mod types;

    pub fn check_address(text: &str) {
        for is_topic in [false, true] {
            let _ = address::Address::parse(text, is_topic).map(|it| it.route().0.len());
        }
    }
}

#[path = "../../crates/protocols/amqp/src/stomp"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod stomp {
    pub mod codec;
    pub mod destination;
    pub mod error;
    pub mod headers;
    mod limits;
}

#[path = "../../crates/protocols/amqp/src/limits.rs"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod limits;

use stomp::{destination, headers};

mod refusals {
    pub fn record_limit_hit(_: &str, _: &dyn std::fmt::Display) {}
}

mod session {
    pub(crate) use crate::message as connection;
}

mod message {
    #![allow(dead_code, reason = "the codecs only fill these in")]

    #[derive(Debug)]
    pub struct NewExchange<'a> {
        pub name: &'a str,
        pub kind: &'a str,
        pub is_durable: bool,
        pub is_auto_delete: bool,
        pub is_internal: bool,
        pub arguments: fields::Table<'a>,
    }

    #[derive(Debug)]
    pub struct NewQueue<'a> {
        pub name: &'a str,
        pub is_durable: bool,
        pub is_exclusive: bool,
        pub is_auto_delete: bool,
        pub arguments: fields::Table<'a>,
    }

    #[derive(Default)]
    pub struct Message<'a> {
        pub exchange: &'a str,
        pub key: &'a str,
        pub properties: std::borrow::Cow<'a, [u8]>,
        pub body: &'a [u8],
        pub sections: Option<&'a [u8]>,
        pub due_ms: Option<i64>,
        pub jms: Jms<'a>,
        pub broker_death_count: usize,
        pub encrypted_bcc: Option<&'a [u8]>,
        pub has_derived_id: bool,
        pub is_edited: bool,
    }

    #[derive(Clone, Copy, Default)]
    pub struct Jms<'a> {
        pub group: Option<&'a str>,
        pub sequence: Option<u32>,
        pub created_ms: Option<u64>,
    }

    impl Message<'_> {
        pub fn parsed_properties(&self) -> fields::Properties<'_> {
            fields::Properties::parse(&self.properties).expect("a codec has made bad properties")
        }
    }
}

struct OutputBuffer(Vec<u8>);

impl OutputBuffer {
    fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }

    fn put_payload_slice(&mut self, part: &[u8], _: &Bytes) {
        self.0.extend(part);
    }
}

struct InputBuffer(Bytes);

impl InputBuffer {
    fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn take(&mut self, len: usize) -> Option<Bytes> {
        (len <= self.0.len()).then(|| self.0.split_to(len))
    }
}

fn check_091(data: &[u8]) {
    let _ = v091::codec::decode_frame(&Bytes::copy_from_slice(data));
    if let [class, method, arguments @ ..] = data {
        let _ = v091::codec::decode_method(((*class).into(), (*method).into()), arguments);
    }
    if let Ok(table) = Table::parse(data) {
        assert!(Iterator::eq(table.collect::<TableBuilder>().table(), table));
        assert!(Table::parse(&table.normalized()).is_ok());
    }

    if let Ok(properties) = Properties::parse(data) {
        assert_eq!(properties.encode(), data);
        headers::put_properties(
            &mut stomp::codec::Writer::new(
                &mut OutputBuffer(Vec::new()),
                stomp::codec::Version::V12,
                "MESSAGE",
            ),
            &properties,
        );
        let head = v1::message::encode_delivery_prefix(
            &message::Message {
                properties: data.into(),
                ..Default::default()
            },
            0,
            true,
        );
        assert!(
            head.len() > limits::SECTIONS_BYTES_MAX
                || v1::message::IncomingMessage::parse(&head).is_ok()
        );
    }
}

fn check_1(data: &[u8]) {
    let _ = (
        v1::frames::split_frame(data),
        v1::types::Value::read(&mut Reader(data)).map(|it| it.write(&mut Vec::new())),
    );
    if let Ok(received) = v1::message::IncomingMessage::parse(data) {
        let message = received.to_message("e", "k", Some("origin"), 0);
        let payload = [
            &v1::message::encode_delivery_prefix(&message, 1, false),
            message.body,
        ]
        .concat();
        let again = v1::message::IncomingMessage::parse(&payload)
            .map(|it| it.to_message("e", "k", None, 0).body.to_vec());
        assert!(payload.len() > limits::SECTIONS_BYTES_MAX || again.as_deref() == Ok(message.body));
    }
    // A Kafka producer can put any bytes into the header with the sections.
    let _ = v1::message::encode_delivery_prefix(
        &message::Message {
            properties: vec![0, 0].into(),
            sections: Some(data),
            ..Default::default()
        },
        0,
        true,
    );
}

fn check_stomp(data: &[u8]) {
    let whole = stomp::codec::FrameSplitter::default()
        .frame_len(data, 1_000)
        .ok()
        .flatten();
    let mut cutter = stomp::codec::FrameSplitter::default();
    let in_pieces =
        (0..=data.len()).find_map(|len| cutter.frame_len(&data[..len], 1_000).transpose());
    assert_eq!(whole, in_pieces.and_then(Result::ok));

    let Some(Ok(frame)) =
        whole.map(|len| stomp::codec::Frame::parse(&data[..len], stomp::codec::Version::V12))
    else {
        return;
    };
    let _ = headers::arguments_of(&frame);
    if let Ok(encoded) = headers::properties_of(&frame, None) {
        assert!(Properties::parse(&encoded).is_ok());
    }

    let mut output = OutputBuffer(Vec::new());
    let mut writer = stomp::codec::Writer::new(&mut output, stomp::codec::Version::V12, "MESSAGE");
    frame
        .headers
        .iter()
        .for_each(|(name, value)| _ = writer.header(name, value));
    writer.end();
    let named = Vec::from_iter(frame.headers.into_iter().filter(|it| !it.0.is_empty()));
    assert_eq!(
        stomp::codec::Frame::parse(&output.0, stomp::codec::Version::V12)
            .unwrap()
            .headers,
        named
    );
}

fn check(data: &[u8]) {
    check_091(data);
    check_1(data);
    check_stomp(data);
    if let Ok(text) = str::from_utf8(data) {
        let _ = destination::Destination::parse(text).map(|it| it.route().0.len());
        v1::check_address(text);
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 11] = [
        b"/exchanges/a%20b/key",
        b"/exchange/amq.topic/a%2Fb",
        b"\x01\0\x01\0\0\0\x0a\0\x3c\0\x28\0\0\0\x01q\0\xce",
        b"\x02\0\x01\0\0\0\x0f\0\x3c\0\0\0\0\0\0\0\0\0\x01\x10\0\x02\xce",
        b"\x32\x0a\0\0\x01q\x02\0\0\0\x04\x01ab\x05",
        b"\xb3\x40\x01t\0\0\0\x14\x01aI\0\0\0\x07\x03x-bA\0\0\0\x04S\0\0\0\x02\x01r\x011\0\0\0\0\0\0\0\x09",
        b"\x01aF\0\0\0\x0b\x01bD\x02\0\0\x01\0\x01cV",
        b"\0\0\0\x12\x02\0\0\0\0\x53\x13\xc0\x05\x02\x43\x52\x01\x40",
        b"\0\x53\x70\xc0\x02\x01\x41\0\x53\x72\xc1\x06\x02\xa3\x01a\x51\x01\0\x53\x73\xc0\x04\x01\xa1\x01i\0\x53\x74\xc1\x06\x02\xa1\x01k\x54\x07\0\x53\x77\xa1\x01v",
        b"SEND\r\ndestination:/queue/a\\cb\r\nk:1\r\nk:2\r\n\r\nbody\0\n",
        b"SEND\ncontent-length:2\n\n\0\0\0",
    ];
    seeds.map(<[u8]>::to_vec).into()
}

walser_fuzz::target!(check, seeds);
