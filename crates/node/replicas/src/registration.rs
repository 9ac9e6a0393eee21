//! How a starting process registers with the controller: its addresses, its settings, and what its
//! data directory has lost since the previous process.
//!
//! The loss is reported first, so that no replica is elected for records that it does not have. The
//! data directory's record of the loss is cleared last, so that a crash in between reports it
//! again.

use std::sync::Arc;
use std::time::Duration;

use env::Env;
use log::Durability;
use metadata::{
    ControllerError, DataLossReport, Endpoint, NodeId, Operation, Outcome, Quorum, QuorumError,
};
use uuid::Uuid;

use crate::log_dirs::{ClaimedLogDirs, LogDirs};
use crate::node::Node;
use crate::start_error::StartError;
use config::BrokerConfig;

/// How long a starting node waits before it tries again.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// How long a node whose data directory was replaced waits for the controller to fence its previous
/// process.
const PREVIOUS_PROCESS_FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a node's registration with the controller.
pub struct NodeRegistration {
    /// The log directories, opened.
    pub log_dirs: LogDirs,
    /// The broker epoch.
    pub epoch: i64,
    /// Whether the data directory is new, or is or may be an old copy.
    pub may_be_stale: bool,
    /// Whether no disk is known to be old, replaced or gone.
    pub is_intact: bool,
    /// Whether the node is the only one, and so leads at once. Any other has to catch up first.
    pub is_alone: bool,
}

/// Opens the log directories, and registers this process with the controller. First reports what
/// the node may have lost since its last run, so that none of its replicas is elected for records
/// that it lacks. Waits for the other nodes as long as there is no majority.
pub async fn register_broker(
    env: &Env,
    quorum: &Quorum,
    config: &BrokerConfig,
    claimed_dirs: ClaimedLogDirs,
    endpoints: Vec<Endpoint>,
) -> Result<NodeRegistration, StartError> {
    let node = NodeId(config.node_id);
    let image = quorum.image();
    let is_alone = quorum.is_alone();
    // With relaxed durability, records are acknowledged before they are synced, so a crash can lose
    // them.
    let is_relaxed = config.topic_defaults.log.durability == Durability::Relaxed;
    let loss = quorum.data_loss_report(is_relaxed);
    let has_lost_everything = loss == Some(DataLossReport::Everything);
    let may_be_old_copy = loss == Some(DataLossReport::CopiedInUse);
    let (log_dirs, mut directories) = claimed_dirs.open(env, &image, node, loss.as_ref())?;

    let mut last_epochs = quorum.directory_epochs();
    let has_crashed = log_dirs.dirs().any(|dir| !dir.was_clean());
    let stale_dirs = log_dirs.find_stale_dirs(&last_epochs);
    let may_be_stale = has_lost_everything || may_be_old_copy || !stale_dirs.is_empty();

    if !is_alone {
        let stale_dirs =
            (!stale_dirs.is_empty()).then_some(DataLossReport::Directories(stale_dirs));
        for loss in loss
            .or(has_crashed.then_some(DataLossReport::Crash { is_relaxed }))
            .into_iter()
            .chain(stale_dirs)
        {
            submit_with_previous_epoch(quorum, node, |previous_epoch| Operation::ReportLoss {
                node,
                previous_epoch,
                loss: loss.clone(),
            })
            .await?;
        }
    } else if has_lost_everything {
        // The only node has nobody to catch up from, so its replicas begin again.
        directories.replaced = directories
            .all
            .iter()
            .map(|directory| directory.id)
            .collect();
    } else if has_crashed && image.has_relaxed_topic(node, is_relaxed) {
        // A node that is alone has no election to decide. It still reports the crash, because its
        // consumers may be ahead of its relaxed logs.
        let loss = DataLossReport::Crash { is_relaxed };
        submit_with_previous_epoch(quorum, node, |previous_epoch| Operation::ReportLoss {
            node,
            previous_epoch,
            loss: loss.clone(),
        })
        .await?;
    }

    let incarnation = Uuid::from_bytes(env.random.id());
    let registration = |previous_epoch| Operation::RegisterBroker {
        node,
        previous_epoch,
        incarnation,
        endpoints: endpoints.clone(),
        rack: config.broker_rack.clone(),
        directories: directories.all.clone(),
        replaced_directories: directories.replaced.clone(),
        // A node of a cluster stays fenced until it has caught up.
        fenced: !is_alone,
    };

    // With a new data directory, the previous process can still count as alive. Retry until the
    // controller has fenced it.
    let fence_deadline = env::clock::Deadline::after(if has_lost_everything {
        PREVIOUS_PROCESS_FENCE_TIMEOUT
    } else {
        Duration::ZERO
    });
    let epoch = loop {
        match submit_with_previous_epoch(quorum, node, registration).await? {
            Outcome::BrokerRegistered(Ok(epoch)) => break epoch,
            Outcome::BrokerRegistered(Err(ControllerError::DuplicateBroker { .. }))
                if !fence_deadline.has_passed() =>
            {
                env::clock::sleep(RETRY_BACKOFF).await;
            }
            Outcome::BrokerRegistered(Err(rejection)) => {
                return Err(StartError::Registration(rejection.to_string()));
            }
            other => return Err(StartError::Registration(format!("{other:?}"))),
        }
    };

    // Only now does the data directory forget its loss, so that a crash before this reports it
    // again.
    quorum.confirm_data_directory().await?;
    // A failure is ignored here, because a background task repeats the announcement.
    announce_settings(quorum, config).await;
    if !is_alone {
        last_epochs.retain(|id, _| directories.all.iter().any(|directory| directory.id == *id));
        last_epochs.extend(log_dirs.save_broker_epoch(epoch));
        if let Err(error) = quorum.save_directory_epochs(last_epochs).await {
            tracing::warn!(%error, "cannot record the use of the log directories, so an old copy of one may go unnoticed");
        }
    }

    let is_unchanged = |id: Uuid| {
        directories.all.iter().any(|directory| directory.id == id)
            && !directories.replaced.contains(&id)
    };
    let is_intact = !may_be_stale
        && image
            .directories(node)
            .iter()
            .all(|directory| is_unchanged(directory.id));
    Ok(NodeRegistration {
        log_dirs,
        epoch,
        may_be_stale,
        is_intact,
        is_alone,
    })
}

