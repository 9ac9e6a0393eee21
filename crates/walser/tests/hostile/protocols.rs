//! Publishers of each protocol, as the bytes that they send. Real clients cannot pause where they
//! like.

use std::collections::VecDeque;

use crate::hostile::batch::{honest, produce};
use crate::hostile::peer::{BY_NAME, encoded};
use crate::hostile::target::TOPIC;

/// The queue for transactions, whose commits may take offsets of their own.
const TRANSACTED: &str = "transacted";
pub const COMMIT_OK: &[u8] = b"\0\x5a\0\x15\xce";
const PART_BYTES: usize = 100_000;
/// The largest frame of HTTP/2.
const GRPC_PART_BYTES: usize = 16 << 10;

pub type Frames = Vec<Vec<u8>>;

/// Seeded random numbers.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, max: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(self.0 >> 33).unwrap() % max
    }

    /// Mixes the frames of several channels, and keeps the order within each.
    fn interleave(&mut self, channels: impl Iterator<Item = Frames>) -> Frames {
        let mut channels = Vec::from_iter(channels.map(VecDeque::from));
        let mut mixed = Vec::new();
        while !channels.is_empty() {
            let chosen = self.below(channels.len());
            mixed.extend(channels[chosen].pop_front());
            channels.retain(|frames| !frames.is_empty());
        }
        mixed
    }
}

/// `data` after its length, which takes `width` bytes.
fn sized(data: impl AsRef<[u8]>, width: usize) -> Vec<u8> {
    let data = data.as_ref();
    [
        &data.len().to_be_bytes()[size_of::<usize>() - width..],
        data,
    ]
    .concat()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
    bytes
}

pub fn kafka(bodies: &[Vec<u8>]) -> Frames {
    bodies
        .iter()
        .map(|body| encoded(BY_NAME, 1, &produce(TOPIC, honest(body))).to_vec())
        .collect()
}

fn amqp_frame(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 0, channel][..], &sized(payload, 4), b"\xce"].concat()
}

fn amqp_method(channel: u8, [class, method]: [u8; 2], arguments: &[u8]) -> Vec<u8> {
    amqp_frame(1, channel, &[&[0, class, 0, method], arguments].concat())
}

fn amqp_open() -> Vec<u8> {
    let login = [
        vec![0; 4],
        sized("PLAIN", 1),
        sized("\0guest\0guest", 4),
        sized("en_US", 1),
    ]
    .concat();
    let tuning = [0, 100, 0, 2, 0, 0, 0, 0];
    [
        b"AMQP\0\0\x09\x01".to_vec(),
        amqp_method(0, [10, 11], &login),
        amqp_method(0, [10, 31], &tuning),
        amqp_method(0, [10, 40], b"\x01/\0\0"),
    ]
    .concat()
}

fn amqp_publish(channel: u8, queue: &str, body: &[u8]) -> Frames {
    let route = [vec![0; 3], sized(queue, 1), vec![0]].concat();
    let header = [
        &[0, 60, 0, 0][..],
        &(body.len() as u64).to_be_bytes(),
        &[0, 0],
    ]
    .concat();
    let mut frames = vec![
        amqp_method(channel, [60, 40], &route),
        amqp_frame(2, channel, &header),
    ];
    frames.extend(
        body.chunks(PART_BYTES)
            .map(|part| amqp_frame(3, channel, part)),
    );
    frames
}

/// Declares both queues. The answer ends with the name of the second.
pub fn amqp_declare() -> (Vec<u8>, &'static [u8]) {
    let declare = |queue| {
        let durable = [vec![0; 2], sized(queue, 1), vec![2, 0, 0, 0, 0]].concat();
        amqp_method(1, [50, 10], &durable)
    };
    let channel = amqp_method(1, [20, 10], b"\0");
    (
        [amqp_open(), channel, declare(TOPIC), declare(TRANSACTED)].concat(),
        TRANSACTED.as_bytes(),
    )
}

