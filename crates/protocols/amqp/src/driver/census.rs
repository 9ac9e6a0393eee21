//! Asks all nodes about their clients, their message counts and their process. The encoding identifies variants by position, so new
//! variants go to the end.
//!
//! All of it acts with the node's permissions, not a client's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::topology::Limit;
use futures_util::future::join_all;
use gateway::link::{self};
use gateway::{Result, unavailable};
use serde::{Deserialize, Serialize};

use super::clients::{Client, ClientView};
use super::routing::{OpenPort, Routing};
use super::traffic::{Subject, Totals};

/// How long a node may take to answer. A new connection waits for the answers if a connection limit applies to it.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
const SUBJECTS_PER_QUESTION: usize = 4_096;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CensusRequest {
    Usage(Limit),
    /// Lists the connections with these ids, or all connections.
    Clients(Option<BTreeSet<String>>),
    Totals(Vec<Subject>),
    Process,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum CensusReply {
    Usage(usize),
    Clients(Vec<ClientView>),
    Totals(Vec<Option<Totals>>),
    Process(Process),
}

/// The process of a node. A figure is `None` if the system does not have it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub uptime: Duration,
    pub processors: Option<usize>,
    pub resident_bytes: Option<u64>,
    pub memory_bytes_max: Option<u64>,
    pub open_files: Option<usize>,
    pub open_files_max: Option<usize>,
    /// Some requests are waiting for room in the memory budget.
    pub lacks_memory: bool,
    /// A disk accepts no records once its free space is below this.
    pub disk_reserve_bytes: Option<u64>,
    pub ports: Vec<OpenPort>,
}

link::request!(CensusRequest, "amqp.census", Read, Background => Result<CensusReply>);

/// Answers a census request about this node.
pub(super) async fn answer(routing: Arc<Routing>, request: CensusRequest) -> Result<CensusReply> {
    let clients = || Vec::from_iter(routing.connections.lock().values().cloned());
    Ok(match request {
        CensusRequest::Usage(limit) => {
            CensusReply::Usage(clients().iter().map(|it| it.usage(&limit)).sum())
        }
        CensusRequest::Clients(ids) => {
            let all = clients();
            CensusReply::Clients(
                all.iter().filter_map(|it| view(&routing, it, ids.as_ref())).collect(),
            )
        }
        CensusRequest::Totals(subjects) => {
            CensusReply::Totals(subjects.iter().map(|it| routing.traffic.totals(it)).collect())
        }
        CensusRequest::Process => {
            let routing = routing.clone();
            CensusReply::Process(
                env::blocking(move || process(&routing)).await.map_err(unavailable)?,
            )
        }
    })
}

/// The connections to this node.
#[cfg(all(feature = "amqp", feature = "http"))]
pub(crate) fn local_clients(routing: &Routing) -> Vec<ClientView> {
    let clients = Vec::from_iter(routing.connections.lock().values().cloned());
    clients.iter().filter_map(|client| view(routing, client, None)).collect()
}

/// Describes a connection. `None` if it has not finished its handshake, or its id is not among `ids`.
fn view(routing: &Routing, client: &Client, ids: Option<&BTreeSet<String>>) -> Option<ClientView> {
    let number = client.number?;
    let id = format!("{}-{number}", routing.node().id);
    if ids.is_some_and(|ids| !ids.contains(&id)) {
        return None;
    }

    Some(ClientView {
        id,
        peer: routing.all_connections.get(number)?.peer,
        host: client.host.clone(),
        greeting: client.greeting.get()?.clone(),
        channels: client.channels(),
    })
}

/// Reads the figures of this process. It blocks, so it must not run on an async thread.
pub(crate) fn process(routing: &Routing) -> Process {
    let env = &routing.node().env;
    let replicas = &routing.remote.replicas;
    Process {
        uptime: routing.now().saturating_sub(routing.began_at),
        processors: monitor::process::processors(),
        resident_bytes: monitor::process::resident_bytes(env),
        memory_bytes_max: monitor::process::memory_bytes_max(env),
        open_files: monitor::process::open_files(env),
        open_files_max: monitor::process::open_files_max(env),
        lacks_memory: replicas.budget.has_line(),
        disk_reserve_bytes: replicas.log_dirs.dirs().filter_map(|dir| dir.reserve_bytes()).max(),
        ports: routing.ports.lock().clone(),
    }
}

