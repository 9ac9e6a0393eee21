//! The frames of RocketMQ's classic clients, with their batches, properties and compressed bodies.
#![no_main]

use bytes::Bytes;
use remoting::frame::{self, Frame};
use remoting::wire;

// The codec alone, because its crate would bring the whole broker into the build.
#[path = "../../crates/protocols/rocketmq/src/remoting"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod remoting {
    pub mod frame;
    pub mod limits;
    pub mod wire;
}

const BODY_BYTES_MAX: usize = 64 << 10;

fn check(data: &[u8]) {
    let Some(request) = frame::decode(Bytes::copy_from_slice(data)) else {
        return;
    };
    for (name, value) in request.fields.iter() {
        let mut out = Vec::new();
        Frame {
            remark: name.to_owned(),
            ..Frame::default()
        }
        .with("name", value)
        .answer(request.head, &mut out);
        assert_eq!(frame::frame_len(&out), Some(out.len()));
        assert_eq!(
            frame::decode(out.into())
                .expect("its own frame")
                .fields
                .get("name"),
            Some(value)
        );
        assert!(wire::properties(value).all(|(name, value)| !name.contains(['\u{1}', '\u{2}']) && !value.contains('\u{2}')));
    }

    let mut rest = &*request.body;
    while let Some(draft) = wire::next_draft(&mut rest) {
        assert!(draft.body.len() < request.body.len());
    }

    if let Some(flag) = request.fields.get("f").and_then(|it| it.parse().ok()) {
        assert!(
            wire::unpack(&request.body, flag, BODY_BYTES_MAX)
                .is_none_or(|it| it.len() <= BODY_BYTES_MAX)
        );
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let batch = b"\0\0\0\x1b\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x01b\0\x04k\x01v\x02";
    let pack = |codec| records::codec::compress(codec, None, batch).expect("a small body");
    let bodies = [
        (0, batch.to_vec()),
        (1, b"\x78\x9c\x4b\x02\0\0\x63\0\x63".to_vec()),
        (0x101, pack(records::Codec::Lz4)),
        (0x201, pack(records::Codec::Zstd)),
    ];
    let send = |(flag, body)| {
        Frame {
            body,
            ..Frame::new(310)
        }
        .with("f", flag)
        .with("i", "TAGS\u{1}a\u{2}")
        .notice()
        .to_vec()
    };
    let binary = b"\0\0\0\x21\x01\0\0\x1d\x01\x36\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\0\0\0\0\x08\0\x01f\0\0\0\x010";
    bodies
        .into_iter()
        .map(send)
        .chain([binary.to_vec()])
        .collect()
}

walser_fuzz::target!(check, seeds);
