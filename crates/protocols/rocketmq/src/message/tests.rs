//! Requests with random damage: each is refused, or its message comes back from its record as it
//! was.

use gateway::StoredRecord;
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message as _;

use super::{MessageGroupKeys, to_batch, to_message};
use crate::call::decode;
use crate::handlers::send::check_decoded_size;
use crate::proto::{Message, SendRequest, SystemProperties, Time, message_type};
use crate::status::Result;

fn request(kind: i32) -> Vec<u8> {
    let system = SystemProperties {
        message_id: "01AB".to_owned(),
        message_type: kind,
        keys: vec!["a".to_owned(), "ü".to_owned()],
        message_group: (kind == message_type::FIFO).then(|| "line".to_owned()),
        deliver_at: (kind == message_type::DELAY).then(|| Time::from_ms(9_500)),
        lite_topic: (kind == message_type::LITE).then(|| "session".to_owned()),
        priority: (kind == message_type::PRIORITY).then_some(3),
        ..SystemProperties::default()
    };
    let properties = [("p".to_owned(), "v".to_owned())].into();
    let message = Message {
        system,
        properties,
        body: "body".into(),
        ..Message::default()
    };
    SendRequest {
        messages: vec![message],
    }
    .encode_to_vec()
}

/// The types of the messages that come back.
fn round_trip(request: Vec<u8>) -> Result<Vec<i32>> {
    check_decoded_size(&request)?;
    let one = |sent: Message| {
        let (bytes, _) = to_batch(&sent, None, 1_000)?;
        let batch = records::batches(&bytes).next().unwrap().unwrap();
        let record = batch
            .uncompressed_records(usize::MAX)
            .unwrap()
            .to_vec()
            .into();
        let stored = StoredRecord {
            partition: 0,
            offset: 0,
            timestamp: 1_000,
            count: 1,
            record,
        };
        let got = to_message(&stored, "t", &sent.topic, MessageGroupKeys::RocketMqOnly);
        let essence = |Message {
                           body,
                           properties,
                           system,
                           ..
                       }| {
            let lines = [system.message_group, system.lite_topic].map(Option::unwrap_or_default);
            (
                body,
                properties,
                lines,
                system.message_id,
                system.keys,
                system.priority,
            )
        };
        let kind = got.system.message_type;
        assert_eq!(essence(got), essence(sent));
        Ok(kind)
    };
    decode::<SendRequest>(request.into())?
        .messages
        .into_iter()
        .map(one)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]
    #[test]
    fn a_message_is_refused_or_kept_whole(kind in 1..=6, damage: [(Index, u8); 3]) {
        let mut bytes = request(kind);
        prop_assert_eq!(round_trip(bytes.clone()).unwrap(), [kind]);
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
            if let Err(status) = round_trip(bytes.clone()) {
                prop_assert!((40_000..50_000).contains(&status.code));
            }
        }
    }
}
