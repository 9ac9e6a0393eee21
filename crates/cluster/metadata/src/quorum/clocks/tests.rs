//! Clocks that are wrong from the start, jump, or are corrected.

use super::*;

const NOW: i64 = 1_800_000_000_000;
const DAY: i64 = 86_400_000;

/// A machine whose two clocks follow the true time, which all machines share.
#[derive(Debug)]
struct Machine {
    passed: Arc<AtomicI64>,
    uptime: i64,
    ahead: AtomicI64,
}

impl Clock for Machine {
    fn wall_ms(&self) -> i64 {
        NOW + self.passed.load(Ordering::Relaxed) + self.ahead.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis((self.uptime + self.passed.load(Ordering::Relaxed)).unsigned_abs())
    }
}

struct Nodes {
    passed: Arc<AtomicI64>,
    all: Vec<(Arc<Machine>, ClusterClock)>,
}

fn id(node: usize) -> NodeId {
    NodeId(node.try_into().unwrap())
}

impl Nodes {
    fn ahead_by(ahead: &[i64]) -> Nodes {
        let mut nodes = Nodes {
            passed: Arc::default(),
            all: Vec::new(),
        };
        nodes.all = ahead
            .iter()
            .zip(1..)
            .map(|(ms, n)| nodes.start(*ms, n * 7_000))
            .collect();
        nodes
    }

    fn start(&self, ahead: i64, uptime: i64) -> (Arc<Machine>, ClusterClock) {
        let machine = Arc::new(Machine {
            passed: self.passed.clone(),
            uptime,
            ahead: ahead.into(),
        });
        (machine.clone(), ClusterClock::new(machine))
    }

    fn pass(&self, ms: i64) {
        self.passed.fetch_add(ms, Ordering::Relaxed);
    }

    fn set(&self, node: usize, ahead: i64) {
        self.all[node].0.ahead.store(ahead, Ordering::Relaxed);
    }

    /// One ping, which takes `way_ms` to the node.
    fn ping(&self, leader: usize, node: usize, way_ms: i64) {
        let leading = &self.all[leader].1;
        let following = &self.all[node].1;
        let sent = leading.monotonic();
        let timing = leading.sync_for(id(node));
        self.pass(way_ms);
        following.apply_sync(id(node), timing);
        let reading = following.read();
        self.pass(5);
        leading.record_sample(id(leader), self.all.len(), id(node), reading, sent);
    }

    fn rounds(&self, leader: usize, others: &[usize]) {
        for _ in 0..3 {
            others.iter().for_each(|node| self.ping(leader, *node, 5));
            self.pass(200);
        }
    }

    /// Checks that each of `nodes` is `ahead` of the true time.
    #[track_caller]
    fn check(&self, nodes: &[usize], ahead: i64) {
        let expected = NOW + self.passed.load(Ordering::Relaxed) + ahead;
        for node in nodes {
            let off = self.all[*node].1.wall_ms() - expected;
            assert!(off.abs() <= 20, "node {node} is off by {off} ms");
        }
    }

    fn reported_by(&self, node: usize) -> Vec<NodeId> {
        self.all[node].1.skewed_nodes().into_keys().collect()
    }
}

#[test]
fn one_wrong_clock_of_three_is_corrected_and_reported() {
    for (wrong, ahead) in [(0, 30 * DAY), (0, -120_000), (2, 30 * DAY), (2, -120_000)] {
        let nodes = Nodes::ahead_by(&[0, 0, 0]);
        nodes.set(wrong, ahead);
        nodes.rounds(0, &[1, 2]);
        nodes.check(&[0, 1, 2], 0);
        assert_eq!(nodes.reported_by(1), [id(wrong)]);
        nodes.set(wrong, 0);
        nodes.rounds(0, &[1, 2]);
        assert_eq!(nodes.reported_by(1), []);
    }
}

#[test]
fn a_jump_has_no_effect_before_the_next_ping() {
    let nodes = Nodes::ahead_by(&[0, 0, 0]);
    nodes.rounds(0, &[1, 2]);
    for jumping in 0..3 {
        nodes.set(jumping, 30 * DAY);
        nodes.check(&[0, 1, 2], 0);
        nodes.set(jumping, 0);
    }
}

#[test]
fn the_cluster_follows_when_all_clocks_are_set() {
    let nodes = Nodes::ahead_by(&[DAY, DAY, DAY]);
    nodes.rounds(0, &[1, 2]);
    (0..3).for_each(|node| nodes.set(node, 0));
    nodes.rounds(0, &[1, 2]);
    nodes.check(&[0, 1, 2], 0);
}

#[test]
fn two_clocks_that_differ_keep_the_agreed_time() {
    for ahead in [30 * DAY, -30 * DAY] {
        let mut nodes = Nodes::ahead_by(&[0, 0, 0]);
        nodes.rounds(0, &[1, 2]);
        nodes.pass(10_000);
        nodes.all[0] = nodes.start(ahead, 0);
        nodes.rounds(0, &[1]);
        nodes.check(&[0, 1], 0);
    }
}

#[test]
fn two_wrong_clocks_of_five_are_no_majority() {
    let nodes = Nodes::ahead_by(&[30 * DAY, 30 * DAY, 0, 0, 0]);
    nodes.rounds(2, &[0, 1, 3, 4]);
    nodes.pass(10_000);
    nodes.rounds(0, &[1]);
    nodes.rounds(0, &[1, 2]);
    nodes.check(&[0, 1, 2], 0);
}

#[test]
fn without_an_agreed_time_the_earlier_clock_counts() {
    let nodes = Nodes::ahead_by(&[30 * DAY, 0]);
    assert!(!nodes.all[0].1.is_compared());
    nodes.rounds(0, &[1]);
    nodes.check(&[0, 1], 0);
    assert!(nodes.all[0].1.is_compared());
}

#[test]
fn a_node_that_joins_does_not_set_the_clock_of_a_lone_one() {
    let nodes = Nodes::ahead_by(&[0, -30 * DAY]);
    nodes.all[0].1.reset_to_local();
    nodes.rounds(0, &[1]);
    nodes.check(&[0, 1], 0);
}

#[test]
fn a_ping_that_waited_for_a_frozen_node_sets_no_old_time() {
    let nodes = Nodes::ahead_by(&[0, 0, 120_000]);
    nodes.rounds(0, &[1, 2]);
    nodes.ping(0, 2, 9_000);
    nodes.check(&[0, 1, 2], 0);
    nodes.rounds(0, &[2]);
    nodes.check(&[0, 1, 2], 0);
}

#[test]
fn a_message_that_is_stamped_without_an_agreed_time_does_not_age_when_there_is_one() {
    let nodes = Nodes::ahead_by(&[0, -30 * DAY, 0]);
    nodes.rounds(0, &[1]);
    let stamps = [0, 1].map(|it| nodes.all[it].1.latest_ms());
    nodes.rounds(0, &[1, 2]);
    for (stamp, (_, clock)) in stamps.into_iter().zip(&nodes.all) {
        let age = clock.wall_ms() - stamp;
        assert!((0..1_000).contains(&age), "it is {age} ms old");
        assert_eq!(clock.latest_ms(), clock.wall_ms());
    }
}