/// Each message has a channel of its own.
pub fn amqp(bodies: &[Vec<u8>], dice: &mut Dice) -> Frames {
    let channels = (1..).zip(bodies).map(|(channel, body)| {
        [
            vec![amqp_method(channel, [20, 10], b"\0")],
            amqp_publish(channel, TOPIC, body),
        ]
        .concat()
    });
    [vec![amqp_open()], dice.interleave(channels)].concat()
}

/// Each message has a transaction of its own, and the next begins after its commit.
pub fn amqp_transactions(bodies: &[Vec<u8>]) -> Frames {
    let mut frames = vec![
        amqp_open(),
        amqp_method(1, [20, 10], b"\0"),
        amqp_method(1, [90, 10], b""),
    ];
    for body in bodies {
        frames.extend(amqp_publish(1, TRANSACTED, body));
        frames.push(amqp_method(1, [90, 20], b""));
    }
    frames
}

fn described(code: u8, fields: &[&[u8]]) -> Vec<u8> {
    let count = u32::try_from(fields.len()).unwrap().to_be_bytes();
    [
        vec![0, 0x53, code, 0xd0],
        sized([&count[..], &fields.concat()].concat(), 4),
    ]
    .concat()
}

fn amqp10_frame(performative: &[u8], payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(8 + performative.len() + payload.len()).unwrap();
    [&len.to_be_bytes(), &[2, 0, 0, 0], performative, payload].concat()
}

/// Each message has a link of its own.
pub fn amqp10(bodies: &[Vec<u8>], dice: &mut Dice) -> Frames {
    const NULL: &[u8] = b"\x40";
    const FALSE: &[u8] = b"\x42";
    const ZERO: &[u8] = b"\x43";
    const WINDOW: &[u8] = b"\x70\0\x10\0\0";
    let text = |text: &str| [vec![0xa1], sized(text, 1)].concat();
    let open = [
        b"AMQP\0\x01\0\0".to_vec(),
        amqp10_frame(&described(0x10, &[&text("publisher")]), b""),
        amqp10_frame(&described(0x11, &[NULL, ZERO, WINDOW, WINDOW]), b""),
    ];

    let links = (0..).zip(bodies).map(|(number, body)| {
        let handle = &[0x52, number];
        let source = described(0x28, &[]);
        let target = described(0x29, &[&text(&format!("/queues/{TOPIC}"))]);
        let name = text(&number.to_string());
        let attach = [
            &name[..],
            handle,
            FALSE,
            NULL,
            NULL,
            &source,
            &target,
            NULL,
            NULL,
            ZERO,
        ];
        let mut frames = vec![amqp10_frame(&described(0x12, &attach), b"")];

        let message = [b"\0\x53\x75\xb0".to_vec(), sized(body, 4)].concat();
        let mut parts = message.chunks(PART_BYTES).peekable();
        while let Some(part) = parts.next() {
            let has_more = if parts.peek().is_some() {
                b"\x41"
            } else {
                FALSE
            };
            let transfer = [
                handle,
                handle,
                &[0xa0, 1, number][..],
                ZERO,
                FALSE,
                has_more,
            ];
            frames.push(amqp10_frame(&described(0x14, &transfer), part));
        }
        frames
    });
    [vec![open.concat()], dice.interleave(links)].concat()
}

pub fn stomp(bodies: &[Vec<u8>]) -> Frames {
    let mut frames = vec![b"CONNECT\naccept-version:1.2\nhost:/\n\n\0".to_vec()];
    for body in bodies {
        let len = body.len();
        let head = format!("SEND\ndestination:/amq/queue/{TOPIC}\ncontent-length:{len}\n\n");
        frames.push([head.as_bytes(), body, b"\0"].concat());
    }
    frames
}

pub fn mqtt(bodies: &[Vec<u8>]) -> Frames {
    let packet = |kind, body: Vec<u8>| [vec![kind], varint(body.len()), body].concat();
    let mut frames = vec![packet(0x10, b"\0\x04MQTT\x04\x02\0\0\0\0".to_vec())];
    for (id, body) in (1..).zip(bodies) {
        let name = sized(format!("{TOPIC}/a"), 2);
        frames.push(packet(0x32, [&name[..], &[0, id], body].concat()));
    }
    frames
}

