//! Keeps nodes of release 1.0.0 and older out of the cluster, and tells the operator why.
//!
//! Those releases do not know the link. A node with their metadata looks for them before it writes
//! anything, so that the operator can still start it with its previous release.

use std::collections::BTreeMap;
use std::time::Duration;

use env::Env;
use futures_util::future::join_all;
use link::{CallError, FailureCause};
use openraft::EntryPayload;

use super::addresses::{self, Addresses, LocalIdentity};
use super::config::QuorumConfig;
use super::error::QuorumError;
use super::messages::{Envelope, Message};
use super::opened::StoredFiles;
use super::peers::Peers;
use crate::ids::NodeId;
use crate::level::Level;
use crate::record::MetadataRecord;

/// How long a node may take to show its release.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the metadata `files` are of release 1.0.0 or older, and another node of the cluster
/// still runs such a release. The two cannot talk to each other.
pub(super) async fn ensure_no_old_nodes(
    env: &Env,
    node: NodeId,
    files: &StoredFiles,
    config: &QuorumConfig,
) -> Result<(), QuorumError> {
    let Some(mut others) = old_members(files, &config.node_listener) else {
        return Ok(());
    };
    others.remove(&node);

    // The probe is anonymous, because only the way in which a node accepts the connection matters.
    let sender = LocalIdentity {
        node: None,
        address: String::new(),
        cluster_id: String::new(),
    };
    let addresses = Addresses::new(sender, Default::default(), String::new());
    let link = Peers::new(env.clone(), addresses, None).link;
    let probe = Envelope::anonymous(Message::Probe);
    let probes = others
        .values()
        .map(|address| link.call_address(address, &probe, PROBE_TIMEOUT));

    for outcome in join_all(Vec::from_iter(probes)).await {
        if let Err(CallError::NotSent(cause @ FailureCause::OldRelease(_))) = outcome {
            let reason = format!(
                "{cause}. This node has changed nothing, so it can also start with its previous release"
            );
            return Err(QuorumError::Join { reason });
        }
    }
    Ok(())
}

/// The addresses of all brokers in metadata of an old release, from the snapshot and the log.
/// `None` if the metadata has been upgraded to [`Level::OLDEST`].
fn old_members(files: &StoredFiles, node_listener: &str) -> Option<BTreeMap<NodeId, String>> {
    let mut members = BTreeMap::new();
    if let Some(snapshot) = &files.snapshot {
        if snapshot.image.level() >= Level::OLDEST {
            return None;
        }
        for broker in snapshot.image.brokers() {
            let address = addresses::inter_node_address(&broker.endpoints, node_listener);
            members.extend(address.map(|address| (broker.id, address)));
        }
    }

    for entry in &files.log.entries {
        let EntryPayload::Normal(batch) = &entry.payload else {
            continue;
        };
        for record in batch.records.iter() {
            match record {
                MetadataRecord::Level(level) if *level >= Level::OLDEST => return None,
                MetadataRecord::RegisterBroker {
                    node, endpoints, ..
                } => {
                    let address = addresses::inter_node_address(endpoints, node_listener);
                    members.extend(address.map(|address| (*node, address)));
                }
                MetadataRecord::UnregisterBroker { node } => _ = members.remove(node),
                _ => {}
            }
        }
    }
    Some(members)
}

/// The response to a quorum message from a node of release 1.0.0 or older, in that release's
/// format. That node shows it as the reason why it has no majority. `None` if `message` is
/// something else.
#[must_use]
pub fn reject_old_node(message: &[u8]) -> Option<Vec<u8>> {
    const VERSION: u8 = 1;
    const REFUSED: u8 = 0;
    const REASON: &str =
        "it runs release 1.1.0 or later; stop all nodes, and then start each with that release";

    // Those releases begin a quorum message with its format version.
    let is_quorum_message = matches!(message.first(), Some(1 | 2));
    postcard::serialize_with_flavor(REASON, vec![VERSION, REFUSED])
        .ok()
        .filter(|_| is_quorum_message)
}
