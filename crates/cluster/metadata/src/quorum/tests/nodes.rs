//! Several nodes in one process, each with a runtime of its own, so that it can be killed. They talk over
//! loopback. Their listener knows only the requests that nodes send each other.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use wire::frame::{self, RequestHeader};
use wire::messages::{api_versions, envelope};
use wire::{ApiKey, ErrorCode, Message as _};

use super::*;
use crate::quorum::messages::Envelope;
use crate::{Endpoint, Security};

/// Nodes whose messages get lost, in both directions.
pub(super) type Cut = Arc<Mutex<BTreeSet<NodeId>>>;

/// Nodes whose entries wait before they are stored, as on a slow disk.
pub(super) type Late = Arc<Mutex<BTreeSet<NodeId>>>;

pub(super) struct TestNode {
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) quorum: Quorum,
    runtime: Runtime,
}

/// A cluster's directories, one per node, and its network.
pub(super) struct TestCluster {
    pub(super) dirs: Vec<TestDir>,
    pub(super) cut: Cut,
    pub(super) late: Late,
    pub(super) config: QuorumConfig,
}

impl TestCluster {
    pub(super) fn new(name: &str, nodes: usize) -> TestCluster {
        TestCluster {
            dirs: (1..=nodes).map(|node| TestDir::new(&format!("{name}-{node}"))).collect(),
            cut: Cut::default(),
            late: Late::default(),
            config: QuorumConfig::default(),
        }
    }

    /// Opens node `id` and serves its listener. `join` are addresses of other nodes.
    pub(super) async fn open(&self, id: i32, join: &[String]) -> TestNode {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let test_dir = &self.dirs[usize::try_from(id).unwrap() - 1];
        let env = test_dir.env.clone();
        let dir = test_dir.dir.clone();
        let config = self.config.clone();
        let join = join.to_vec();
        let cut = self.cut.clone();
        let late = self.late.clone();
        let id = NodeId(id);
        let opening = runtime.spawn(async move {
            let mut listener = env.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let address = listener.local_address().unwrap().to_string();
            let config = QuorumConfig {
                address: Some(address.clone()),
                node_listener: "NODES".to_owned(),
                join,
                ..config
            };

            let quorum = Quorum::open(env, dir, id, config).await.unwrap();
            let serving = Arc::new(OnceLock::new());
            let _ = serving.set(quorum.clone());
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve(stream, serving.clone(), id, cut.clone(), late.clone()));
                }
            });
            (address, quorum)
        });
        let (address, quorum) = opening.await.unwrap();
        TestNode { id, address, quorum, runtime }
    }

    pub(super) async fn start(&self, id: i32, join: &[String]) -> TestNode {
        let node = self.open(id, join).await;
        node.quorum.ready().await.unwrap();
        node.register().await;
        node
    }

    /// Starts all nodes. Each joins by the first one.
    pub(super) async fn start_all(&self) -> Vec<TestNode> {
        let mut nodes: Vec<TestNode> = Vec::new();
        for id in 1..=i32::try_from(self.dirs.len()).unwrap() {
            let join: Vec<String> = nodes.iter().map(|node| node.address.clone()).take(1).collect();
            nodes.push(self.start(id, &join).await);
        }
        nodes
    }
}

impl TestNode {
    pub(super) async fn register(&self) {
        let (host, port) = self.address.rsplit_once(':').unwrap();
        let endpoint = Endpoint {
            name: "NODES".to_owned(),
            host: host.to_owned(),
            port: port.parse().unwrap(),
            security: Security::Plaintext,
        };

        let incarnation = uuid::Builder::from_random_bytes(Env::system().random.id()).into_uuid();
        let operation = Operation::RegisterBroker {
            node: self.id,
            previous: self.quorum.image().broker(self.id).map(|broker| broker.epoch),
            incarnation,
            endpoints: vec![endpoint],
            rack: None,
            directories: vec![],
            replaced: vec![],
            fenced: false,
        };
        let outcome = self.quorum.submit(operation).await;
        assert!(matches!(outcome, Ok(Outcome::BrokerRegistered(Ok(_)))), "{outcome:?}");
        self.quorum.confirm_folder().await.unwrap();
    }

    /// Whether its coordinators would answer from their own state.
    pub(super) fn is_acting(&self) -> bool {
        self.quorum.current_image().is_some() && !self.quorum.is_cut_off()
    }

