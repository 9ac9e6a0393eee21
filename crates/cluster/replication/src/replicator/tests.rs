//! Nodes with real logs on simulated disks, connected inside the process.

mod evidence;
mod streams;

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use client::ReplicaRecords;
use env::net::Stream;
use env::sim::Sim;
use log::{
    AppendOrigin, DiskWait, Durability, LogConfig, LogDir, SyncNotifier, SyncResults, Syncer,
};
use metadata::{BoxFuture, NodeId, PartitionImage, TopicId};
use parking_lot::Mutex;
use records::{BatchBuilder, Codec, LeaderEpoch, Offset, Timestamp};
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::network::Network;
use super::{OPEN_STREAM, Replicator, encode_response_header};
use crate::Peer;
use crate::partition::NextFetch;
use crate::{AckError, AppendedBatches, Partition, PartitionAppendError, PartitionId, Storage};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

/// Tells listeners at once, on the syncer's thread.
#[derive(Debug)]
struct AtOnce;

impl SyncNotifier for AtOnce {
    fn notify(&self, results: SyncResults) {
        results.notify_listeners();
    }
}

#[derive(Debug)]
struct Node {
    sim: Sim,
    storage: Arc<Storage>,
    replicator: Arc<Replicator>,
    partitions: Mutex<HashMap<i32, Arc<Partition>>>,
    /// Nobody can reach the node, and it reaches nobody.
    is_cut_off: AtomicBool,
    /// The node sends batches at 128 KiB a second.
    is_slow: AtomicBool,
    /// Positions that followers named or acknowledged here.
    positions: AtomicUsize,
}

#[derive(Debug, Default)]
struct Wires(Mutex<HashMap<String, Weak<Node>>>);

#[derive(Debug)]
struct Wire {
    to: Weak<Node>,
    from: Weak<Node>,
}

/// The network as one node sees it.
#[derive(Debug)]
struct Socket {
    wires: Arc<Wires>,
    own: String,
}

impl Socket {
    fn wire_to(&self, address: &str) -> Wire {
        let wires = self.wires.0.lock();
        let find = |address: &str| wires.get(address).cloned().unwrap_or_default();
        Wire {
            to: find(address),
            from: find(&self.own),
        }
    }
}

impl Network for Socket {
    fn open_stream(&self, address: String, hello: Vec<u8>) -> BoxFuture<'_, io::Result<Stream>> {
        let (near, far) = tokio::io::duplex(1 << 16);
        env::spawn(self.wire_to(&address).serve(hello, Stream::Simulated(far)));
        Box::pin(async { Ok(Stream::Simulated(near)) })
    }
}

impl Wire {
    /// The leader's end of a stream.
    async fn serve(self, hello: Vec<u8>, mut socket: Stream) -> Option<()> {
        let node = self.ends()?;
        let follower = node
            .replicator
            .accept_stream(hello.strip_prefix(OPEN_STREAM)?)?;
        let find = |_, index| {
            node.positions.fetch_add(1, Ordering::Relaxed);
            node.partitions.lock().get(&index).cloned()
        };

        let mut reports = follower.report_reader();
        loop {
            let parts = tokio::select! {
                _ = poll_fn(|context| reports.poll(context, &mut socket, &find)) => return None,
                parts = follower.next_response(&find) => parts.ok()?,
            };
            self.ends()?;
            socket
                .write_all(&encode_response_header(&parts).unwrap())
                .await
                .ok()?;
            for records in parts.iter().flat_map(|part| &part.outcome) {
                for chunk in records.slice.load().unwrap().chunks(16 << 10) {
                    socket.write_all(chunk).await.ok()?;
                    if node.is_slow.load(Ordering::Acquire) {
                        env::clock::sleep(Duration::from_millis(125)).await;
                    }
                }
            }
        }
    }

