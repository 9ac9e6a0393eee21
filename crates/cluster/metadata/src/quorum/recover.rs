//! Makes a cluster from the survivors when the majority of the voters is gone for good.
//!
//! The survivor with the newest log does it. openraft has no call for that, so the node hands it
//! two appends in the name of a leader that does not exist. The first commits whatever the log
//! holds. The second has the records of the recovery ([`crate::decide_topology_request`]) and the
//! new members in one frame, so that a crash leaves both or neither.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use uuid::Uuid;

use super::addresses::parse_voter;
use super::data_directory::Confirmation;
use super::error::QuorumError;
use super::messages::{Message, Reply};
use super::node::Node;
use super::types::{Batch, Entry, LogId, Membership, NOBODY, Payload, Types, Vote, log_id};
use crate::files::entry::records_len;
use crate::ids::NodeId;
use crate::limits::ENTRY_BYTES_MAX;
use crate::node_list::NodeList;

/// How long a node may take to show that it has survived.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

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

fn reject_recovery<T>(reason: impl Into<String>) -> Result<T, QuorumError> {
    Err(QuorumError::NotRecovered {
        reason: reason.into(),
    })
}

/// Asks all nodes which of them are left, and which has the newest metadata. Fails if the cluster
/// can go on by itself.
pub(super) async fn find_survivors(node: &Arc<Node>) -> Result<Survivors, QuorumError> {
    node.check_running()?;
    let others: BTreeSet<NodeId> = node
        .other_nodes()
        .union(&node.peers.recently_reachable())
        .copied()
        .collect();
    let mut probes = JoinSet::new();
    for &other in &others {
        let node = node.clone();
        probes.spawn(async move {
            (
                other,
                node.peers.call(other, Message::Probe, PROBE_TIMEOUT).await,
            )
        });
    }

    let replies = probes.join_all().await;
    let mut responders =
        BTreeMap::from([(node.id, (node.last_log_id(), node.data_dir.may_vote()))]);
    let mut has_any_leader = node.has_leader();
    for (other, reply) in replies {
        if let Ok(Reply::Probed {
            last: last_log_id,
            has_leader,
            may_vote,
        }) = reply
        {
            responders.insert(other, (last_log_id, may_vote));
            has_any_leader |= has_leader;
        }
    }

    let members = node
        .raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .clone();
    let is_majority = |voters: &BTreeSet<NodeId>| {
        2 * voters
            .iter()
            .filter(|voter| responders.get(voter).is_some_and(|(_, may_vote)| *may_vote))
            .count()
            > voters.len()
    };

    let voter_sets = members.membership().get_joint_config();
    if has_any_leader || (!voter_sets.is_empty() && voter_sets.iter().all(is_majority)) {
        return reject_recovery(
            "a majority of the voters runs, so the cluster needs no recovery; 'walser cluster remove' removes a node that \
             is gone",
        );
    }

    match responders.iter().max_by_key(|(id, rank)| (**rank, **id)) {
        Some((&newest, (Some(_), _))) => Ok(Survivors {
            gone: others
                .into_iter()
                .filter(|other| !responders.contains_key(other))
                .collect(),
            nodes: responders.into_keys().collect(),
            newest,
        }),
        _ => reject_recovery(
            "no node that answers has the cluster's metadata; restore a data directory from a backup first",
        ),
    }
}

/// Recovers a cluster whose Raft majority is gone for good: makes this node the only voter, with
/// the `confirmed` survivors as members. Fails if other nodes respond now than the operator
/// confirmed.
pub(super) async fn recover(node: &Arc<Node>, confirmed: &[NodeId]) -> Result<(), QuorumError> {
    let current = find_survivors(node).await?;
    if current.nodes != confirmed || current.newest != node.id {
        return reject_recovery("other nodes answer now than before; run the command again");
    }

    // The forced entries need a term above all that this node has seen.
    let term = node
        .leadership()
        .term
        .max(node.last_log_id().map_or(0, |last| last.term))
        + 1;
    // Commit whatever the log holds, so that the recovery is decided on the newest metadata.
    force_append(node, term, vec![EntryPayload::Blank]).await?;
    let image = node.published.image();
    let id = Uuid::from_bytes(node.env.random.id());
    let records = crate::decide::recovery::recovery_records(&image, &NodeList::from(confirmed), id);
    let bytes = records_len(&records);
    if bytes > ENTRY_BYTES_MAX {
        return Err(QuorumError::TooLarge {
            bytes,
            bytes_max: ENTRY_BYTES_MAX,
        });
    }

    let address = |id: &NodeId| {
        (
            *id,
            parse_voter(&node.peers.address(*id).unwrap_or_default()),
        )
    };
    let members: BTreeMap<_, _> = confirmed.iter().map(address).collect();
    let membership = Membership::new(vec![BTreeSet::from([node.id])], members)
        .or_else(|error| reject_recovery(error.to_string()))?;
    let entries = vec![
        EntryPayload::Normal(Batch::new(image.version(), Arc::new(records))),
        EntryPayload::Membership(membership),
    ];
    force_append(node, term, entries).await?;
    node.data_dir
        .confirm(Confirmation::Recovery)
        .await
        .map_err(|error| QuorumError::Storage {
            reason: error.to_string(),
        })?;
    tracing::warn!(survivors = ?confirmed, gone = ?current.gone, "the cluster was recovered without its majority");
    Ok(node.raft.trigger().elect(/* pre-vote */ false).await?)
}

/// Appends and commits Raft entries in the name of a leader that does not exist, and waits until
/// they are replayed. openraft has no other way to commit without a majority.
async fn force_append(node: &Node, term: u64, payloads: Vec<Payload>) -> Result<(), QuorumError> {
    let previous = node.last_log_id().map(LogId::from);
    let first_index = previous.map_or(0, |last| last.index + 1);
    let entry = |(index, payload)| Entry {
        log_id: log_id(term, NOBODY, index),
        payload,
    };
    let entries: Vec<Entry> = (first_index..).zip(payloads).map(entry).collect();
    let last = entries.last().map(|entry| entry.log_id);
    let vote = Vote::new_committed(term, NOBODY);
    let request = AppendEntriesRequest {
        vote,
        prev_log_id: previous,
        entries,
        leader_commit: last,
    };

    match node.raft.append_entries(request).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) => {
            return reject_recovery(
                "a leader has called meanwhile; look at 'walser cluster status'",
            );
        }
        Err(error) => {
            return Err(QuorumError::Storage {
                reason: error.to_string(),
            });
        }
    }

    let is_replayed = |metrics: &openraft::RaftMetrics<Types>| metrics.last_applied >= last;
    let replayed = node
        .raft
        .wait(None)
        .metrics(is_replayed, "the recovery is replayed")
        .await;
    replayed.map(drop).map_err(|error| QuorumError::Storage {
        reason: error.to_string(),
    })
}
