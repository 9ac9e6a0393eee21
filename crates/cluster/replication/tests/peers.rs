//! A partition that stalls holds up only the requests to other nodes that need it.
//!
//! The other node is a script on a simulated network. Like a real node, it answers the requests of a
//! connection in order. Time is paused: it passes only while every task waits.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::ClientError;
use env::clock::{sleep, timeout};
use env::net::Stream;
use env::sim::Sim;
use log::Marker;
use metadata::NodeId;
use records::delivery::StateOperation;
use records::{ProducerEpoch, ProducerId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;
use walser_replication::{Peer, Peers, Replicator, TransactionMember};
use wire::frame::{self, RequestHeader};
use wire::messages::add_partitions_to_txn::AddPartitionsToTxnResponse;
use wire::messages::api_versions::{ApiVersion, ApiVersionsResponse};
use wire::messages::produce::ProduceResponse;
use wire::messages::write_share_group_state::WriteShareGroupStateResponse;
use wire::messages::write_txn_markers::WriteTxnMarkersResponse;
use wire::{ApiKey, Response};

const OTHER: NodeId = NodeId(2);

/// The node does not answer a request with this word in a name before [`Scene::recover`].
const STALLED: &str = "stalled";

/// A request that has no answer after this simulated time waits for another one.
const MOMENT: Duration = Duration::from_millis(100);

/// More requests than a node gets connections.
const MANY: i32 = 200;

#[derive(Clone, Debug)]
enum Ask {
    Markers(Vec<(&'static str, i32)>),
    Join(String),
    QueueState(&'static str, i32),
    Append(&'static str, i32),
}

#[tokio::test(start_paused = true)]
async fn a_stalled_marker_does_not_hold_up_other_markers() {
    let stalled = [Ask::Markers(vec![(STALLED, 0), ("t", 0)])];
    passes(stalled.clone(), Ask::Markers(vec![("t", 1)])).await;
    passes(stalled, Ask::Markers(vec![("t", 0)])).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_marker_does_not_hold_up_a_verification() {
    passes([Ask::Markers(vec![(STALLED, 0)])], Ask::Join("id".into())).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_verification_does_not_hold_up_other_transactions() {
    passes([Ask::Join(STALLED.into())], Ask::Join("id".into())).await;
    passes([Ask::Join(STALLED.into())], Ask::Markers(vec![("t", 0)])).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_shard_does_not_hold_up_the_queues_of_others() {
    for shard in 1..50 {
        passes([Ask::QueueState(STALLED, 0)], Ask::QueueState("g", shard)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_dead_letter_does_not_hold_up_others() {
    passes([Ask::Append(STALLED, 0)], Ask::Append("t", 0)).await;
}

#[tokio::test(start_paused = true)]
async fn many_markers_for_one_stalled_partition_leave_room_for_others() {
    let same = (0..MANY).map(|_| Ask::Markers(vec![(STALLED, 0)]));
    assert_eq!(passes(same, Ask::Markers(vec![("t", 0)])).await, 2);
    let different = (0..MANY).map(|number| Ask::Markers(vec![(STALLED, 0), ("t", number)]));
    assert!(passes(different, Ask::Markers(vec![("u", 0)])).await <= 32);
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_limit_wait_for_a_connection() {
    let scene = Scene::new().await;
    let waiting = scene.stall((0..MANY).map(|number| Ask::Append(STALLED, number))).await;
    scene.recover(waiting).await;
    assert_eq!(scene.connections(), 32);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_used_again() {
    let scene = Scene::new().await;
    for number in 0..MANY {
        scene.answers(Ask::Markers(vec![("t", number)])).await;
    }
    assert_eq!(scene.connections(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_request_does_not_hold_up_the_next() {
    let scene = Scene::new().await;
    for number in 0..MANY {
        let abandoned = timeout(MOMENT, ask(scene.peers.clone(), Ask::Append(STALLED, number)));
        assert!(abandoned.await.is_none());
        scene.answers(Ask::Append("t", 0)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_time_out_give_their_connections_back() {
    let scene = Scene::new().await;
    for request in scene.stall((0..MANY).map(|number| Ask::Append(STALLED, number))).await {
        assert!(request.await.unwrap().unwrap_err().is_retriable());
    }
    scene.answers(Ask::Append("t", 0)).await;
}

/// Checks that `healthy` is answered while `stalled` wait, and that they are answered in the end. Returns the
/// number of connections.
async fn passes(stalled: impl IntoIterator<Item = Ask>, healthy: Ask) -> usize {
    let scene = Scene::new().await;
    let waiting = scene.stall(stalled).await;
    scene.answers(healthy).await;
    scene.recover(waiting).await;
    scene.connections()
}

type Waiting = Vec<JoinHandle<Result<(), ClientError>>>;

/// This node's connections, and the scripted node.
struct Scene {
    peers: Arc<Peers>,
    has_recovered: watch::Sender<bool>,
    accepted: Arc<AtomicUsize>,
}

impl Scene {
    async fn new() -> Scene {
        let env = Sim::new(7).env();
        let mut listener = env.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_address().unwrap().to_string();
        let (has_recovered, recovery) = watch::channel(false);
        let accepted = Arc::new(AtomicUsize::new(0));
        let count = accepted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(stream, recovery.clone()));
            }
        });

        let replicator = Replicator::new(env.clone(), NodeId(1));
        replicator.set_nodes(
            0,
            BTreeMap::from([(OTHER, Peer { address, epoch: 0, alive: true, is_demoted: false })]),
        );
        Scene { peers: Arc::new(Peers::new(env, NodeId(1), replicator)), has_recovered, accepted }
    }

    async fn stall(&self, asks: impl IntoIterator<Item = Ask>) -> Waiting {
        let spawn = |what| tokio::spawn(ask(self.peers.clone(), what));
        let waiting: Waiting = asks.into_iter().map(spawn).collect();
        sleep(MOMENT).await;
        assert!(!waiting.iter().any(JoinHandle::is_finished), "a request did not stall");
        waiting
    }

    async fn answers(&self, what: Ask) {
        let answer = timeout(MOMENT, ask(self.peers.clone(), what.clone())).await;
        answer.unwrap_or_else(|| panic!("{what:?} waits for a stalled request")).unwrap();
    }

    async fn recover(&self, waiting: Waiting) {
        self.has_recovered.send_replace(true);
        for request in waiting {
            request.await.unwrap().unwrap();
        }
    }

    fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }
}

async fn ask(peers: Arc<Peers>, what: Ask) -> Result<(), ClientError> {
    let producer_id = ProducerId(1);
    let epoch = ProducerEpoch(0);
    match what {
        Ask::Markers(partitions) => {
            let marker =
                Marker { producer_id, epoch, committed: true, coordinator_epoch: 0, version: 2 };
            let partitions: Vec<_> = partitions.iter().map(|it| (it.0.into(), it.1)).collect();
            peers.write_markers(OTHER, &marker, &partitions).await.map(drop)
        }
        Ask::Join(transactional_id) => {
            let member = TransactionMember {
                transactional_id,
                producer_id,
                producer_epoch: epoch,
                verify_only: false,
            };
            peers.join_transaction(OTHER, &member, &[("t".into(), 0)]).await.map(drop)
        }
        Ask::QueueState(group, shard) => {
            peers.queue_state((OTHER, shard), group, StateOperation::Write, &[]).await.map(drop)
        }
        Ask::Append(topic, number) => {
            // Newer requests name a topic by its id alone, so the batch carries the name too.
            let batch = Bytes::from_static(topic.as_bytes());
            peers.append(OTHER, (topic, Uuid::from_u128(9)), number, batch).await.map(drop)
        }
    }
}

/// Answers the requests of one connection, in order.
async fn serve(mut stream: Stream, mut recovery: watch::Receiver<bool>) -> Option<()> {
    let mut buffer = BytesMut::new();
    loop {
        while let Some(mut body) = frame::take_frame(&mut buffer, 1 << 20).unwrap() {
            let header = frame::decode_request_header(&mut body).unwrap();
            if body.windows(STALLED.len()).any(|bytes| bytes == STALLED.as_bytes()) {
                recovery.wait_for(|has_recovered| *has_recovered).await.ok()?;
            }
            stream.write_all(&answer(&header)).await.ok()?;
        }
        stream.read_buf(&mut buffer).await.ok().filter(|read| *read > 0)?;
    }
}

fn answer(header: &RequestHeader) -> Bytes {
    match header.api_key {
        ApiKey::ApiVersions => {
            let api = |key: &ApiKey| {
                let (min_version, max_version) = key.versions().into_inner();
                ApiVersion { api_key: key.number(), min_version, max_version }
            };
            let api_keys = ApiKey::ALL.iter().filter(|key| !key.versions().is_empty()).map(api);
            let api_keys = api_keys.collect();
            encode(header, &ApiVersionsResponse { api_keys, ..Default::default() })
        }
        ApiKey::WriteTxnMarkers => encode(header, &WriteTxnMarkersResponse::default()),
        ApiKey::AddPartitionsToTxn => encode(header, &AddPartitionsToTxnResponse::default()),
        ApiKey::WriteShareGroupState => encode(header, &WriteShareGroupStateResponse::default()),
        ApiKey::Produce => encode(header, &ProduceResponse::default()),
        other => panic!("the script has no answer to {other:?}"),
    }
}

fn encode(header: &RequestHeader, response: &impl Response) -> Bytes {
    let encoded = frame::encode_response(header.api_version, header.correlation_id, response);
    encoded.unwrap().to_bytes().unwrap()
}
