//! The lines of NATS. A message survives encoding, no header of the broker gets past the check, and
//! the router agrees with plain matching.
#![no_main]

use subjects::codec::{self, NatsOp, ParseOutcome};
use subjects::{Message, Peer, Router, headers};

const PAYLOAD_MAX: usize = 1 << 10;

fn check(mut data: &[u8]) {
    let mut router = Router::default();
    let mut filters = Vec::new();
    loop {
        let (op, len) = match codec::parse(data, PAYLOAD_MAX) {
            Ok(ParseOutcome::Complete(op, len)) => (op, len),
            Ok(ParseOutcome::Incomplete(most)) => return assert!(most > data.len()),
            Err(_) => return,
        };
        data = &data[len..];
        match op {
            NatsOp::Subscribe { filter, .. } if subjects::is_valid_filter(filter) => {
                router.insert(
                    filter,
                    None,
                    Peer {
                        node: 1,
                        id: filters.len() as u64,
                    },
                    (),
                );
                filters.push(filter);
            }
            NatsOp::Publish(message) if subjects::is_valid_subject(message.subject) => {
                let matching = filters
                    .iter()
                    .filter(|it| subjects::matches(it, message.subject));
                assert_eq!(
                    router.select(message.subject).ungrouped().count(),
                    matching.count()
                );
                survives(Message {
                    headers: &headers::without_reserved(message.headers),
                    ..message
                });
            }
            _ => {}
        }
    }
}

fn survives(message: Message<'_>) {
    assert!(headers::entries(message.headers).all(|it| headers::is_allowed(it.0)));
    let mut out = Vec::new();
    codec::put_message(&mut out, Some(b"1"), &message);
    assert_eq!(
        codec::parse(&out, usize::MAX),
        Ok(ParseOutcome::Complete(
            NatsOp::Deliver(b"1", message),
            out.len()
        ))
    );
}

fn seeds() -> Vec<Vec<u8>> {
    [
        "CONNECT {\"verbose\":false}\r\nPING\r\nSUB a.* 1\r\nsub\t> q 2\r\nPUB a.b _INBOX.x.1 2\r\nhi\r\nUNSUB 1 5\r\n",
        "SUB _INBOX.x.> 1\r\nHPUB _INBOX.x.1 35 36\r\nNATS/1.0\r\nWalser-State: a\r\nB: c\r\n\r\nx\r\n",
        "INFO {}\r\n+OK\r\n-ERR 'text'\r\nMSG a 1 b 0\r\n\r\nHMSG a 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\nPONG\r\n",
    ]
    .map(Vec::from)
    .into()
}

walser_fuzz::target!(check, seeds);
