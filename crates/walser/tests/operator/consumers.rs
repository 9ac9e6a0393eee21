//! Consumers without acknowledgements that pause reading, and then end. What they can read and what
//! stays in their queue must be all messages, each once.

use std::collections::BTreeSet;
use std::time::Duration;

use env::thread::pause;

use crate::operator::devices::{Line, PROTOCOLS};
use crate::operator::fleet::Fleet;

/// With a kilobyte each, these are more than the sockets take.
const COUNT: usize = 1_000;
/// Longer than the node waits for a socket that takes nothing, and than twice the period of
/// heartbeats.
const LONG_PAUSE: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Stomp,
    WebSocket,
    Amqp091,
    Amqp10,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    /// The client ends its subscription, and then its connection.
    Cancel,
    /// The client closes its channel or session, and then its connection.
    Channel,
    Connection,
    /// It misses its heartbeats.
    Silence,
}

struct Consumer {
    way: Way,
    queue: String,
    line: Line,
}

/// A frame of AMQP 1.0 with so many encoded fields.
fn performative(code: u8, count: u8, fields: &[u8]) -> Vec<u8> {
    let body = described(code, count, fields);
    [
        &u32::try_from(8 + body.len()).unwrap().to_be_bytes()[..],
        b"\x02\0\0\0",
        &body,
    ]
    .concat()
}

fn described(code: u8, count: u8, fields: &[u8]) -> Vec<u8> {
    [
        &[
            0,
            0x53,
            code,
            0xc0,
            u8::try_from(fields.len() + 1).unwrap(),
            count,
        ],
        fields,
    ]
    .concat()
}

fn short(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
}

/// The payloads of the whole messages of a WebSocket.
fn payloads(mut bytes: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while let [_, len, rest @ ..] = bytes {
        let width = [2, 8]
            .get(usize::from(*len).wrapping_sub(126))
            .map_or(0, |it| *it);
        let Some((long, rest)) = rest.split_at_checked(width) else {
            break;
        };
        let long = long
            .iter()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let len = if width == 0 { usize::from(*len) } else { long };
        let Some((payload, rest)) = rest.split_at_checked(len) else {
            break;
        };
        all.extend(payload);
        bytes = rest;
    }
    all
}

/// The numbers of the messages whose last byte is there. `end` follows each body.
fn numbers(bytes: &[u8], end: &[u8]) -> Vec<usize> {
    let number = |it: &[u8]| {
        let digits = it
            .strip_prefix(b"xx[")?
            .strip_suffix(end)?
            .strip_suffix(b"]")?;
        str::from_utf8(digits).ok()?.parse().ok()
    };
    bytes.windows(8 + end.len()).filter_map(number).collect()
}

fn fill(fleet: &Fleet, queue: &str, numbers: std::ops::Range<usize>) {
    let mut line = Line::stomp(fleet, 1);
    let padding = "x".repeat(1_000);
    for number in numbers {
        line.send(format!(
            "SEND\ndestination:/queue/{queue}\n\n{padding}[{number:04}]\0"
        ));
    }
    line.send("DISCONNECT\nreceipt:r\n\n\0");
    line.expect("RECEIPT");
}

impl Consumer {
    /// It subscribes to a full queue of its own, and reads nothing.
    fn paused(fleet: &Fleet, way: Way, queue: String, has_heartbeats: bool) -> Consumer {
        fill(fleet, &queue, 0..COUNT);
        let line = match way {
            Way::Stomp | Way::WebSocket => Line::open(fleet, 1, 61_613),
            Way::Amqp091 => Line::amqp(fleet, 1),
            Way::Amqp10 => Line::open(fleet, 1, 5_672),
        };
        let mut consumer = Consumer { way, queue, line };
        consumer.subscribe(has_heartbeats);
        consumer.line.until_readable(32 << 10);
        pause(Duration::from_millis(500));
        consumer
    }