/// Tells the controller this node's values of the settings that must be equal on all nodes. Also
/// marks the cluster as secured if this node requires authentication. Returns false if that has to
/// be tried again.
async fn announce_settings(quorum: &Quorum, config: &BrokerConfig) -> bool {
    let image = quorum.image();
    if needs_secured_flag(&image, config) {
        let mark_secured = Operation::ChangePolicy(vec![access::PolicyChange::MarkSecured]);
        if quorum.submit(mark_secured).await.is_err() {
            return false;
        }
    }

    let node = NodeId(config.node_id);
    let values = config.shared_values();
    !image.needs_announcement(node, &values)
        || quorum
            .submit(Operation::AnnounceSettings(node, values))
            .await
            .is_ok()
}

/// Whether this node requires authentication, and the metadata does not mark the cluster as secured
/// yet.
fn needs_secured_flag(image: &metadata::Image, config: &BrokerConfig) -> bool {
    config.security.has_authentication() && !image.policy().is_secured()
}

/// Repeats telling the controller this node's values of the settings that must be equal on all
/// nodes, after each metadata change. Ends once the cluster has a value for each of them, and knows
/// this node's.
pub async fn announce_settings_until_agreed(node: Arc<Node>) {
    let mut applied = node.applied_version.subscribe();
    loop {
        applied.mark_unchanged();
        if !announce_settings(&node.quorum, &node.config_at_start).await {
            env::clock::sleep(RETRY_BACKOFF).await;
            continue;
        }

        let image = node.image();
        let values = node.config_at_start.shared_values();
        let has_agreed = metadata::SHARED_SETTINGS
            .iter()
            .all(|(key, _)| image.shared_setting(key).is_some())
            && !needs_secured_flag(&image, &node.config_at_start);

        // The sender lives as long as `node`.
        if (has_agreed && !image.needs_announcement(node.id, &values))
            || applied.changed().await.is_err()
        {
            return;
        }
    }
}

/// Submits an operation that names the node's previous broker epoch, and retries until the quorum's
/// leader has decided it. `operation` builds it from that epoch, which is `None` for a node that
/// has never registered.
async fn submit_with_previous_epoch(
    quorum: &Quorum,
    node: NodeId,
    operation: impl Fn(Option<i64>) -> Operation,
) -> Result<Outcome, QuorumError> {
    loop {
        let previous_epoch = quorum.image().broker(node).map(|broker| broker.epoch);
        match quorum.submit(operation(previous_epoch)).await {
            // Retry if there is no leader, or the epoch is stale: an earlier attempt was carried
            // out, or the node was removed meanwhile.
            Ok(
                Outcome::BrokerRegistered(Err(
                    ControllerError::StaleBrokerEpoch { .. }
                    | ControllerError::UnknownBroker { .. },
                ))
                | Outcome::Noted(Err(ControllerError::StaleBrokerEpoch { .. })),
            )
            | Err(QuorumError::NoLeader { .. } | QuorumError::Unconfirmed { .. }) => {}
            result => return result,
        }
        env::clock::sleep(RETRY_BACKOFF).await;
    }
}
