//! As much of MQTT 3.1.1, AMQP 0-9-1, NATS and HTTP as it takes to read what a release has stored.
//! All calls block.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A node that says nothing for this long is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(30);

struct Line(BufReader<TcpStream>);

impl Line {
    fn to(port: u16) -> Line {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(STUCK_AFTER)).unwrap();
        Line(BufReader::new(stream))
    }

    fn send(&mut self, parts: &[&[u8]]) {
        self.0.get_mut().write_all(&parts.concat()).unwrap();
    }

    fn is_silent_for(&mut self, time: Duration) -> bool {
        self.0.get_ref().set_read_timeout(Some(time)).unwrap();
        let is_silent = self.0.fill_buf().is_err();
        self.0
            .get_ref()
            .set_read_timeout(Some(STUCK_AFTER))
            .unwrap();
        is_silent
    }

    fn take(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.0.read_exact(&mut bytes).expect("the node sends more");
        bytes
    }
}

fn number(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// A text after its length, which takes `width` bytes.
fn sized(width: usize, text: impl AsRef<[u8]>) -> Vec<u8> {
    let text = text.as_ref();
    [&(text.len() as u64).to_be_bytes()[8 - width..], text].concat()
}

/// Takes what [`sized`] made from the front of `bytes`.
fn take_sized<'a>(width: usize, bytes: &mut &'a [u8]) -> &'a [u8] {
    let len = number(bytes.split_off(..width).unwrap());
    bytes.split_off(..len).unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Connects with a lasting session, and returns the topics and payloads of the first `count`
/// messages.
pub fn mqtt_messages(port: u16, client: &str, filter: Option<&str>, count: usize) -> Vec<String> {
    const PUBLISH: u8 = 3;
    let mut line = Line::to(port);
    line.send(&[
        &[0x10],
        &sized(
            1,
            [&b"\0\x04MQTT\x04\0\0\0"[..], &sized(2, client)].concat(),
        ),
    ]);
    assert_eq!(line.take(4)[3], 0, "the return code for {client}");

    if let Some(filter) = filter {
        line.send(&[
            &[0x82],
            &sized(1, [&[0, 1][..], &sized(2, filter), &[1]].concat()),
        ]);
    }

    let mut found = Vec::new();
    while found.len() < count {
        // All these packets are shorter than 128 bytes.
        let head = line.take(2);
        let packet = line.take(head[1].into());
        if head[0] >> 4 == PUBLISH {
            let mut rest = &packet[..];
            let topic = text(take_sized(2, &mut rest));
            let id_len = if head[0] & 0b110 == 0 { 0 } else { 2 };
            found.push(format!("{topic} {}", text(&rest[id_len..])));
        }
    }
    found
}

/// Channel 1 of a connection, with confirms.
pub struct Amqp(Line);

impl Amqp {
    pub fn open(port: u16) -> Amqp {
        let mut amqp = Amqp(Line::to(port));
        amqp.0.send(&[b"AMQP\0\0\x09\x01"]);
        amqp.frame();
        let login = [
            &[0; 4][..],
            &sized(1, "PLAIN"),
            &sized(4, "\0guest\0guest"),
            &sized(1, "en_US"),
        ];
        let tune = amqp.call(0, (10, 11), &login.concat(), 30);
        amqp.send_method(0, (10, 31), &[&tune[..6], &[0, 0]].concat());
        amqp.call(0, (10, 40), b"\x01/\0\0", 41);
        amqp.call(1, (20, 10), &[0], 11);
        amqp.call(1, (85, 10), &[0], 11);
        amqp
    }

    fn send_frame(&mut self, kind: u8, channel: u8, payload: &[u8]) {
        self.0
            .send(&[&[kind, 0, channel], &sized(4, payload), &[0xce]]);
    }

    fn send_method(&mut self, channel: u8, (class, method): (u8, u8), arguments: &[u8]) {
        self.send_frame(1, channel, &[&[0, class, 0, method], arguments].concat());
    }

    fn frame(&mut self) -> Vec<u8> {
        let len = number(&self.0.take(7)[3..]);
        self.0.take(len + 1)[..len].to_vec()
    }

    /// Returns the arguments of the answer, which must be the method `answer` of the same class.
    fn call(&mut self, channel: u8, method: (u8, u8), arguments: &[u8], answer: u8) -> Vec<u8> {
        self.send_method(channel, method, arguments);
        let frame = self.frame();
        assert_eq!(
            frame[..4],
            [0, method.0, 0, answer],
            "{}",
            frame.escape_ascii()
        );
        frame[4..].to_vec()
    }