    fn subscribe(&mut self, has_heartbeats: bool) {
        let queue = self.queue.clone();
        let line = &mut self.line;
        if self.way == Way::WebSocket {
            line.send("GET / HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n");
            line.expect("\r\n\r\n");
        }

        match self.way {
            Way::Stomp | Way::WebSocket => {
                let period = if has_heartbeats { 2_000 } else { 0 };
                self.say(&format!(
                    "CONNECT\naccept-version:1.2\nheart-beat:{period},0\n\n\0"
                ));
                self.say(&format!(
                    "SUBSCRIBE\nid:1\ndestination:/queue/{queue}\n\n\0"
                ));
            }
            Way::Amqp091 => {
                line.frame(
                    1,
                    1,
                    &[b"\0\x3c\0\x14\0\0", &short(&queue), b"\x01t\x02\0\0\0\0"],
                );
            }
            Way::Amqp10 => {
                let address = [b"\xa1", &short(&format!("/queues/{queue}"))[..]].concat();
                let source = described(0x28, 1, &address);
                let link = [b"\xa1\x01l\x43\x41\x50\x01\x40", &source[..]].concat();
                line.send(b"AMQP\0\x01\0\0");
                line.send(performative(0x10, 1, b"\xa1\x01c"));
                line.send(performative(0x11, 4, b"\x40\x43\x70\0\x10\0\0\x52\x09"));
                line.send(performative(0x12, 6, &link));
                let flow = b"\x43\x70\0\x10\0\0\x43\x52\x09\x43\x43\x70\0\x10\0\0";
                line.send(performative(0x13, 7, flow));
            }
        }
    }

    /// Sends a frame of STOMP.
    fn say(&mut self, frame: &str) {
        let mut bytes = frame.as_bytes().to_vec();
        if self.way == Way::WebSocket {
            bytes.splice(
                ..0,
                [0x81, 0x80 | u8::try_from(frame.len()).unwrap(), 0, 0, 0, 0],
            );
        }
        self.line.send(bytes);
    }

    fn end(&mut self, ending: Ending) {
        match (self.way, ending) {
            (_, Ending::Silence) => return,
            (_, Ending::Connection) => {}
            (Way::Stomp | Way::WebSocket, _) => self.say("UNSUBSCRIBE\nid:1\n\n\0"),
            (Way::Amqp091, Ending::Cancel) => self.line.frame(1, 1, &[b"\0\x3c\0\x1e\x01t\0"]),
            (Way::Amqp091, _) => self.line.frame(1, 1, &[b"\0\x14\0\x28\0\xc8\0\0\0\0\0"]),
            (Way::Amqp10, Ending::Cancel) => self.line.send(performative(0x16, 2, b"\x43\x41")),
            (Way::Amqp10, _) => self.line.send(performative(0x17, 0, b"")),
        }
        pause(Duration::from_millis(300));
        match self.way {
            Way::Stomp | Way::WebSocket => self.say("DISCONNECT\n\n\0"),
            Way::Amqp091 => self.line.frame(1, 0, &[b"\0\x0a\0\x32\0\xc8\0\0\0\0\0"]),
            Way::Amqp10 => self.line.send(performative(0x18, 0, b"")),
        }
    }

    /// A closed socket answers this with a reset.
    fn beat(&mut self) {
        match self.way {
            Way::Stomp | Way::WebSocket => self.say("\n"),
            Way::Amqp091 => self.line.frame(8, 0, &[]),
            Way::Amqp10 => self.line.send(b"\0\0\0\x08\x02\0\0\0"),
        }
        pause(Duration::from_millis(100));
    }

    /// Reads all that comes. Returns its queue, and the numbers of the messages.
    fn read(mut self) -> (String, Vec<usize>) {
        // The node's last message of a WebSocket says that it closes.
        let bytes = self
            .line
            .read_up_to((self.way == Way::WebSocket).then_some(b"\x88\0"));
        let seen = match self.way {
            Way::Stomp => numbers(&bytes, b"\0"),
            Way::WebSocket => numbers(&payloads(&bytes), b"\0"),
            Way::Amqp091 => numbers(&bytes, b"\xce"),
            Way::Amqp10 => numbers(&bytes, b""),
        };
        (self.queue, seen)
    }
}

