//! NATS queue groups whose members are spread over the nodes, and change.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::operator::devices::{Line, PROTOCOLS};
use crate::operator::fleet::{Fleet, until};

/// The events of a test have this many subjects.
const SUBJECTS: u32 = 20;

/// A member of a queue group.
struct Member {
    line: Line,
    /// The numbers that it has received, in their order.
    jobs: Vec<u32>,
}

impl Member {
    fn join(fleet: &Fleet, node: i32) -> Member {
        Member::of_group(fleet, node, "workers")
    }

    fn of_group(fleet: &Fleet, node: i32, group: &str) -> Member {
        let line = Line::nats(fleet, node);
        let mut member = Member {
            line,
            jobs: Vec::new(),
        };
        member.request(&format!("SUB jobs.* {group} 1\r\n"));
        member
    }

    /// Sends operations, and reads all that comes before they have taken effect.
    fn request(&mut self, operations: &str) {
        self.line.send(format!("{operations}PING\r\n"));
        let received = String::from_utf8(self.line.read_up_to(Some(b"PONG\r\n"))).unwrap();
        assert!(received.ends_with("PONG\r\n"), "the connection has ended");
        let numbers = received
            .lines()
            .filter_map(|line| line.strip_prefix("job "));
        self.jobs
            .extend(numbers.map(|number| number.trim().parse::<u32>().unwrap()));
    }
}

/// Publishes each number in a payload of `bytes`.
fn publish(line: &mut Line, numbers: Range<u32>, bytes: usize) {
    for number in numbers {
        let subject = number % SUBJECTS;
        let payload = format!("{:bytes$}", format!("job {number}"));
        line.send(format!("PUB jobs.{subject} {bytes}\r\n{payload}\r\n"));
    }
}

/// Writes the numbers to the topic with Kafka's protocol, in one batch for each partition.
fn produce(fleet: &Fleet, numbers: Range<u32>) {
    let lines = numbers.map(|number| format!("{}=job {number}\n", number % SUBJECTS));
    let produced = fleet.run_with(1, "topic produce jobs -k =", &lines.collect::<String>());
    assert_eq!(produced.code, 0, "{produced:?}");
}

fn leader_of_jobs(fleet: &Fleet) -> i32 {
    serde_json::from_value(fleet.partition(1, "jobs")["leader"].take()).unwrap()
}

fn flush(line: &mut Line) {
    line.send("PING\r\n");
    line.expect("PONG");
}

/// Waits until the members have the numbers below `count`. Each has to come once, and in the order
/// of its subject.
#[track_caller]
fn expect_each_once(members: &mut [Member], count: u32) {
    let mut all = Vec::new();
    until("the members have all jobs", || {
        members.iter_mut().for_each(|member| member.request(""));
        all = Vec::from_iter(members.iter().flat_map(|member| member.jobs.clone()));
        all.len() >= count as usize
    });
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..count));

    for member in members {
        let mut last_by_subject = BTreeMap::new();
        for job in &member.jobs {
            let previous = last_by_subject.insert(job % SUBJECTS, job);
            assert!(previous < Some(job), "{job} came after {previous:?}");
        }
    }
}

