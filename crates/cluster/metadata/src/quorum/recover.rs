//! Makes a cluster from the survivors when the majority of the voters is gone for good.
//!
//! The survivor with the newest log does it. openraft has no call for that, so the node hands it two appends in the name
//! of a leader that does not exist. The first commits whatever the log holds. The second has the records of the recovery
//! ([`crate::decide`]) and the new members in one frame, so that a crash leaves both or neither.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use uuid::Uuid;

use super::addresses::voter;
use super::error::QuorumError;
use super::messages::{Message, Reply};
use super::node::Node;
use super::types::{Batch, Entry, LogId, Membership, NOBODY, Types, Vote, log_id};
use crate::files::entry::records_len;
use crate::ids::NodeId;
use crate::limits::ENTRY_BYTES_MAX;
use crate::node_list::NodeList;

/// How long a node may take to show that it has survived.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// What is left of a cluster without a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivors {
    /// The nodes that answer, this one included.
    pub nodes: Vec<NodeId>,
    /// The nodes that do not.
    pub gone: Vec<NodeId>,
    /// The survivor with the newest metadata.
    pub newest: NodeId,
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, QuorumError> {
    Err(QuorumError::NotRecovered { reason: reason.into() })
}

/// Asks all nodes which of them are left, and which has the newest metadata. Fails if the cluster can go on by itself.
pub(super) async fn survivors(node: &Arc<Node>) -> Result<Survivors, QuorumError> {
    node.check_running()?;
    let others: BTreeSet<NodeId> = node.others().union(&node.peers.recent()).copied().collect();
    let mut asked = JoinSet::new();
    for &other in &others {
        let node = node.clone();
        asked.spawn(
            async move { (other, node.peers.ask(other, Message::Probe, ANSWER_WITHIN).await) },
        );
    }

    let replies = asked.join_all().await;
    let mut found = BTreeMap::from([(node.id, (node.last_entry(), node.folder.may_vote()))]);
    let mut is_led = node.has_leader();
    for (other, reply) in replies {
        if let Ok(Reply::Probed { last, has_leader, may_vote }) = reply {
            found.insert(other, (last, may_vote));
            is_led |= has_leader;
        }
    }

    let members = node.raft.server_metrics().borrow().membership_config.clone();
    let is_majority = |voters: &BTreeSet<NodeId>| {
        2 * voters
            .iter()
            .filter(|voter| found.get(voter).is_some_and(|(_, may_vote)| *may_vote))
            .count()
            > voters.len()
    };

    let sets = members.membership().get_joint_config();
    if is_led || (!sets.is_empty() && sets.iter().all(is_majority)) {
        return refuse(
            "a majority of the voters runs, so the cluster needs no recovery; 'walser cluster remove' removes a node that \
             is gone",
        );
    }

    match found.iter().max_by_key(|(id, rank)| (**rank, **id)) {
        Some((&newest, (Some(_), _))) => Ok(Survivors {
            gone: others.into_iter().filter(|other| !found.contains_key(other)).collect(),
            nodes: found.into_keys().collect(),
            newest,
        }),
        _ => refuse(
            "no node that answers has the cluster's metadata; restore a data directory from a backup first",
        ),
    }
}

/// Makes this node the only voter of a cluster of `confirmed`, if these are still the survivors.
pub(super) async fn recover(node: &Arc<Node>, confirmed: &[NodeId]) -> Result<(), QuorumError> {
    let now = survivors(node).await?;
    if now.nodes != confirmed || now.newest != node.id {
        return refuse("other nodes answer now than before; run the command again");
    }

    let term = node.leadership().term.max(node.last_entry().map_or(0, |last| last.term)) + 1;
    append(node, term, vec![EntryPayload::Blank]).await?;
    let image = node.published.image();
    let id = Uuid::from_bytes(node.env.random.id());
    let records = crate::decide::recovery::recover(&image, &NodeList::from(confirmed), id);
    let bytes = records_len(&records);
    if bytes > ENTRY_BYTES_MAX {
        return Err(QuorumError::TooLarge { bytes, bytes_max: ENTRY_BYTES_MAX });
    }

    let address = |id: &NodeId| (*id, voter(&node.peers.address(*id).unwrap_or_default()));
    let members: BTreeMap<_, _> = confirmed.iter().map(address).collect();
    let entries = vec![
        EntryPayload::Normal(Batch::new(image.version(), Arc::new(records))),
        EntryPayload::Membership(Membership::new(vec![BTreeSet::from([node.id])], members)),
    ];
    append(node, term, entries).await?;
    node.folder
        .confirm(false)
        .await
        .map_err(|error| QuorumError::Storage { reason: error.to_string() })?;
    tracing::warn!(survivors = ?confirmed, gone = ?now.gone, "the cluster was recovered without its majority");
    Ok(node.raft.trigger().elect().await?)
}

/// Appends and commits entries, and waits until they are replayed.
async fn append(
    node: &Node,
    term: u64,
    payloads: Vec<EntryPayload<Types>>,
) -> Result<(), QuorumError> {
    let previous = node.last_entry().map(LogId::from);
    let first = previous.map_or(0, |last| last.index + 1);
    let entry = |(index, payload)| Entry { log_id: log_id(term, NOBODY, index), payload };
    let entries: Vec<Entry> = (first..).zip(payloads).map(entry).collect();
    let last = entries.last().map(|entry| entry.log_id);
    let vote = Vote::new_committed(term, NOBODY);
    let request =
        AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit: last };

    match node.raft.append_entries(request).await {
        Ok(AppendEntriesResponse::Success) => {}
        Ok(_) => return refuse("a leader has called meanwhile; look at 'walser cluster status'"),
        Err(error) => return Err(QuorumError::Storage { reason: error.to_string() }),
    }

    let is_replayed = |now: &openraft::RaftMetrics<NodeId, _>| now.last_applied >= last;
    let replayed = node.raft.wait(None).metrics(is_replayed, "the recovery is replayed").await;
    replayed.map(drop).map_err(|error| QuorumError::Storage { reason: error.to_string() })
}