pub fn nats(bodies: &[Vec<u8>]) -> Frames {
    let mut frames = vec![b"CONNECT {\"verbose\":false}\r\n".to_vec()];
    for body in bodies {
        frames.push(
            [
                format!("PUB {TOPIC}.a {}\r\n", body.len()).as_bytes(),
                body,
                b"\r\n",
            ]
            .concat(),
        );
    }
    frames
}

pub const WEBSOCKET_UPGRADE: &[u8] =
    b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\n\
    upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-protocol: mqtt\r\n\
    sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";

/// The same bytes in binary messages, with a mask of zeros.
pub fn in_websocket(frames: &Frames) -> Frames {
    let message = |part: &[u8]| {
        let head = match u8::try_from(part.len()) {
            Ok(len @ ..126) => vec![0x82, 0x80 | len],
            _ => [
                [0x82, 0xfe],
                u16::try_from(part.len()).unwrap().to_be_bytes(),
            ]
            .concat(),
        };
        [&head[..], &[0; 4], part].concat()
    };
    frames.concat().chunks(60_000).map(message).collect()
}

pub fn http(bodies: &[Vec<u8>]) -> Frames {
    let request = |body: &Vec<u8>| {
        let head = format!(
            "POST /api/v1/topics/{TOPIC}/records HTTP/1.1\r\nhost: localhost\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{{\"records\":[{{\"value\":\"",
            body.len() + r#"{"records":[{"value":""}]}"#.len()
        );
        [head.as_bytes(), body, b"\"}]}"].concat()
    };
    bodies.iter().map(request).collect()
}

pub fn remoting(bodies: &[Vec<u8>]) -> Frames {
    let head = serde_json::json!({
        "code": 10, "language": "JAVA", "version": 413, "opaque": 1, "flag": 0,
        "extFields": {
            "producerGroup": "p", "topic": TOPIC, "queueId": "0", "sysFlag": "0",
            "bornTimestamp": "1", "flag": "0", "properties": "",
        },
    });
    let head = sized(head.to_string(), 4);
    bodies
        .iter()
        .map(|body| sized([&head[..], body].concat(), 4))
        .collect()
}

pub fn http2_frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [
        &sized(payload, 3)[..3],
        &[kind, flags, 0, 0, 0, stream],
        payload,
    ]
    .concat()
}

/// Each message is a call of its own. The sender has to respect the connection's window.
pub fn grpc(bodies: &[Vec<u8>], dice: &mut Dice) -> Frames {
    let field =
        |number: u8, value: &[u8]| [&[number << 3 | 2], &varint(value.len())[..], value].concat();
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/apache.rocketmq.v2.MessagingService/SendMessage"),
        ("content-type", "application/grpc"),
        ("x-mq-client-id", "publisher"),
    ];
    let headers = headers.map(|(name, value)| [vec![0], sized(name, 1), sized(value, 1)].concat());
    let calls = || (1..).step_by(2).zip(bodies);

    let mut frames = vec![
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        http2_frame(4, 0, 0, b""),
    ];
    frames.extend(calls().map(|(stream, _)| http2_frame(1, 4, stream, &headers.concat())));
    frames.extend(dice.interleave(calls().map(|(stream, body)| {
        let topic = field(1, &field(2, TOPIC.as_bytes()));
        let id_and_type = [field(3, b"id"), vec![6 << 3, 1]].concat();
        let message = [topic, field(3, &id_and_type), field(4, body)].concat();
        let request = [vec![0], sized(field(1, &message), 4)].concat();
        let parts = request
            .chunks(GRPC_PART_BYTES)
            .map(|part| http2_frame(0, 0, stream, part));
        parts.chain([http2_frame(0, 1, stream, b"")]).collect()
    })));
    frames
}