    fn ends(&self) -> Option<Arc<Node>> {
        let from = self.from.upgrade()?;
        let to = self.to.upgrade()?;
        let is_cut = |node: &Node| node.is_cut_off.load(Ordering::Acquire);
        (!is_cut(&from) && !is_cut(&to)).then_some(to)
    }
}

/// Three nodes with replicas of the same partitions.
struct Cluster {
    nodes: Vec<Arc<Node>>,
    images: Vec<PartitionImage>,
}

impl Cluster {
    fn new(partitions: usize) -> Cluster {
        Cluster::with(partitions, Durability::Fsync)
    }

    fn with(partitions: usize, durability: Durability) -> Cluster {
        let wires = Arc::new(Wires::default());
        let nodes: Vec<Arc<Node>> = (0..3).map(|id| Node::new(id, &wires)).collect();
        let peers: BTreeMap<NodeId, Peer> = (0..3)
            .map(|id| {
                (
                    NodeId(id),
                    Peer {
                        address: id.to_string(),
                        epoch: 0,
                        alive: true,
                        is_demoted: false,
                    },
                )
            })
            .collect();

        let all = [NodeId(0), NodeId(1), NodeId(2)];
        let image = PartitionImage {
            election_state: Default::default(),
            remote: None,
            mirror: None,
            leader: Some(NodeId(0)),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: 0,
            replicas: all.into(),
            isr: all.into(),
        };

        for node in &nodes {
            for index in 0..i32::try_from(partitions).unwrap() {
                node.create(index, &image, durability);
            }
            node.replicator.set_nodes(0, peers.clone());
        }
        Cluster {
            nodes,
            images: vec![image; partitions],
        }
    }

    /// Changes the metadata of a partition and tells the nodes that are not cut off.
    fn change(&mut self, index: usize, change: impl FnOnce(&mut PartitionImage)) {
        let image = &mut self.images[index];
        change(image);
        image.partition_epoch += 1;
        for node in self
            .nodes
            .iter()
            .filter(|node| !node.is_cut_off.load(Ordering::Acquire))
        {
            node.partition(index).apply_metadata(image).unwrap();
        }
    }

    fn elect(&mut self, leader: i32, isr: &[i32]) {
        self.change(0, |image| {
            image.leader = Some(NodeId(leader));
            image.leader_epoch.0 += 1;
            image.isr = isr.iter().map(|node| NodeId(*node)).collect();
        });
    }

    async fn stop(self) {
        for node in &self.nodes {
            node.replicator.stop().await;
        }
    }
}

impl Node {
    fn new(id: i32, wires: &Arc<Wires>) -> Arc<Node> {
        Node::on(Sim::new(u64::try_from(id).unwrap()), id, wires)
    }

    fn on(sim: Sim, id: i32, wires: &Arc<Wires>) -> Arc<Node> {
        let env = sim.env();
        let dir = Arc::new(LogDir::open(&env, Path::new("/data"), id).unwrap());
        let syncer = Arc::new(Syncer::start(dir.clone(), AtOnce).unwrap());
        let partitions = AtomicUsize::new(0);
        let socket = Arc::new(Socket {
            wires: wires.clone(),
            own: id.to_string(),
        });
        let node = Arc::new(Node {
            sim,
            storage: Arc::new(Storage {
                node: NodeId(id),
                dir,
                syncer,
                partition_count: partitions,
                traffic: Default::default(),
            }),
            replicator: Replicator::with_network(env, NodeId(id), socket),
            partitions: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            positions: AtomicUsize::new(0),
        });
        wires.0.lock().insert(id.to_string(), Arc::downgrade(&node));
        node
    }

    fn create(&self, index: i32, image: &PartitionImage, durability: Durability) {
        let id = PartitionId {
            topic_id: TOPIC,
            topic: "t".into(),
            index,
        };
        let config = Arc::new(LogConfig {
            durability,
            ..LogConfig::default()
        });
        let storage = self.storage.clone();
        let partition = Partition::new(id, storage, config, false, image, &self.replicator.context);
        partition.set_min_in_sync(1);
        self.partitions.lock().insert(index, partition);
    }

