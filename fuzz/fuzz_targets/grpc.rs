//! What a RocketMQ 5 client sends: the frames of HTTP/2 before hyper sees them, and every request.
#![no_main]

use bytes::Bytes;
use prost::Message;
use rocketmq::proto::*;
use rocketmq::scanner::Scanner;

// The decoders alone, because their crate would bring the whole broker into the build.
#[path = "../../crates/protocols/rocketmq/src"]
#[allow(
    dead_code,
    unused_imports,
    reason = "the target uses a part of the crate"
)]
mod rocketmq {
    #[path = "."]
    pub mod proto {
        #[path = "proto/calls.rs"]
        mod calls;
        #[path = "proto/model.rs"]
        mod model;
        #[path = "proto/shape.rs"]
        mod shape;
        pub(crate) use self::{calls::*, model::*, shape::*};
    }
    #[path = "authority/scanner.rs"]
    pub mod scanner;
}

mod status {
    #[derive(Clone, prost::Message)]
    pub struct Status {}
}

const FIELDS_MAX: usize = 1_000;

/// What is accepted encodes to a request that reads the same.
fn survives<M: Message + Default>(data: &[u8]) -> Option<M> {
    let request = M::decode(Bytes::copy_from_slice(data)).ok()?;
    let encoded = request.encode_to_vec();
    assert_eq!(
        M::decode(&*encoded)
            .expect("its own encoding")
            .encode_to_vec(),
        encoded
    );
    Some(request)
}

fn check(data: &[u8]) {
    let mut whole = data.to_vec();
    let mut pieces = data.to_vec();
    let mut scanner = Scanner::new();
    Scanner::new().scan(&mut whole);
    pieces
        .chunks_mut(1 + data.len() % 7)
        .for_each(|piece| scanner.scan(piece));
    assert_eq!(whole, pieces);

    if let Some(count) = count_messages(data, FIELDS_MAX) {
        assert!(survives::<SendRequest>(data).is_none_or(|it| it.messages.len() <= count));
    }

    macro_rules! all {
        ($($request:ty),*) => { $(survives::<$request>(data);)* };
    }
    all!(
        RouteRequest,
        AssignmentRequest,
        ReceiveRequest,
        AckRequest,
        DeadLetterRequest,
        InvisibilityRequest
    );
    all!(
        EndTransactionRequest,
        RecallRequest,
        PullRequest,
        GroupOffsetRequest,
        QueryOffsetRequest,
        LiteRequest,
        Command
    );
}

fn seeds() -> Vec<Vec<u8>> {
    let mut message = rocketmq::proto::Message {
        body: Bytes::from_static(b"body"),
        ..Default::default()
    };
    message
        .properties
        .insert("name".to_owned(), "value".to_owned());
    message.system.keys.push("key".to_owned());
    let headers = [
        &[0; 24][..],
        b"\0\0\x10\x01\x04\0\0\0\x01\x40\x0a:authority\x03a:1",
    ]
    .concat();
    vec![
        SendRequest {
            messages: vec![message],
        }
        .encode_to_vec(),
        ReceiveRequest::default().encode_to_vec(),
        headers,
    ]
}

walser_fuzz::target!(check, seeds);
