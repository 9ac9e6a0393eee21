//! Clients of MQTT, AMQP, STOMP and NATS that send exactly what a test says, and never connect
//! again by themselves.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::operator::fleet::{Fleet, until};

/// The setting that a fleet needs for them.
pub const PROTOCOLS: &str = "protocols=mqtt,amqp,stomp,nats";

/// A connection to a node.
pub struct Line(BufReader<TcpStream>);

impl Line {
    pub fn open(fleet: &Fleet, node: i32, port: u16) -> Line {
        let stream = TcpStream::connect((fleet.address(node).split(':').next().unwrap(), port));
        let stream = stream.unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        Line(BufReader::new(stream))
    }

    /// A STOMP client that has connected.
    pub fn stomp(fleet: &Fleet, node: i32) -> Line {
        let mut line = Line::open(fleet, node, 61_613);
        line.send("CONNECT\naccept-version:1.2\nhost:/\n\n\0");
        line.expect("CONNECTED");
        line
    }

    /// A NATS client that has connected.
    pub fn nats(fleet: &Fleet, node: i32) -> Line {
        let mut line = Line::open(fleet, node, 4_222);
        line.send("CONNECT {\"verbose\":false,\"headers\":true}\r\nPING\r\n");
        line.expect("PONG");
        line
    }

    /// An AMQP client that has opened channel 1, and wants to know when it is blocked.
    pub fn amqp(fleet: &Fleet, node: i32) -> Line {
        let mut line = Line::open(fleet, node, 5_672);
        line.send(b"AMQP\0\0\x09\x01");
        line.expect("en_US");
        let client = b"\0\0\0\x27\x0ccapabilitiesF\0\0\0\x15\x12connection.blockedt\x01";
        line.frame(
            1,
            0,
            &[
                b"\0\x0a\0\x0b",
                client,
                b"\x05PLAIN\0\0\0\x04\0a\0b\x05en_US",
            ],
        );
        line.frame(1, 0, &[b"\0\x0a\0\x1f\0\0\0\0\0\0\0\0"]);
        line.frame(1, 0, &[b"\0\x0a\0\x28\x01/\0\0"]);
        line.frame(1, 1, &[b"\0\x14\0\x0a\0"]);
        line.expect(b"\0\x14\0\x0b");
        line
    }

    /// Publishes over AMQP to the queue `q`, without a confirm.
    pub fn publish(&mut self, body: &str) {
        self.frame(1, 1, &[b"\0\x3c\0\x28\0\0\0\x01q\0"]);
        self.frame(2, 1, &[b"\0\x3c\0\0", &body.len().to_be_bytes(), b"\0\0"]);
        self.frame(3, 1, &[body.as_bytes()]);
    }

    /// Declares the exclusive queue `own` over AMQP.
    pub fn declare_own(&mut self) {
        self.frame(1, 1, &[b"\0\x32\0\x0a\0\0\x03own\x04\0\0\0\0"]);
        self.expect("own");
    }

    pub fn frame(&mut self, kind: u8, channel: u8, parts: &[&[u8]]) {
        let payload = parts.concat();
        let size = u32::try_from(payload.len()).unwrap().to_be_bytes();
        self.send([&[kind, 0, channel], &size[..], &payload, b"\xce"].concat());
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// Reads up to the end of these bytes.
    #[track_caller]
    pub fn expect(&mut self, wanted: impl AsRef<[u8]>) {
        let wanted = wanted.as_ref();
        let mut seen = Vec::new();
        while !seen.ends_with(wanted) {
            let read = self.0.read_until(*wanted.last().unwrap(), &mut seen);
            let wanted = wanted.escape_ascii();
            let seen = seen.escape_ascii();
            assert!(
                read.is_ok_and(|it| it > 0),
                "{wanted} never came, only {seen}"
            );
        }
    }

    /// Waits until the socket has so many bytes, and leaves them there.
    pub fn until_readable(&self, bytes: usize) {
        until("messages come", || {
            self.0.get_ref().peek(&mut vec![0; bytes]).unwrap() == bytes
        });
    }

    /// Reads all that comes, or only up to the end of `last`.
    pub fn read_up_to(&mut self, last: Option<&[u8]>) -> Vec<u8> {
        let mut seen = Vec::new();
        let end = last.and_then(<[u8]>::last).map_or(0, |it| *it);
        while last.is_none_or(|it| !seen.ends_with(it))
            && self.0.read_until(end, &mut seen).is_ok_and(|it| it > 0)
        {}
        seen
    }

    /// Reads until the node closes the connection.
    #[track_caller]
    pub fn expect_end(mut self) {
        let end = self.0.read_to_end(&mut Vec::new()).map_err(|it| it.kind());
        assert!(
            matches!(end, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)),
            "still open: {end:?}"
        );
    }
}

