//! Publishers of all protocols share a budget that is much smaller than their messages.

use std::io::{Read, Write};
use std::time::Duration;

use wire::messages::fetch::FetchRequest;

use crate::hostile::batch::fetch;
use crate::hostile::peer::{BY_NAME, Peer};
use crate::hostile::protocols::{self, Dice, Frames};
use crate::hostile::target::{TOPIC, Target};

const BODY_BYTES_MAX: usize = 900_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Kafka,
    Amqp,
    AmqpTransactions,
    Amqp10,
    Stomp,
    Mqtt,
    MqttWebSocket,
    Nats,
    Http,
    Remoting,
    Grpc,
}

/// A broker with all protocols, whose reserve has room for one message.
fn start(name: &str) -> Target {
    let listeners = [
        "amqp",
        "stomp",
        "mqtt",
        "nats",
        "http",
        "rocketmq",
        "rocketmq.remoting",
    ]
    .map(|protocol| format!("{protocol}.listeners=127.0.0.1:0"));
    let rule = format!("mqtt.rules={TOPIC}/={TOPIC}");
    let mut settings = vec![
        "queued.max.request.bytes=3145728",
        "socket.request.max.bytes=1048576",
        &rule,
    ];
    settings.extend(listeners.iter().map(String::as_str));

    let target = Target::start(name, &settings);
    target.run(&[
        "service",
        "declare",
        &format!("{TOPIC}.>"),
        "--topic",
        TOPIC,
    ]);
    let (declare, answer) = protocols::amqp_declare();
    let mut peer = target.connect_to("amqp");
    assert!(peer.send(&declare));
    read_until(&mut peer, answer, 1);
    target
}

/// Reads until `wanted` has come so many times.
fn read_until(peer: &mut Peer, wanted: &[u8], count: usize) {
    let mut got = Vec::new();
    while got
        .windows(wanted.len())
        .filter(|window| *window == wanted)
        .count()
        < count
    {
        let mut byte = [0];
        let read = peer.stream.read_exact(&mut byte);
        assert!(read.is_ok(), "{read:?} after {}", got.escape_ascii());
        got.extend(byte);
    }
}