    /// How often the node's worker thread went to sleep.
    pub(super) fn wakes(&self) -> u64 {
        self.runtime.metrics().worker_park_count(0)
    }

    /// Ends all its tasks and closes its sockets at once, as kill -9 does.
    pub(super) fn kill(self) {
        self.runtime.shutdown_background();
    }

    /// Like [`TestNode::kill`], and waits until nothing touches the files any more.
    pub(super) async fn kill_and_wait(self) {
        let TestNode { quorum, runtime, .. } = self;
        drop(quorum);
        let ended = move || runtime.shutdown_timeout(Duration::from_secs(5));
        env::blocking(ended).await.unwrap();
    }

    pub(super) async fn stop(self) {
        self.quorum.shutdown().await;
        self.kill_and_wait().await;
    }
}

/// Waits until `done`, and fails after ten seconds.
pub(super) async fn until(what: &str, mut done: impl FnMut() -> bool) -> Duration {
    let clock = Env::system().clock;
    while !done() {
        assert!(clock.monotonic() < Duration::from_secs(20), "{what}: not after 20 s");
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    clock.monotonic()
}

/// The leader that `nodes` agree on, once they do.
pub(super) async fn agreed_leader(nodes: &[TestNode]) -> NodeId {
    let agreed = || {
        let leader = nodes.first()?.quorum.status().leader?;
        let agree = |node: &TestNode| {
            node.quorum.status().leader == Some(leader) && !node.quorum.is_cut_off()
        };
        (nodes.iter().any(|node| node.id == leader) && nodes.iter().all(agree)).then_some(leader)
    };
    until("a common leader", || agreed().is_some()).await;
    agreed().unwrap_or(NodeId(-1))
}

async fn serve(
    mut stream: Stream,
    quorum: Arc<OnceLock<Quorum>>,
    id: NodeId,
    cut: Cut,
    late: Late,
) {
    let mut buffer = BytesMut::new();
    loop {
        while let Some(mut body) = frame::take_frame(&mut buffer, 1 << 30).unwrap() {
            let header = frame::decode_request_header(&mut body).unwrap();
            let answer = match header.api_key {
                ApiKey::ApiVersions => versions(&header),
                ApiKey::Envelope => {
                    let version = header.api_version;
                    let request = envelope::EnvelopeRequest::decode_exact(body, version).unwrap();
                    let Envelope { from, message, .. } =
                        Envelope::decode(&request.request_data).unwrap().0;
                    let is_cut = |node: &NodeId| cut.lock().contains(node);
                    if is_cut(&id) || from.as_ref().is_some_and(is_cut) {
                        std::future::pending::<()>().await;
                    }

                    while matches!(message, Message::Append { .. }) && late.lock().contains(&id) {
                        env::clock::sleep(Duration::from_millis(5)).await;
                    }

                    let answered = quorum.get().unwrap().handle(request.request_data).await;
                    if is_cut(&id) {
                        std::future::pending::<()>().await;
                    }

                    let response = match answered {
                        Ok(reply) => envelope::EnvelopeResponse {
                            response_data: Some(reply.into()),
                            ..Default::default()
                        },
                        Err(_) => envelope::EnvelopeResponse {
                            error_code: ErrorCode::UnknownServerError.number(),
                            ..Default::default()
                        },
                    };
                    encode_answer(&header, &response)
                }
                other => panic!("nodes do not send {other:?}"),
            };
            if stream.write_all(&answer).await.is_err() {
                return;
            }
        }
        match stream.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

fn encode_answer<R: wire::Response>(header: &RequestHeader, response: &R) -> Bytes {
    let encoded = frame::encode_response(header.api_version, header.correlation_id, response);
    encoded.unwrap().to_bytes().unwrap()
}

fn versions(header: &RequestHeader) -> Bytes {
    let api = |key: &ApiKey| {
        let (min_version, max_version) = key.versions().into_inner();
        api_versions::ApiVersion { api_key: key.number(), min_version, max_version }
    };
    let response = api_versions::ApiVersionsResponse {
        api_keys: ApiKey::ALL.iter().filter(|key| !key.versions().is_empty()).map(api).collect(),
        ..Default::default()
    };
    encode_answer(header, &response)
}
