//! Publishers of MQTT, AMQP, STOMP and NATS, when a node freezes, a disk is full or a person gives
//! up records.

use std::time::Duration;

use crate::operator::devices::{Device, Line, PROTOCOLS};
use crate::operator::fleet::{Fleet, until};

const FULL: &str = "config set log.dir.reserve.bytes=1125899906842624";
const ROOMY: &str = "config set log.dir.reserve.bytes=0";

fn leader(fleet: &Fleet, topic: &str) -> i32 {
    serde_json::from_value(fleet.partition(1, topic)["leader"].take()).unwrap()
}

/// The values of a topic's records.
fn words(fleet: &Fleet, node: i32, topic: &str) -> String {
    let lines = fleet
        .run(node, &format!("topic consume {topic} --from start"))
        .out;
    Vec::from_iter(lines.lines()).join(" ")
}

/// Sends to the queue `q` over STOMP, and waits for the receipt.
fn send(line: &mut Line, body: &str) {
    line.send(format!("SEND\ndestination:/queue/q\nreceipt:r\n\n{body}\0"));
    line.expect("RECEIPT");
}

/// Stops a node, and keeps a copy of its folder.
fn back_up(fleet: &mut Fleet, node: i32) {
    fleet.stop(node);
    fleet.back_up(node);
    fleet.start(&[node]);
    fleet.until_whole(node, 3);
}

