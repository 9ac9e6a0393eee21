//! What is encoded decodes to the same, and no input panics. `compat/clients/mqtt` checks the
//! standards' statements.

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::encode::{self, OutgoingPublish, Recipient};
use super::packets::{Packet, Version};
use super::{connect, frame_len, packet};
use crate::machine::{Message, Properties};

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

fn message() -> impl Strategy<Value = Message> {
    let text = || "[a-zé /]{1,9}";
    let properties = (
        any::<Option<bool>>(),
        prop::option::of(text()),
        prop::option::of(text()),
        prop::collection::vec((text(), text()), 1..4),
    );

    let properties = properties.prop_map(|(is_text, content_type, reply_to, user)| {
        Box::new(Properties {
            is_text,
            content_type,
            reply_to,
            correlation: Some("\0".into()),
            user,
        })
    });

    (
        text(),
        0..20_000_usize,
        0..3_u8,
        any::<bool>(),
        prop::option::of(properties),
    )
        .prop_map(|(name, size, qos, is_retained, properties)| Message {
            name,
            payload: vec![7; size].into(),
            qos,
            is_retained,
            properties,
            ..Message::default()
        })
}

fn encoded(message: &Message, version: Version, bytes_max: usize) -> Option<Vec<u8>> {
    let Message {
        qos, is_retained, ..
    } = *message;
    let outgoing = OutgoingPublish {
        message,
        qos,
        packet_id: 9,
        is_retained,
        is_dup: false,
        subscription_ids: &[],
        now_ms: 0,
    };
    let mut out = Vec::new();
    encode::publish(
        &mut out,
        Recipient {
            version,
            packet_bytes_max: bytes_max,
        },
        &outgoing,
    )
    .then(|| [&out[..], &message.payload].concat())
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_message_survives_encoding(message in message(), version in prop::sample::select(&VERSIONS[..])) {
        let frame = Bytes::from(encoded(&message, version, usize::MAX).unwrap());
        prop_assert_eq!(frame_len(&frame), Ok(Some(frame.len())));
        prop_assert!(encoded(&message, version, frame.len()).is_some());
        prop_assert!(encoded(&message, version, frame.len() - 1).is_none());
        let Ok(Packet::Publish(decoded)) = packet(&frame, version) else { panic!("{frame:?} is refused") };
        let properties = message.properties.clone().filter(|_| version == Version::V5);
        prop_assert_eq!(decoded.message, Message { properties, ..message });
    }

    #[test]
    fn a_changed_packet_is_refused_or_has_a_valid_name(message in message(), at in 0..60_usize, byte: u8, len in 0..80_usize) {
        let mut frame = encoded(&message, Version::V5, usize::MAX).unwrap();
        frame.truncate(len);
        frame.get_mut(at).into_iter().for_each(|it| *it = byte);
        let frame = Bytes::from(frame);
        prop_assert!(connect(&frame).is_err());
        for version in VERSIONS {
            if let Ok(Packet::Publish(it)) = packet(&frame, version) {
                prop_assert!(names::is_valid_topic(&it.message.name) || it.alias.is_some());
            }
        }
    }
}
