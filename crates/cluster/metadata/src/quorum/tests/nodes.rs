//! Several nodes in one process, each with a runtime of its own, so that it can be killed. They
//! talk over loopback. Their listener knows only the requests that nodes send each other.

use std::collections::BTreeSet;

use env::net::Stream;
use link::{Hello, Link, TrafficClass};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Runtime;
use wire::messages::envelope::{EnvelopeRequest, EnvelopeResponse};
use wire::{Message as _, frame};

use super::*;
use crate::{Endpoint, SecurityProtocol};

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
            dirs: (1..=nodes)
                .map(|node| TestDir::new(&format!("{name}-{node}")))
                .collect(),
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
            let serving = quorum.link().clone();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve(
                        stream,
                        serving.clone(),
                        id,
                        cut.clone(),
                        late.clone(),
                    ));
                }
            });
            (address, quorum)
        });
        let (address, quorum) = opening.await.unwrap();
        TestNode {
            id,
            address,
            quorum,
            runtime,
        }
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
            let join: Vec<String> = nodes
                .iter()
                .map(|node| node.address.clone())
                .take(1)
                .collect();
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
            security: SecurityProtocol::Plaintext,
        };

        let incarnation = uuid::Builder::from_random_bytes(Env::system().random.id()).into_uuid();
        let operation = Operation::RegisterBroker {
            node: self.id,
            previous_epoch: self
                .quorum
                .image()
                .broker(self.id)
                .map(|broker| broker.epoch),
            incarnation,
            endpoints: vec![endpoint],
            rack: None,
            directories: vec![],
            replaced_directories: vec![],
            fenced: false,
        };
        let outcome = self.quorum.submit(operation).await;
        assert!(
            matches!(outcome, Ok(Outcome::BrokerRegistered(Ok(_)))),
            "{outcome:?}"
        );
        self.quorum.confirm_data_directory().await.unwrap();
    }

    /// Whether its coordinators would answer from their own state.
    pub(super) fn is_acting(&self) -> bool {
        self.quorum.current_image().is_some() && !self.quorum.has_lost_contact()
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
        let TestNode {
            quorum, runtime, ..
        } = self;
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
        assert!(
            clock.monotonic() < Duration::from_secs(20),
            "{what}: not after 20 s"
        );
        env::clock::sleep(Duration::from_millis(1)).await;
    }
    clock.monotonic()
}

/// The leader that `nodes` agree on, once they do.
pub(super) async fn agreed_leader(nodes: &[TestNode]) -> NodeId {
    let agreed = || {
        let leader = nodes.first()?.quorum.status().leader?;
        let agree = |node: &TestNode| {
            node.quorum.status().leader == Some(leader) && !node.quorum.has_lost_contact()
        };
        (nodes.iter().any(|node| node.id == leader) && nodes.iter().all(agree)).then_some(leader)
    };
    until("a common leader", || agreed().is_some()).await;
    agreed().unwrap_or(NodeId(-1))
}

/// Opens a connection of the link, and carries its bytes as the faults of the test allow.
async fn serve(
    mut stream: Stream,
    link: Arc<Link>,
    id: NodeId,
    cut: Cut,
    late: Late,
) -> Option<()> {
    let mut request = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut request).await.ok()?;
    let mut request = request.into();
    frame::decode_request_header(&mut request).unwrap();
    let hello = Hello::decode(
        &EnvelopeRequest::decode_exact(request, 0)
            .unwrap()
            .request_data,
    )?;
    let response = frame::encode_response(0, 0, &EnvelopeResponse::default()).unwrap();
    stream.write_all(&response.to_bytes()?).await.ok()?;

    let is_cut = || {
        [Some(id), hello.from]
            .iter()
            .flatten()
            .any(|node| cut.lock().contains(node))
    };
    let is_late = || hello.class == TrafficClass::Consensus && late.lock().contains(&id);
    let (near, far) = tokio::io::duplex(1 << 16);
    let (from_dialer, to_dialer) = tokio::io::split(stream);
    let (from_link, to_link) = tokio::io::split(near);
    let mut far = Stream::Simulated(far);
    tokio::select! {
        _ = link.accept(&mut far, &hello) => None,
        ended = carry(from_dialer, to_link, is_cut, is_late) => ended,
        ended = carry(from_link, to_dialer, is_cut, || false) => ended,
    }
}

async fn carry(
    mut source: impl AsyncRead + Unpin,
    mut target: impl AsyncWrite + Unpin,
    is_cut: impl Fn() -> bool,
    is_late: impl Fn() -> bool,
) -> Option<()> {
    let mut chunk = vec![0; 1 << 16];
    loop {
        let count = source
            .read(&mut chunk)
            .await
            .ok()
            .filter(|count| *count > 0)?;
        if is_cut() {
            std::future::pending::<()>().await;
        }
        while is_late() {
            env::clock::sleep(Duration::from_millis(5)).await;
        }
        target.write_all(&chunk[..count]).await.ok()?;
    }
}
