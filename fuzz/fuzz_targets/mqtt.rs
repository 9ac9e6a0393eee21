//! The packets of an MQTT client. Whatever is accepted has valid names, and a message survives
//! encoding.
#![no_main]

use bytes::Bytes;
use mqtt::codec;
use mqtt::codec::encode::{self, OutgoingPublish, Recipient};
use mqtt::codec::packets::{Packet, Version};
use mqtt::limits;

// The codec alone, because its crate would bring the whole broker into the build.
extern crate self as gateway;

#[path = "../../crates/protocols/mqtt/src"]
#[allow(
    dead_code,
    unfulfilled_lint_expectations,
    reason = "the target uses a part of the crate"
)]
mod mqtt {
    pub mod codec;
    pub mod limits;
}

#[path = "../../crates/protocols/mqtt/src/machine"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod machine {
    mod message;
    mod session;

    pub use self::message::{Message, Properties};
    pub use self::session::{Subscription, Will};
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct PartitionId;

mod session {
    pub(crate) use crate::requests as subscribing;
}

mod requests {
    #![allow(dead_code, reason = "the codec only fills these in")]

    use crate::machine::Subscription;

    #[derive(Debug)]
    pub enum RetainHandling {
        Always,
        IfNew,
        Never,
    }

    #[derive(Debug)]
    pub struct SubscriptionRequest {
        pub group: Option<String>,
        pub subscription: Subscription,
        pub retain_handling: RetainHandling,
    }
}

fn check(data: &[u8]) {
    let len = codec::frame_len(data).ok().flatten().unwrap_or(data.len());
    let frame = Bytes::copy_from_slice(data.get(..len).unwrap_or(data));
    if let Some(will) = codec::connect(&frame).ok().and_then(|it| it.will) {
        assert!(names::is_valid_topic(&will.message.name) && will.message.qos <= 2);
    }

    for version in [Version::V31, Version::V311, Version::V5] {
        match codec::packet(&frame, version) {
            Ok(Packet::Publish(it)) if !it.message.name.is_empty() => {
                survives(&it.message, version)
            }
            Ok(Packet::Subscribe(_, requests)) => {
                for filter in requests.iter().flatten().map(|it| &*it.subscription.filter) {
                    let mut trie = names::FilterTrie::<_>::default();
                    trie.update(filter, |it| *it = Some(()));
                    let name = filter.replace(['+', '#'], "x");
                    let mut is_found = false;
                    trie.for_each_match(&name, &mut |()| is_found = true);
                    assert!(is_found && names::matches(filter, &name));
                }
            }
            _ => {}
        }
    }
}

fn survives(message: &machine::Message, version: Version) {
    let qos = message.qos;
    let is_retained = message.is_retained;
    let mut out = Vec::new();
    let outgoing = OutgoingPublish {
        message,
        qos,
        packet_id: 1,
        is_retained,
        is_dup: false,
        subscription_ids: &[],
        now_ms: 0,
    };
    assert!(encode::publish(
        &mut out,
        Recipient {
            version,
            packet_bytes_max: usize::MAX
        },
        &outgoing
    ));
    out.extend_from_slice(&message.payload);
    assert_eq!(codec::frame_len(&out), Ok(Some(out.len())));
    assert!(
        matches!(codec::packet(&out.into(), version), Ok(Packet::Publish(it)) if it.message == *message)
    );
}

fn seeds() -> Vec<Vec<u8>> {
    let packets: [(u8, &[u8]); 6] = [
        (0x10, b"\0\x04MQTT\x05\xce\0\x3c\x05\x11\0\0\0\x09\0\x01c\x05\x18\0\0\0\x01\0\x01w\0\x01x\0\x01u\0\x01p"),
        (0x34, b"\0\x03a/b\0\x01\x10\x01\x01\x08\0\x01r\x23\0\x01\x26\0\x01k\0\x01vpayload"),
        (0x82, b"\0\x01\x02\x0b\x01\0\x0c$share/g/+/#\x01"),
        (0xA2, b"\0\x01\0\0\x01a"),
        (0x50, b"\0\x01\x80\x04\x1f\0\x01x"),
        (0xE0, b"\x04\x05\x11\0\0\0\x01"),
    ];
    packets
        .map(|(first, body)| [&[first, body.len() as u8], body].concat())
        .into()
}

walser_fuzz::target!(check, seeds);