impl Routing {
    /// Sends a request to every live node, and returns each node's answer. An answer is `None` if the node is late.
    async fn ask_all(&self, request: &CensusRequest) -> Vec<(NodeId, Option<CensusReply>)> {
        let image = self.node().image();
        let live = image.brokers().filter(|it| !it.fenced || it.id == self.node().id);
        let asking = live.map(|node| async move {
            (node.id, self.remote.router.at_node(node.id, request, ANSWER_WAIT).await.ok())
        });
        join_all(Vec::from_iter(asking)).await
    }

    /// Counts the usage of a limit over all nodes. Returns the limit's value if the usage exceeds it.
    ///
    /// The caller's own connection or channel is counted already, so concurrent callers cannot all pass. `u64::MAX` stands for no limit,
    /// and needs no count.
    pub(crate) async fn exceeded(&self, limit: Limit) -> Option<u64> {
        let max = self
            .node()
            .image()
            .topology()
            .parameters()
            .limit(&limit)
            .filter(|max| *max < u64::MAX)?;

        let answers = Box::pin(self.ask_all(&CensusRequest::Usage(limit.clone()))).await;
        let image = self.node().image();
        let mut usages = self.usages.lock();
        let before = usages.remove(&limit).unwrap_or_else(|| {
            usages.retain(|limit, _| image.topology().parameters().limit(limit).is_some());
            BTreeMap::new()
        });
        // A node that is late still has its clients.
        let counts = BTreeMap::from_iter(answers.into_iter().map(|(node, answer)| match answer {
            Some(CensusReply::Usage(count)) => (node, count as u64),
            _ => (node, before.get(&node).copied().unwrap_or(0)),
        }));
        let sum = counts.values().sum::<u64>();
        usages.insert(limit, counts);
        (sum > max).then_some(max)
    }
}

#[cfg_attr(not(all(feature = "amqp", feature = "http")), expect(dead_code))]
impl Routing {
    /// Lists the connections with these ids, or all connections, over all nodes. They are sorted by id.
    pub(crate) async fn clients(&self, ids: Option<BTreeSet<String>>) -> Vec<ClientView> {
        if ids.as_ref().is_some_and(BTreeSet::is_empty) {
            return Vec::new();
        }

        let mut all = Vec::new();
        for (_, answer) in self.ask_all(&CensusRequest::Clients(ids)).await {
            if let Some(CensusReply::Clients(some)) = answer {
                all.extend(some);
            }
        }
        all.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        all
    }

    /// Sums the message counts of each subject over all nodes. Returns `None` if a live node does not answer, because monitoring would
    /// take a lower sum for a restart.
    pub(crate) async fn totals(&self, subjects: &[Subject]) -> Option<Vec<Totals>> {
        let mut sums = vec![Totals::default(); subjects.len()];
        let parts =
            subjects.chunks(SUBJECTS_PER_QUESTION).zip(sums.chunks_mut(SUBJECTS_PER_QUESTION));
        for (subjects, sums) in parts {
            for (_, answer) in self.ask_all(&CensusRequest::Totals(subjects.to_vec())).await {
                let CensusReply::Totals(of_node) = answer? else { return None };
                for (sum, totals) in sums.iter_mut().zip(of_node) {
                    sum.add(&totals.unwrap_or_default());
                }
            }
        }
        Some(sums)
    }

    /// The processes of the nodes that answer.
    pub(crate) async fn processes(&self) -> BTreeMap<NodeId, Process> {
        let answers = self.ask_all(&CensusRequest::Process).await.into_iter();
        let known = answers.filter_map(|(node, answer)| match answer? {
            CensusReply::Process(process) => Some((node, process)),
            _ => None,
        });
        known.collect()
    }
}