    fn partition(&self, index: usize) -> Arc<Partition> {
        self.partitions.lock()[&i32::try_from(index).unwrap()].clone()
    }

    fn append(&self, index: usize, value: &str) -> Result<AppendedBatches, PartitionAppendError> {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(
            Timestamp(self.sim.env().clock.wall_ms()),
            None,
            Some(value.as_bytes()),
            &[],
        );
        self.partition(index)
            .append(&batch.build().unwrap(), AppendOrigin::Client, 1)
    }

    /// The batches of a partition.
    fn bytes(&self, index: usize) -> Bytes {
        let log = self.partition(index).log().unwrap();
        log.read(log.log_start(), Offset::MAX, usize::MAX)
            .unwrap()
            .load()
            .unwrap()
    }
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    for _ in 0..2_000 {
        if is_so() {
            return;
        }
        env::clock::sleep(Duration::from_millis(5)).await;
    }
    panic!("not within 10 s: {what}");
}

async fn outcome(partition: &Partition, appended: &AppendedBatches) -> Result<(), AckError> {
    let decided = || partition.ack_outcome(appended.end_offset, appended.epoch);
    until("a decision about a record", || decided().is_some()).await;
    decided().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_count_once_all_have_them_and_are_the_same_everywhere() {
    let cluster = Cluster::new(1);
    let [leader, second, third] = &cluster.nodes[..] else {
        unreachable!()
    };
    for value in 0..50 {
        let appended = leader.append(0, &value.to_string()).unwrap();
        assert_eq!(outcome(&leader.partition(0), &appended).await, Ok(()));
        for follower in [second, third] {
            let log = follower.partition(0).log().unwrap();
            assert!(log.durable_end() >= appended.end_offset, "record {value}");
        }
    }

    assert_eq!(leader.bytes(0), second.bytes(0));
    assert_eq!(leader.bytes(0), third.bytes(0));
    // The last high watermark arrives without another record, and so does the log start.
    until("the high watermark", || {
        third.partition(0).high_watermark() == Offset(50)
    })
    .await;
    leader
        .partition(0)
        .log()
        .unwrap()
        .advance_log_start(Offset(20))
        .unwrap();
    leader.partition(0).announce_log_start();
    until("the log start", || {
        third.partition(0).log_start() == Offset(20)
    })
    .await;
    assert!(matches!(
        second.append(0, "x"),
        Err(PartitionAppendError::NotLeader)
    ));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_cut_off_gives_up_what_nobody_else_has() {
    let mut cluster = Cluster::new(1);
    let nodes = cluster.nodes.clone();
    let first = nodes[0].append(0, "kept").unwrap();
    assert_eq!(outcome(&nodes[0].partition(0), &first).await, Ok(()));

    nodes[0].is_cut_off.store(true, Ordering::Release);
    let lost = nodes[0].append(0, "lost").unwrap();
    nodes[0].append(0, "lost, too").unwrap();
    cluster.elect(1, &[1, 2]);
    let second = nodes[1].append(0, "instead").unwrap();
    assert_eq!(second.end_offset, lost.end_offset, "the same offset");
    assert_eq!(outcome(&nodes[1].partition(0), &second).await, Ok(()));
    assert!(nodes[1].partition(0).is_high_watermark_current());
    let old = nodes[0].partition(0);
    assert_eq!(
        old.ack_outcome(lost.end_offset, lost.epoch),
        None,
        "nobody has it"
    );

    nodes[0].is_cut_off.store(false, Ordering::Release);
    old.apply_metadata(&cluster.images[0]).unwrap();
    until("the new record", || {
        old.high_watermark() == second.end_offset
    })
    .await;
    let ended = old.ack_outcome(lost.end_offset, lost.epoch);
    assert_eq!(ended, Some(Err(AckError::NotLeader)));
    assert_eq!(nodes[0].bytes(0), nodes[1].bytes(0));

    // It has everything, so its leader wants it back.
    let wanted = nodes[1].replicator.next_isr_changes();
    let wanted = env::clock::timeout(Duration::from_secs(10), wanted)
        .await
        .unwrap();
    assert_eq!(wanted.len(), 1);
    assert_eq!(wanted[0].isr.len(), 3, "{wanted:?}");
    assert_eq!((wanted[0].leader_epoch, wanted[0].partition_epoch), (1, 1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_does_not_answer_leaves_the_in_sync_set() {
    let mut cluster = Cluster::new(1);
    let nodes = cluster.nodes.clone();
    nodes[2].is_cut_off.store(true, Ordering::Release);
    let leader = nodes[0].partition(0);
    let appended = nodes[0].append(0, "x").unwrap();
    let wanted = async {
        loop {
            nodes[0].sim.clock.advance(Duration::from_secs(20));
            let wanted = nodes[0].replicator.next_isr_changes();
            if let Some(wanted) = env::clock::timeout(Duration::from_millis(500), wanted).await {
                return wanted;
            }
            assert_eq!(
                leader.ack_outcome(appended.end_offset, appended.epoch),
                None
            );
        }
    };

    let wanted = env::clock::timeout(Duration::from_secs(20), wanted)
        .await
        .unwrap();
    assert_eq!(wanted[0].isr.len(), 2, "{wanted:?}");
    // Asked for is not decided.
    assert_eq!(
        leader.ack_outcome(appended.end_offset, appended.epoch),
        None
    );

    cluster.change(0, |image| image.isr = [NodeId(0), NodeId(1)].into());
    assert_eq!(outcome(&leader, &appended).await, Ok(()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_is_watched_while_its_log_is_being_closed() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.nodes[0].partition(0);
    let appended = cluster.nodes[0].append(0, "x").unwrap();
    assert_eq!(outcome(&leader, &appended).await, Ok(()));
    // The partition hears of it a moment later.
    leader.log().unwrap().close().unwrap();
    cluster.change(0, |image| image.isr = [NodeId(0), NodeId(1)].into());
    assert!(
        leader.check_follower_lag(Duration::ZERO, Duration::MAX),
        "a replica is out of sync"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_partitions_are_named_once() {
    let cluster = Cluster::new(200);
    let leader = &cluster.nodes[0];
    let named = || leader.positions.load(Ordering::Relaxed);
    until("all positions", || named() >= 400).await;
    env::clock::sleep(Duration::from_millis(50)).await;

    let before = named();
    for value in 0..20 {
        let appended = leader.append(3, &value.to_string()).unwrap();
        assert_eq!(outcome(&leader.partition(3), &appended).await, Ok(()));
    }

    let more = named() - before;
    // Each of two followers may report a record as written, and then as stored.
    assert!(
        more <= 2 * 2 * 21,
        "{more} positions for 20 records of one partition"
    );
    // A log is opened for its first record, and not for its position.
    assert_eq!(cluster.nodes[1].storage.dir.open_logs().len(), 1);
    assert_eq!(leader.storage.dir.open_logs().len(), 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_is_followed_at_once() {
    let mut cluster = Cluster::new(2);
    let nodes = cluster.nodes.clone();
    let mut fastest = Duration::MAX;
    for round in 0..6 {
        // Another partition keeps all fetches waiting at their leaders.
        env::clock::sleep(Duration::from_millis(20)).await;
        let leader = [1, 0][round % 2];
        let clock = env::clock::SystemClock::new();
        cluster.elect(i32::try_from(leader).unwrap(), &[0, 1, 2]);
        let appended = nodes[leader].append(0, "x").unwrap();
        assert_eq!(
            outcome(&nodes[leader].partition(0), &appended).await,
            Ok(())
        );
        fastest = fastest.min(env::Clock::monotonic(&clock));
    }

    assert!(
        fastest < super::frames::HEARTBEAT_INTERVAL / 2,
        "{fastest:?}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_may_know_a_partition_before_its_leader() {
    let cluster = Cluster::new(1);
    let image = &cluster.images[0];
    for node in [2, 1, 0] {
        cluster.nodes[node].create(1, image, Durability::Fsync);
        env::clock::sleep(Duration::from_millis(20)).await;
    }
    let appended = cluster.nodes[0].append(1, "x").unwrap();
    assert_eq!(
        outcome(&cluster.nodes[0].partition(1), &appended).await,
        Ok(())
    );

    let retired = cluster.nodes[0].partition(1);
    let second = cluster.nodes[0].append(1, "y").unwrap();
    cluster
        .nodes
        .iter()
        .for_each(|node| node.partition(1).stop_replica());
    let ended = retired.ack_outcome(second.end_offset, second.epoch);
    assert!(
        matches!(ended, Some(Ok(()) | Err(AckError::Deleted))),
        "{ended:?}"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_a_relaxed_topic_count_once_all_have_them_in_memory() {
    let cluster = Cluster::with(1, Durability::Relaxed);
    let [leader, second, third] = &cluster.nodes[..] else {
        unreachable!()
    };
    for value in 0..20 {
        let appended = leader.append(0, &value.to_string()).unwrap();
        assert_eq!(outcome(&leader.partition(0), &appended).await, Ok(()));
        assert_eq!(leader.bytes(0), second.bytes(0));
        assert_eq!(leader.bytes(0), third.bytes(0));
    }
    assert_eq!(
        second.partition(0).log().unwrap().durable_end(),
        Offset::ZERO
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_joins_if_it_hears_of_itself_before_its_leader_does() {
    let mut cluster = Cluster::new(1);
    cluster.change(0, |image| {
        image.replicas = [NodeId(0)].into();
        image.isr = image.replicas.clone();
        image.leader_epoch.0 += 1;
    });
    let [leader, new, _] = &cluster.nodes[..] else {
        unreachable!()
    };
    let appended = leader.append(0, "last").unwrap();
    assert_eq!(outcome(&leader.partition(0), &appended).await, Ok(()));
    let mut image = cluster.images[0].clone();
    image.replicas = [NodeId(0), NodeId(1)].into();
    image.partition_epoch += 1;
    new.partition(0).apply_metadata(&image).unwrap();
    until("the copy", || {
        new.partition(0).high_watermark() == Offset(1)
    })
    .await;
    // Long enough for the follower to name its last position.
    env::clock::sleep(Duration::from_millis(100)).await;

    leader.partition(0).apply_metadata(&image).unwrap();
    let wanted = env::clock::timeout(
        Duration::from_secs(10),
        leader.replicator.next_isr_changes(),
    );
    assert_eq!(
        wanted.await.expect("the leader asks for the new replica")[0]
            .isr
            .len(),
        2
    );
    cluster.stop().await;
}

/// An upload to the bucket and the step of a mirror update a partition, and leave its epochs as
/// they are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_change_comes_again_after_an_update_that_has_not_decided_it() {
    let mut cluster = Cluster::new(1);
    cluster.change(0, |image| image.isr = [NodeId(0), NodeId(1)].into());
    let leader = &cluster.nodes[0];
    let wanted = || {
        env::clock::timeout(
            Duration::from_secs(10),
            leader.replicator.next_isr_changes(),
        )
    };

    let mut changes = wanted()
        .await
        .expect("the leader asks for the third replica");
    for refusal in [
        None,
        Some(metadata::ControllerError::IneligibleReplica { node: NodeId(2) }),
    ] {
        leader
            .partition(0)
            .apply_metadata(&cluster.images[0])
            .unwrap();
        leader
            .replicator
            .on_isr_change_failed(&changes[0], refusal.as_ref());
        changes = wanted()
            .await
            .unwrap_or_else(|| panic!("no change comes after {refusal:?}"));
        assert_eq!(changes[0].isr.len(), 3, "{changes:?}");
    }

    // An earlier attempt may have added the replica before the leader was removed, so the replica
    // still has to count.
    let removed = metadata::ControllerError::UnknownBroker { node: NodeId(0) };
    assert!(
        !leader
            .partition(0)
            .on_isr_change_failed(&changes[0], Some(&removed))
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_takes_no_batches_of_an_epoch_that_it_does_not_know() {
    let cluster = Cluster::new(1);
    let follower = cluster.nodes[1].partition(0);
    let NextFetch::Ready(position) = follower.next_fetch_position(NodeId(0), DiskWait::Allowed)
    else {
        panic!("no position")
    };

    let mut batch = BatchBuilder::new(Codec::None).leader_epoch(LeaderEpoch(1));
    let answer = ReplicaRecords {
        high_watermark: Offset::ZERO,
        log_start: Offset::ZERO,
        diverging: None,
        batches: batch.push(Timestamp(0), None, None, &[]).build().unwrap(),
    };
    follower.apply_fetch_response(&position, &answer, DiskWait::Allowed);
    assert_eq!(follower.log().unwrap().log_end(), Offset::ZERO);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_log_with_records_after_its_high_watermark_does_not_pass_for_empty() {
    let cluster = Cluster::new(1);
    let leader = cluster.nodes[0].clone();
    leader.is_cut_off.store(true, Ordering::Release);
    leader.append(0, "not committed").unwrap();

    until("the log is closed", || {
        leader.storage.dir.close_idle_logs();
        leader.partition(0).log_if_open().is_none()
    })
    .await;
    assert_eq!(leader.partition(0).closed_log_offsets(), None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reopened_log_keeps_its_last_stable_offset() {
    let cluster = Cluster::new(1);
    let leader = cluster.nodes[0].clone();
    let partition = leader.partition(0);
    let marker = log::TransactionMarker {
        producer_id: records::ProducerId(7),
        epoch: records::ProducerEpoch(0),
        committed: true,
        coordinator_epoch: 0,
        version: 1,
    };
    partition
        .log()
        .unwrap()
        .append_marker(&marker, partition.leader_epoch())
        .unwrap();
    let committed = leader.append(0, "committed").unwrap();
    assert_eq!(outcome(&partition, &committed).await, Ok(()));

    leader.is_cut_off.store(true, Ordering::Release);
    leader.append(0, "not committed").unwrap();
    until("the log is closed", || {
        leader.storage.dir.close_idle_logs();
        partition.log_if_open().is_none()
    })
    .await;

    let log = partition.log().unwrap();
    assert_eq!(log.last_stable_offset(Offset(2)), Offset(2));
    cluster.stop().await;
}

#[tokio::test]
async fn a_log_that_was_reopened_just_before_a_crash_is_longer_than_the_catalogue_says() {
    let wires = Arc::new(Wires::default());
    let cluster = Cluster::new(1);
    let mut image = cluster.images[0].clone();
    cluster.stop().await;

    let node = Node::new(0, &wires);
    node.create(0, &image, Durability::Fsync);
    node.partition(0).log().unwrap();
    until("the log is closed", || {
        node.storage.dir.close_idle_logs();
        node.partition(0).log_if_open().is_none()
    })
    .await;
    node.storage.dir.checkpoint().unwrap();
    // Too large for the journal, whose replay would correct the catalogue.
    node.append(0, &"x".repeat(50_000)).unwrap();
    node.storage.syncer.stop();
    node.sim.disk.crash(env::sim::CrashLoss::Everything);

    let node = Node::on(node.sim.clone(), 0, &wires);
    image.leader_epoch.0 += 1;
    node.create(0, &image, Durability::Fsync);
    assert!(
        !node.partition(0).is_high_watermark_current(),
        "its epoch begins after the record"
    );
    assert_eq!(node.partition(0).log_summary().unwrap().log_end, Offset(1));
}