fn storing_jobs(node_count: i32, settings: &[&'static str]) -> Fleet {
    let fleet = Fleet::of(node_count, &[&[PROTOCOLS], settings].concat());
    fleet.out(1, "topic create jobs -p 1");
    fleet.out(1, "service declare jobs.* --topic jobs");
    fleet
}

#[test]
fn the_members_at_all_nodes_take_turns() {
    let fleet = Fleet::of(3, &[PROTOCOLS]);
    let mut members = [1, 2, 3, 3].map(|node| Member::join(&fleet, node));
    let mut publisher = Line::nats(&fleet, 1);

    // A node is passed over until its link is up, and a flush does not wait for a slow one.
    let mut published = 0;
    until("each member gets a quarter of the jobs", || {
        let first = published;
        published += 400;
        publish(&mut publisher, first..published, 10);
        expect_each_once(&mut members, published);
        let share = |member: &Member| member.jobs.iter().filter(|job| **job >= first).count();
        members.iter().all(|member| share(member) == 100)
    });
}

#[test]
fn the_members_of_a_dead_node_lose_their_turns() {
    let mut fleet = Fleet::of(3, &[PROTOCOLS]);
    let mut survivor = Member::join(&fleet, 1);
    let _dead = Member::join(&fleet, 3);
    let mut publisher = Line::nats(&fleet, 1);
    fleet.kill(&[3]);

    until("the survivor gets all jobs", || {
        survivor.jobs.clear();
        publish(&mut publisher, 0..10, 10);
        flush(&mut publisher);
        survivor.request("");
        survivor.jobs.len() == 10
    });
}

#[test]
fn stored_events_pass_to_the_member_that_stays() {
    let fleet = storing_jobs(3, &[]);
    let mut members = [1, 2, 3].map(|node| Member::join(&fleet, node));
    // These two leave in the middle of one batch of the log.
    members[0].request("UNSUB 1 5\r\n");
    members[1].request("UNSUB 1 15\r\n");

    produce(&fleet, 0..600);
    expect_each_once(&mut members, 600);
}

#[test]
fn the_backlog_of_a_lagging_member_passes_to_a_new_one() {
    let fleet = storing_jobs(1, &[]);
    let mut lagging = Member::join(&fleet, 1);
    let mut publisher = Line::nats(&fleet, 1);
    // That is more than the member's socket and send buffer hold.
    publish(&mut publisher, 0..200, 60_000);
    flush(&mut publisher);

    let successor = Member::join(&fleet, 1);
    lagging.request("UNSUB 1\r\n");
    expect_each_once(&mut [lagging, successor], 200);
}

#[test]
fn stored_events_come_once_while_members_and_the_leader_change() {
    let mut fleet = storing_jobs(3, &[]);
    let leader = leader_of_jobs(&fleet);
    let survivors = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let mut active = VecDeque::from(survivors.map(|node| Member::join(&fleet, node)));
    let mut members = Vec::new();
    let mut publisher = Line::nats(&fleet, survivors[0]);

    for (round, node) in (0..20).zip(survivors.into_iter().cycle()) {
        publish(&mut publisher, 100 * round..100 * (round + 1), 10);
        if round == 10 {
            fleet.kill(&[leader]);
        }
        active.push_back(Member::join(&fleet, node));
        let mut leaving = active.pop_front().unwrap();
        leaving.request("UNSUB 1\r\n");
        members.push(leaving);
    }

    members.extend(active);
    expect_each_once(&mut members, 2_000);
}

#[test]
fn the_stored_events_of_a_frozen_node_pass_to_another_member() {
    let fleet = storing_jobs(3, &[]);
    let leader = leader_of_jobs(&fleet);
    let frozen = leader % 3 + 1;
    let survivor = Member::join(&fleet, leader);
    let _frozen_member = Member::join(&fleet, frozen);
    let mut publisher = Line::nats(&fleet, leader);

    fleet.freeze(frozen, |_| {
        publish(&mut publisher, 0..100, 10);
        expect_each_once(&mut [survivor], 100);
    });
}

#[test]
fn a_group_reads_a_new_partition_from_its_start() {
    let fleet = storing_jobs(3, &[]);
    let mut members = [1, 2].map(|node| Member::join(&fleet, node));
    fleet.out(1, "topic alter jobs --partitions 3");

    produce(&fleet, 0..100);
    expect_each_once(&mut members, 100);
}

#[test]
fn a_group_whose_only_node_was_fenced_goes_on_where_it_stopped() {
    let fleet = storing_jobs(3, &[]);
    let leader = leader_of_jobs(&fleet);
    let frozen = leader % 3 + 1;
    let mut other_group = [Member::of_group(&fleet, leader, "audit")];
    let mut members = [Member::join(&fleet, frozen)];
    let mut publisher = Line::nats(&fleet, leader);
    publish(&mut publisher, 0..10, 10);
    expect_each_once(&mut members, 10);

    fleet.freeze(frozen, |_| {
        // These events are committed only once the frozen node is fenced.
        publish(&mut publisher, 10..100, 10);
        expect_each_once(&mut other_group, 100);
    });
    expect_each_once(&mut members, 100);
}