    /// Publishes a message, and waits for its confirm.
    pub fn publish(&mut self, exchange: &str, key: &str, body: &str) {
        self.send_method(
            1,
            (60, 40),
            &[&[0, 0][..], &sized(1, exchange), &sized(1, key), &[0]].concat(),
        );
        self.send_frame(
            2,
            1,
            &[
                &[0, 60, 0, 0][..],
                &(body.len() as u64).to_be_bytes(),
                &[0, 0],
            ]
            .concat(),
        );
        self.send_frame(3, 1, body.as_bytes());
        assert_eq!(
            self.frame()[..4],
            [0, 60, 0, 80],
            "the message is not confirmed"
        );
    }

    /// Takes a message, and describes its routing key, its priority, its header `n` and its body.
    pub fn get(&mut self, queue: &str) -> Option<String> {
        self.send_method(1, (60, 70), &[&[0, 0][..], &sized(1, queue), &[1]].concat());
        let answer = self.frame();
        if answer[..4] == [0, 60, 0, 72] {
            return None;
        }

        assert_eq!(answer[..4], [0, 60, 0, 71], "{}", answer.escape_ascii());
        let mut names = &answer[13..];
        let _exchange = take_sized(1, &mut names);
        let key = text(take_sized(1, &mut names));
        let header = self.frame();
        let flags = header[12];
        let mut rest = &header[14..];

        // The properties up to the priority; 0 stands for a single byte.
        let [_, _, table, _, priority] =
            [(7, 1), (6, 1), (5, 4), (4, 0), (3, 0)].map(|(bit, width)| {
                (flags >> bit & 1 == 1).then(|| match width {
                    0 => rest.split_off(..1).unwrap(),
                    _ => take_sized(width, &mut rest),
                })
            });

        let n = table.and_then(|it| {
            it.windows(7)
                .find_map(|field| field.strip_prefix(b"\x01nI"))
        });
        Some(format!(
            "{key} priority {:?} n {:?}: {}",
            priority.map(number),
            n.map(number),
            text(&self.frame())
        ))
    }
}

/// Serves `pattern` as a worker, calls one of its actors, and returns the state that came with the
/// call, in base64.
pub fn actor_state(port: u16, pattern: &str, subject: &str) -> String {
    let mut line = Line::to(port);
    line.send(&[b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n"]);
    let call = format!("PUB {subject} answer 0\r\n\r\n");
    line.send(&[format!("SUB {pattern} workers 1\r\nSUB answer 2\r\n{call}").as_bytes()]);
    for _ in 0..300 {
        // A call gets no answer if it goes to a worker that has just left, such as the one of the
        // last call. Callers repeat it.
        if line.is_silent_for(Duration::from_secs(1)) {
            line.send(&[call.as_bytes()]);
            continue;
        }

        let mut head = String::new();
        line.0.read_line(&mut head).expect("the node sends more");
        let words: Vec<_> = head.split_whitespace().collect();
        let ["MSG" | "HMSG", to, .., len] = words[..] else {
            continue;
        };
        let message = text(&line.take(len.parse::<usize>().unwrap() + 2));

        if to == subject {
            let state = message
                .lines()
                .find_map(|it| it.strip_prefix("Walser-State:"));
            let state = state.map_or("none", str::trim);
            line.send(&[format!("PUB {} {}\r\n{state}\r\n", words[3], state.len()).as_bytes()]);
        } else if message.starts_with("NATS/1.0 503") {
            // The node of the actor does not know the worker yet.
            env::thread::pause(Duration::from_millis(100));
            line.send(&[call.as_bytes()]);
        } else {
            return message.trim_end().lines().last().unwrap().to_owned();
        }
    }
    panic!("{subject} does not answer");
}

/// Sends a request such as `GET /path`. Returns the status and the body.
pub fn http(port: u16, request: &str, token: Option<&str>, body: &str) -> (u16, serde_json::Value) {
    let mut line = Line::to(port);
    let login = token
        .map(|token| format!("authorization: Bearer {token}\r\n"))
        .unwrap_or_default();
    let head = format!(
        "{request} HTTP/1.0\r\nhost: localhost\r\n{login}content-type: application/json\r\n"
    );
    line.send(&[format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes()]);
    let mut answer = String::new();
    line.0.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        serde_json::from_str(body).expect(&answer),
    )
}