/// Gives up all that only this node has stored since.
fn go_back(fleet: &mut Fleet, node: i32) {
    fleet.kill(&[node]);
    fleet.restore(node);
    fleet.start(&[node]);
    until("a recovery", || {
        fleet
            .run(node, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
}

#[test]
fn a_node_that_wakes_stores_nothing_of_clients_that_have_moved_on() {
    let fleet = Fleet::of(3, &[PROTOCOLS]);
    fleet.out(1, "topic create mqtt --partitions 1");
    fleet.out(1, "service declare events --topic mqtt");
    fleet.until_whole(1, 3);

    let healthy = leader(&fleet, "mqtt");
    let frozen = healthy % 3 + 1;
    let mut device = Device::connect(&fleet, frozen, "device");
    let mut nats = Line::nats(&fleet, frozen);
    fleet.freeze(frozen, |fleet| {
        device.post(1, "valve", "old");
        nats.send("PUB events 3\r\nold\r\n");
        Device::connect(fleet, healthy, "device").publish(1, "valve", "new");
    });
    device.0.expect_end();
    nats.expect_end();
    fleet.until_whole(healthy, 3);
    Device::connect(&fleet, frozen, "device").publish(1, "valve", "last");
    assert_eq!(words(&fleet, healthy, "mqtt"), "new last");
}

#[test]
fn a_lone_node_that_was_paused_stores_what_has_arrived_meanwhile() {
    let fleet = Fleet::of(1, &[PROTOCOLS]);
    let mut device = Device::connect(&fleet, 1, "device");
    fleet.freeze(1, |_| {
        device.post(1, "valve", "open");
        env::thread::pause(Duration::from_secs(2));
    });
    device.expect(0x40);
}

#[test]
fn a_full_disk_holds_publishers_back_for_longer_than_a_call_may_take() {
    let fleet = Fleet::of(1, &[PROTOCOLS]);
    fleet.out(1, "service declare events --topic mqtt");
    let mut stomp = Line::stomp(&fleet, 1);
    let mut amqp = Line::amqp(&fleet, 1);
    let mut leaving = Line::amqp(&fleet, 1);
    let mut nats = Line::nats(&fleet, 1);
    let mut devices = [0, 1, 2].map(|qos| (qos, Device::connect(&fleet, 1, &format!("d{qos}"))));
    devices[1].1.publish(1, "name", "before");
    send(&mut stomp, "before");
    leaving.declare_own();
    fleet.out(1, "topic describe own");
    fleet.out(1, FULL);

    amqp.publish("amqp");
    amqp.expect("low on disk");
    leaving.publish("leaving");
    leaving.expect("low on disk");
    drop(leaving);
    until("its exclusive queue goes", || {
        fleet.run(1, "topic describe own").code != 0
    });
    nats.send("PUB events 4\r\nnats\r\n");
    devices
        .iter_mut()
        .for_each(|(qos, it)| it.post(*qos, "name", &format!("qos{qos}")));
    // A connection whose own message is held still consumes. It acknowledges nothing, or the queue
    // would delete its messages.
    stomp.send("SEND\ndestination:/queue/q\n\nstomp\0SUBSCRIBE\nid:1\nack:client\ndestination:/queue/q\n\n\0");
    stomp.expect("before");
    let _devices = devices.map(|(_, it)| it.subscribe("other"));
    env::thread::pause(Duration::from_secs(31));
    fleet.out(1, ROOMY);

    // connection.unblocked
    amqp.expect(b"\0\x0a\0\x3d");
    let has = |topic, expected: &[&str]| {
        let all = words(&fleet, 1, topic);
        expected.iter().all(|it| all.matches(it).count() == 1)
    };
    until("the queue has each message once", || {
        has("q", &["amqp", "leaving", "stomp"])
    });
    until("the topic has each message once", || {
        has("mqtt", &["nats", "qos0", "qos1", "qos2"])
    });
}

#[test]
fn the_full_disk_of_another_node_blocks_a_publisher() {
    let fleet = Fleet::of(3, &[PROTOCOLS, "default.replication.factor=1"]);
    send(&mut Line::stomp(&fleet, 1), "before");
    let full = leader(&fleet, "q");

    // The balancer would move the queue to a disk with room.
    fleet.out(1, "cluster rebalance --pause");
    // A node has applied a change when it answers, and the others may not.
    fleet.out(full, &format!("{FULL} --broker {full}"));
    let mut amqp = Line::amqp(&fleet, full % 3 + 1);
    amqp.publish("held");
    amqp.expect("low on disk");
    fleet.out(1, &format!("{ROOMY} --broker {full}"));
    amqp.expect(b"\0\x0a\0\x3d");
    assert_eq!(words(&fleet, 1, "q"), "before held");
}

#[test]
fn subscribers_get_what_is_published_after_a_recovery_of_its_topic() {
    let mut fleet = Fleet::of(3, &[PROTOCOLS]);
    fleet.out(1, "topic create mqtt --partitions 1 --replication-factor 1");
    fleet.out(1, "service declare name --topic mqtt");
    let lost = leader(&fleet, "mqtt");
    let node = lost % 3 + 1;
    let mut publisher = Device::connect(&fleet, node, "publisher");
    Device::connect(&fleet, node, "behind")
        .subscribe("name")
        .disconnect();
    publisher.publish(1, "name", "kept");
    back_up(&mut fleet, lost);

    let subscribe = |id, filter| Device::connect(&fleet, node, id).subscribe(filter);
    let mut online = subscribe("clean", "name");
    let mut away = subscribe("away", "name");
    let mut silent = subscribe("silent", "name");
    let mut nats = Line::nats(&fleet, node);
    nats.send("SUB name 1\r\nPING\r\n");
    nats.expect("PONG");
    publisher.publish(1, "name", "a b c");
    nats.expect("\r\nc\r\n");
    assert_eq!([online.take("c"), away.take("c")], ["a b c"; 2]);
    away.disconnect();
    subscribe("late", "name").disconnect();
    let mut member = subscribe("member", "$share/group/name");
    go_back(&mut fleet, lost);

    let new = "v w x y z";
    publisher.publish(1, "name", new);
    assert_eq!(online.take("z"), new, "a subscriber that has stayed");
    // It has acknowledged nothing, so its new connection gets no new record in the place of a, b or
    // c.
    silent.0.expect("z");
    silent.disconnect();
    for id in ["away", "late", "silent"] {
        assert_eq!(
            Device::connect(&fleet, node, id).take("z"),
            new,
            "the session {id}"
        );
    }
    assert_eq!(
        Device::connect(&fleet, node, "behind").take("z"),
        format!("kept {new}")
    );
    assert_eq!(member.take("z"), new, "a share whose start was given up");
    new.split(' ')
        .for_each(|it| nats.expect(format!("\r\n{it}\r\n")));
}

#[test]
fn a_recovered_session_stores_its_new_messages_with_qos_2() {
    let mut fleet = Fleet::of(3, &[PROTOCOLS, "default.replication.factor=1"]);
    // An internal topic ignores the default factor.
    fleet.out(
        1,
        "topic create __mqtt_state --partitions 1 --replication-factor 1",
    );
    Device::connect(&fleet, 1, "meter").disconnect();

    let lost = leader(&fleet, "__mqtt_state");
    let node = lost % 3 + 1;
    let intact = (0..).map(|it| format!("t{it}")).find(|topic| {
        fleet.out(1, &format!("topic create {topic} --partitions 1"));
        leader(&fleet, topic) != lost
    });
    let intact = intact.unwrap();
    fleet.out(node, &format!("config set mqtt.rules=bills/={intact}"));

    // The copy has this message as received and not released.
    let mut meter = Device::connect(&fleet, node, "meter");
    meter.post(2, "bills/7", "same");
    meter.expect(0x50);
    meter.disconnect();
    back_up(&mut fleet, lost);

    let mut meter = Device::connect(&fleet, node, "meter");
    meter.publish(2, "bills/7", "same a b");
    meter.disconnect();
    go_back(&mut fleet, lost);
    Device::connect(&fleet, node, "meter").publish(2, "bills/7", "same x y z");
    assert_eq!(words(&fleet, node, &intact), "same a b same x y z");
}

#[test]
fn what_a_session_loses_with_a_rule_a_topic_or_a_compaction_is_counted() {
    let fleet = Fleet::of(1, &[PROTOCOLS, "log.cleaner.backoff.ms=100"]);
    let compacted = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    fleet.out(1, &format!("topic create c --partitions 1 {compacted}"));
    fleet.out(1, "config set mqtt.rules=a/=a,b/=b,c/=c");
    Device::connect(&fleet, 1, "away")
        .subscribe("#")
        .disconnect();
    Device::connect(&fleet, 1, "member")
        .subscribe("$share/g/a/#")
        .disconnect();

    let mut publisher = Device::connect(&fleet, 1, "publisher");
    for (name, words) in [("a/x", "1 2"), ("b/x", "1 2 3"), ("c/x", "1 2 3 4 kept")] {
        publisher.publish(1, name, words);
    }

    env::thread::pause(Duration::from_millis(50));
    publisher.publish(1, "c/y", "last");
    until("a compaction", || words(&fleet, 1, "c") == "kept last");

    // It waits until the shards have seen all records.
    fleet.out(1, "mqtt retained #");
    fleet.out(1, "config set mqtt.rules=b/=b,c/=c --yes");
    fleet.out(1, "topic delete b --yes");
    let until_counted = |reason: &str, count: u32| {
        let line = format!("walser_mqtt_dropped_total{{reason=\"session_{reason}\"}} {count}\n");
        until(&line, || fleet.get(1, "/metrics").contains(&line));
    };
    until_counted("rule_removed", 2 + 2);
    until_counted("topic_deleted", 3);

    let mut back = Device::connect(&fleet, 1, "away");
    assert_eq!(back.take("last"), "kept last");
    until_counted("compacted", 4);
    publisher.publish(1, "b/x", "anew");
    assert_eq!(back.take("anew"), "anew", "a topic that is made again");
}

#[test]
fn large_messages_wait_for_the_connection_to_their_leader() {
    let fleet = Fleet::of(3, &[PROTOCOLS]);
    send(&mut Line::stomp(&fleet, 1), "first");
    let follower = leader(&fleet, "q") % 3 + 1;

    let body = "x".repeat(15 << 20);
    let frame = format!(
        "SEND\ndestination:/queue/q\nreceipt:r\ncontent-length:{}\n\n",
        body.len()
    );
    let mut lines = Vec::from_iter((0..8).map(|_| Line::stomp(&fleet, follower)));
    for line in &mut lines {
        line.send(&frame);
        line.send(&body);
    }
    // All messages end at once.
    lines.iter_mut().for_each(|line| line.send("\0"));
    lines.iter_mut().for_each(|line| line.expect("RECEIPT"));
}