/// Empties the queue. Describes what is wrong, if anything is.
fn judge(fleet: &Fleet, (queue, mut seen): (String, Vec<usize>)) -> Option<String> {
    assert!(
        (1..COUNT).contains(&seen.len()),
        "{queue} has got {} messages",
        seen.len()
    );
    let mut line = Line::stomp(fleet, 1);
    line.send(format!("SUBSCRIBE\nid:1\ndestination:/queue/{queue}\n\n\0"));
    let mut distinct = BTreeSet::from_iter(seen.clone());
    while distinct.len() <= COUNT {
        let [number] = numbers(&line.read_up_to(Some(b"]\0")), b"\0")[..] else {
            return Some(format!("{queue}: {} lost", COUNT - distinct.len()));
        };
        seen.push(number);
        // One more message follows all that came back.
        if distinct.insert(number) && distinct.len() == COUNT {
            fill(fleet, &queue, COUNT..COUNT + 1);
        }
    }
    (seen.len() > distinct.len()).then(|| format!("{queue}: {} twice", seen.len() - distinct.len()))
}

/// Runs all at once.
fn each<T: Send, U: Send>(all: impl IntoIterator<Item = T>, run: impl Fn(T) -> U + Sync) -> Vec<U> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.into_iter().map(|it| scope.spawn(|| run(it))));
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    })
}

fn check(way: Way, endings: &[Ending]) {
    let fleet = Fleet::of(1, &[PROTOCOLS]);
    let cases = endings
        .iter()
        .flat_map(|it| [(*it, LONG_PAUSE), (*it, Duration::from_millis(300))]);
    let faults = each(cases, |(ending, delay)| {
        let queue = format!("{way:?}-{ending:?}-{}", delay.as_secs());
        let mut consumer = Consumer::paused(&fleet, way, queue, ending == Ending::Silence);
        consumer.end(ending);
        pause(if ending == Ending::Silence {
            delay + LONG_PAUSE
        } else {
            delay
        });
        consumer.beat();
        judge(&fleet, consumer.read())
    });
    assert_eq!(Vec::from_iter(faults.into_iter().flatten()), [""; 0]);
}

#[test]
fn no_end_of_a_stomp_consumer_loses_or_doubles() {
    check(
        Way::Stomp,
        &[Ending::Cancel, Ending::Connection, Ending::Silence],
    );
}

#[test]
fn no_end_of_a_consumer_on_a_websocket_loses_or_doubles() {
    check(Way::WebSocket, &[Ending::Cancel, Ending::Connection]);
}

#[test]
fn no_end_of_an_amqp_091_consumer_loses_or_doubles() {
    check(
        Way::Amqp091,
        &[Ending::Cancel, Ending::Channel, Ending::Connection],
    );
}

#[test]
fn no_end_of_an_amqp_10_consumer_loses_or_doubles() {
    check(
        Way::Amqp10,
        &[Ending::Cancel, Ending::Channel, Ending::Connection],
    );
}

#[test]
fn a_stop_neither_loses_nor_doubles() {
    let mut fleet = Fleet::of(1, &[PROTOCOLS]);
    let ways = [Way::Stomp, Way::WebSocket, Way::Amqp091, Way::Amqp10];
    let [early, late] = ["early", "late"].map(|when| {
        each(ways, |way| {
            Consumer::paused(&fleet, way, format!("{way:?}-{when}"), false)
        })
    });

    // Some send a heartbeat and read while the node stops, and the others read after its end.
    let mut seen = std::thread::scope(|scope| {
        scope.spawn(|| fleet.stop(1));
        pause(Duration::from_secs(3));
        each(early, |mut it| {
            it.beat();
            it.read()
        })
    });

    seen.extend(late.into_iter().map(Consumer::read));
    fleet.start(&[1]);
    let faults = each(seen, |it| judge(&fleet, it));
    assert_eq!(Vec::from_iter(faults.into_iter().flatten()), [""; 0]);
}