/// A client of MQTT 3.1.1. Its packets have at most 127 bytes.
pub struct Device(pub Line);

fn text(text: &str) -> Vec<u8> {
    [&[0, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
}

impl Device {
    /// Its session lasts, unless its id begins with `clean`.
    pub fn connect(fleet: &Fleet, node: i32, id: &str) -> Device {
        Device::with_will(fleet, node, id, None)
    }

    /// Connects with the retained will `offline` for `name`, and retains `online` there.
    pub fn online(fleet: &Fleet, node: i32, id: &str, name: &str) -> Device {
        let mut device = Device::with_will(fleet, node, id, Some(name));
        device.retain(name, "online");
        device
    }

    pub fn retain(&mut self, name: &str, payload: &str) {
        self.send(0x33, &[&text(name), &[0, 1], payload.as_bytes()]);
        self.expect(0x40);
    }

    fn with_will(fleet: &Fleet, node: i32, id: &str, will: Option<&str>) -> Device {
        let mut accepted = None;
        until(&format!("node {node} accepts {id}"), || {
            let mut device = Device(Line::open(fleet, node, 1_883));
            let flags = 2 * u8::from(id.starts_with("clean")) + will.map_or(0, |_| 0x2c);
            let will = will
                .map(|name| [text(name), text("offline")].concat())
                .unwrap_or_default();
            device.send(0x10, &[&text("MQTT"), &[4, flags, 0, 0], &text(id), &will]);
            accepted = (device.packet("CONNACK").1[1] == 0).then_some(device);
            accepted.is_some()
        });
        accepted.unwrap()
    }

    fn send(&mut self, first: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        self.0
            .send([&[first, u8::try_from(body.len()).unwrap()], &body[..]].concat());
    }

    #[track_caller]
    fn packet(&mut self, what: &str) -> (u8, Vec<u8>) {
        let mut head = [0; 2];
        assert!(self.0.0.read_exact(&mut head).is_ok(), "{what} never came");
        let mut body = vec![0; head[1].into()];
        self.0.0.read_exact(&mut body).unwrap();
        (head[0], body)
    }

    #[track_caller]
    pub fn expect(&mut self, first: u8) {
        assert_eq!(self.packet(&format!("packet {first:#x}")).0, first);
    }

    /// Subscribes with QoS 1.
    #[track_caller]
    pub fn subscribe(mut self, filter: &str) -> Device {
        self.send(0x82, &[&[0, 1], &text(filter), &[1]]);
        self.expect(0x90);
        self
    }

    /// Publishes without waiting for an answer.
    pub fn post(&mut self, qos: u8, name: &str, payload: &str) {
        let id: &[u8] = if qos > 0 { &[0, 1] } else { &[] };
        self.send(0x30 | (qos << 1), &[&text(name), id, payload.as_bytes()]);
    }

    /// Publishes each word with QoS 1 or 2, and waits for its answers.
    #[track_caller]
    pub fn publish(&mut self, qos: u8, name: &str, words: &str) {
        for word in words.split(' ') {
            self.post(qos, name, word);
            self.expect(0x30 + (qos << 4));
            if qos == 2 {
                self.send(0x62, &[&[0, 1]]);
                self.expect(0x70);
            }
        }
    }

    /// Acknowledges messages with QoS 1 up to the one with the payload `last`. Returns the
    /// payloads.
    #[track_caller]
    pub fn take(&mut self, last: &str) -> String {
        let mut words = Vec::<String>::new();
        while words.last().is_none_or(|it| it != last) {
            let (_, body) = self.packet(&format!("after {words:?}, {last}"));
            let (id, payload) = body[2 + usize::from(body[1])..].split_at(2);
            self.send(0x40, &[id]);
            words.push(String::from_utf8_lossy(payload).into_owned());
        }
        words.join(" ")
    }

    pub fn disconnect(mut self) {
        self.send(0xe0, &[]);
        self.0.expect_end();
    }
}