fn get(target: &Target, path: &str) -> String {
    let mut stream = target.connect_to("console").stream;
    write!(stream, "GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn has_metric(target: &Target, sample: &str) -> bool {
    get(target, "/metrics").lines().any(|line| line == sample)
}

fn stored(target: &Target) -> usize {
    let answer = target
        .connect()
        .call::<FetchRequest>(BY_NAME, &fetch(TOPIC, 0, 1));
    usize::try_from(answer.responses[0].partitions[0].high_watermark).unwrap()
}

/// Sends frames with pauses, both between them and inside them.
fn send_slowly(peer: &mut Peer, frames: &Frames, dice: &mut Dice) {
    for frame in frames {
        let cut = dice.below(2) * dice.below(frame.len());
        for part in frame[..cut]
            .chunks(100_000)
            .chain(frame[cut..].chunks(200_000))
        {
            assert!(peer.send(part), "the broker has closed the connection");
            std::thread::sleep(Duration::from_millis(dice.below(8) as u64));
        }
    }
}

/// Sends frames of HTTP/2 within the connection's window. That of a call has room for its message.
fn send_in_window(peer: &mut Peer, frames: &Frames, dice: &mut Dice) {
    let [data, settings, window_update] = [0, 4, 8];
    let mut window = 65_535;
    for frame in frames {
        let needed = if frame[3] == data { frame.len() - 9 } else { 0 };
        while window < needed {
            let mut head = [0; 9];
            peer.stream.read_exact(&mut head).unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            peer.stream.read_exact(&mut payload).unwrap();
            if head[3] == settings && head[4] == 0 {
                assert!(peer.send(&protocols::http2_frame(settings, 1, 0, b"")));
            } else if head[3] == window_update && head[8] == 0 {
                window += u32::from_be_bytes(payload.try_into().unwrap()) as usize;
            }
        }
        window -= needed;
        assert!(peer.send(frame));
        std::thread::sleep(Duration::from_millis(dice.below(2) as u64));
    }
}

/// Publishes `bodies`, and returns the connection.
fn publish(target: &Target, kind: Kind, bodies: &[Vec<u8>], dice: &mut Dice) -> Peer {
    let (listener, frames) = match kind {
        Kind::Kafka => ("listening", protocols::kafka(bodies)),
        Kind::Amqp => ("amqp", protocols::amqp(bodies, dice)),
        Kind::AmqpTransactions => ("amqp", protocols::amqp_transactions(bodies)),
        Kind::Amqp10 => ("amqp", protocols::amqp10(bodies, dice)),
        Kind::Stomp => ("stomp", protocols::stomp(bodies)),
        Kind::Mqtt => ("mqtt", protocols::mqtt(bodies)),
        Kind::MqttWebSocket => ("mqtt", protocols::in_websocket(&protocols::mqtt(bodies))),
        Kind::Nats => ("nats", protocols::nats(bodies)),
        Kind::Http => ("console", protocols::http(bodies)),
        Kind::Remoting => ("remoting", protocols::remoting(bodies)),
        Kind::Grpc => ("rocketmq", protocols::grpc(bodies, dice)),
    };

    let mut peer = target.connect_to(listener);
    if kind == Kind::MqttWebSocket {
        assert!(peer.send(protocols::WEBSOCKET_UPGRADE));
        read_until(&mut peer, b"\r\n\r\n", 1);
    }
    if kind == Kind::Grpc {
        send_in_window(&mut peer, &frames, dice);
    } else {
        send_slowly(&mut peer, &frames, dice);
    }
    if kind == Kind::AmqpTransactions {
        read_until(&mut peer, protocols::COMMIT_OK, bodies.len());
    }
    peer
}

#[test]
fn while_all_publishers_keep_sending_all_messages_are_stored() {
    use Kind::{
        Amqp, Amqp10, AmqpTransactions, Grpc, Http, Kafka, Mqtt, MqttWebSocket, Nats, Remoting,
        Stomp,
    };
    let target = start("hostile-publishers");
    let mut expected = stored(&target);
    let kinds = [
        Kafka,
        Amqp,
        AmqpTransactions,
        Amqp10,
        Stomp,
        Mqtt,
        MqttWebSocket,
        Nats,
        Http,
        Remoting,
        Grpc,
    ];

    let open: Vec<Peer> = std::thread::scope(|scope| {
        let mut publishers = Vec::new();
        for (seed, kind) in (0..).zip(kinds.repeat(3)) {
            let mut dice = Dice(seed);
            let count = 1 + dice.below(4);
            let bodies =
                Vec::from_iter((0..count).map(|_| vec![b'x'; dice.below(BODY_BYTES_MAX) + 1]));
            expected += if kind == AmqpTransactions { 0 } else { count };

            let thread = std::thread::Builder::new().name(format!("{kind:?}, seed {seed}"));
            let target = &target;
            let publishing = move || publish(target, kind, &bodies, &mut dice);
            publishers.push(thread.spawn_scoped(scope, publishing).unwrap());
        }
        publishers
            .into_iter()
            .map(|publisher| publisher.join().unwrap())
            .collect()
    });

    target.wait_until("all messages are stored", |target| {
        stored(target) == expected
    });
    drop(open);
    target.wait_until("all memory is back", |target| {
        has_metric(target, "walser_in_flight_bytes 0")
    });
    target.expect_unharmed();
}

/// Opens an AMQP connection that has begun messages on many channels, and holds the whole budget.
fn hold_the_budget(target: &Target) -> Peer {
    let bodies = vec![vec![b'x'; 500_001]; 8];
    let mut frames = protocols::amqp(&bodies, &mut Dice(1));
    let has_last_byte = |frame: &Vec<u8>| frame.ends_with(b"\0\0\0\x01x\xce");
    frames.retain(|frame| !has_last_byte(frame));
    let mut holder = target.connect_to("amqp");
    assert!(holder.send(&frames.concat()));
    target.wait_until("the reserve is lent", |target| {
        let metrics = get(target, "/metrics");
        let used = metrics
            .lines()
            .find_map(|line| line.strip_prefix("walser_in_flight_bytes "));
        used.unwrap().parse::<usize>().unwrap() > 3 << 20
    });
    holder
}

#[test]
fn a_publisher_that_stalls_with_the_reserve_is_closed() {
    let target = start("hostile-stalled-publisher");
    let before = stored(&target);
    let mut holder = hold_the_budget(&target);

    let _other = publish(
        &target,
        Kind::Stomp,
        &[vec![b'x'; BODY_BYTES_MAX]],
        &mut Dice(0),
    );
    target.wait_until("the other message is stored", |target| {
        stored(target) > before
    });
    let end = holder
        .stream
        .read_to_end(&mut Vec::new())
        .map_err(|error| error.kind());
    assert!(
        matches!(end, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)),
        "{end:?}"
    );
    target.expect_unharmed();
}

#[test]
fn a_line_that_stands_still_is_reported_and_those_who_leave_it_are_noticed() {
    let target = start("hostile-standstill");
    let before = stored(&target);
    let mut holder = hold_the_budget(&target);
    // Heartbeats keep the holder's pace, and finish no message. They end with the broker.
    std::thread::spawn(move || {
        while holder.send(&b"\x08\0\0\0\0\0\0\xce".repeat(8_000)) {
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    let is_reported = |target: &Target| get(target, "/api/v1/health").contains("memory_stalled");

    // Less than one read is free.
    let message = protocols::mqtt(&[vec![b'x'; 70_000]]).concat();
    let (first, rest) = message.split_at(66_000);
    let mut waiter = target.connect_to("mqtt");
    assert!(waiter.send(first));
    target.wait_until("it waits", |target| {
        has_metric(target, "walser_memory_waiters 1")
    });
    target.wait_until("health reports the standstill", is_reported);

    assert!(waiter.send(rest));
    waiter.shut();
    target.wait_until("its last message is stored", |target| {
        stored(target) > before
    });
    target.wait_until("health recovers", |target| !is_reported(target));
    target.expect_unharmed();
}
