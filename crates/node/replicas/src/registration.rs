//! How a starting process registers with the controller: its addresses, its settings, and what its data directory has lost since the
//! previous process.
//!
//! The loss is reported first, so that no replica is elected for records that it does not have. The data directory's record of the loss
//! is cleared last, so that a crash in between reports it again.

use std::sync::Arc;
use std::time::Duration;

use env::Env;
use log::Durability;
use metadata::{Endpoint, Loss, NodeId, Operation, Outcome, Quorum, QuorumError, Refusal};
use uuid::Uuid;

use crate::log_dirs::{ClaimedLogDirs, LogDirs};
use crate::node::Node;
use crate::start_error::StartError;
use config::BrokerConfig;

/// How long a starting node waits before it tries again.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// How long a node whose data directory was replaced waits for the controller to fence its previous process.
const FENCED_WITHIN: Duration = Duration::from_secs(5);

/// The result of a node's registration with the controller.
pub struct NodeRegistration {
    /// The log directories, opened.
    pub log_dirs: LogDirs,
    /// The broker epoch.
    pub epoch: i64,
    /// Whether the data directory is new, or is or may be an old copy.
    pub is_doubted: bool,
    /// Whether no disk is known to be old, replaced or gone.
    pub is_intact: bool,
    /// Whether the node is the only one, and so leads at once. Any other has to catch up first.
    pub is_alone: bool,
}

/// Opens the log directories, and registers this process with them. Waits for the other nodes as long as there is no
/// majority.
pub async fn register(
    env: &Env,
    quorum: &Quorum,
    config: &BrokerConfig,
    claimed: ClaimedLogDirs,
    endpoints: Vec<Endpoint>,
) -> Result<NodeRegistration, StartError> {
    let node = NodeId(config.node_id);
    let image = quorum.image();
    let is_alone = quorum.is_alone();
    let is_relaxed = config.topic_defaults.log.durability == Durability::Relaxed;
    let loss = quorum.loss(is_relaxed);
    let is_lost = loss == Some(Loss::Everything);
    let is_unsure = loss == Some(Loss::Unsure);
    let (log_dirs, mut directories) = claimed.open(env, &image, node, is_lost)?;

    let mut runs = quorum.directory_runs();
    let has_crashed = log_dirs.dirs().any(|dir| !dir.was_clean());
    let behind = log_dirs.behind(&runs);
    let is_doubted = is_lost || is_unsure || !behind.is_empty();

    if !is_alone {
        let behind = (!behind.is_empty()).then_some(Loss::Directories(behind));
        for loss in
            loss.or(has_crashed.then_some(Loss::Crash { is_relaxed })).into_iter().chain(behind)
        {
            submit(quorum, node, |previous| Operation::ReportLoss {
                node,
                previous,
                loss: loss.clone(),
            })
            .await?;
        }
    } else if is_lost {
        // The only node has nobody to catch up from, so its replicas begin again.
        directories.replaced = directories.all.iter().map(|directory| directory.id).collect();
    } else if has_crashed && image.has_relaxed_topic(node, is_relaxed) {
        // A node that is alone has no election to decide. It still reports the crash, because its consumers may be ahead of its relaxed
        // logs.
        let loss = Loss::Crash { is_relaxed };
        submit(quorum, node, |previous| Operation::ReportLoss {
            node,
            previous,
            loss: loss.clone(),
        })
        .await?;
    }

    let incarnation = Uuid::from_bytes(env.random.id());
    let registration = |previous| Operation::RegisterBroker {
        node,
        previous,
        incarnation,
        endpoints: endpoints.clone(),
        rack: config.broker_rack.clone(),
        directories: directories.all.clone(),
        replaced: directories.replaced.clone(),
        fenced: !is_alone,
    };

    let fence_deadline =
        env::clock::Deadline::after(if is_lost { FENCED_WITHIN } else { Duration::ZERO });
    let epoch = loop {
        match submit(quorum, node, registration).await? {
            Outcome::BrokerRegistered(Ok(epoch)) => break epoch,
            Outcome::BrokerRegistered(Err(Refusal::DuplicateBroker { .. }))
                if !fence_deadline.has_passed() =>
            {
                env::clock::sleep(TRY_AGAIN_AFTER).await;
            }
            Outcome::BrokerRegistered(Err(refusal)) => {
                return Err(StartError::Registration(refusal.to_string()));
            }
            other => return Err(StartError::Registration(format!("{other:?}"))),
        }
    };

    quorum.confirm_folder().await?;
    announce(quorum, config).await;
    if !is_alone {
        runs.retain(|id, _| directories.all.iter().any(|directory| directory.id == *id));
        runs.extend(log_dirs.begin_run(epoch));
        if let Err(error) = quorum.save_directory_runs(runs).await {
            tracing::warn!(%error, "cannot record the use of the log directories, so an old copy of one may go unnoticed");
        }
    }

    let is_unchanged = |id: Uuid| {
        directories.all.iter().any(|it| it.id == id) && !directories.replaced.contains(&id)
    };
    let is_intact = !is_doubted && image.directories(node).iter().all(|it| is_unchanged(it.id));
    Ok(NodeRegistration { log_dirs, epoch, is_doubted, is_intact, is_alone })
}

/// Tells the controller with which shared settings this node has started, and that it requires authentication. Returns false if that
/// has to be tried again.
async fn announce(quorum: &Quorum, config: &BrokerConfig) -> bool {
    let image = quorum.image();
    if lacks_mark(&image, config) {
        let marking = Operation::ChangePolicy(vec![access::Change::MarkSecured]);
        if quorum.submit(marking).await.is_err() {
            return false;
        }
    }

    let node = NodeId(config.node_id);
    let values = config.shared_values();
    !image.needs_announcement(node, &values)
        || quorum.submit(Operation::Announce(node, values)).await.is_ok()
}

/// Whether this node requires authentication, and the metadata does not mark the cluster as secured yet.
fn lacks_mark(image: &metadata::Image, config: &BrokerConfig) -> bool {
    config.security.has_login() && !image.policy().is_secured()
}

/// Repeats the announcement of the node's settings. Ends once the cluster has agreed on its first values.
pub async fn announce_until_agreed(node: Arc<Node>) {
    let mut applied = node.applied.subscribe();
    loop {
        applied.mark_unchanged();
        if !announce(&node.quorum, &node.config_at_start).await {
            env::clock::sleep(TRY_AGAIN_AFTER).await;
            continue;
        }

        let image = node.image();
        let values = node.config_at_start.shared_values();
        let has_agreed =
            metadata::SHARED_SETTINGS.iter().all(|(key, _)| image.shared_setting(key).is_some())
                && !lacks_mark(&image, &node.config_at_start);

        // The sender lives as long as `node`.
        if (has_agreed && !image.needs_announcement(node.id, &values))
            || applied.changed().await.is_err()
        {
            return;
        }
    }
}

/// Submits an operation that names the node's previous broker epoch, and retries until the quorum's leader has decided it.
async fn submit(
    quorum: &Quorum,
    node: NodeId,
    operation: impl Fn(Option<i64>) -> Operation,
) -> Result<Outcome, QuorumError> {
    loop {
        let previous = quorum.image().broker(node).map(|before| before.epoch);
        match quorum.submit(operation(previous)).await {
            // Retry if there is no leader, or the epoch is stale: an earlier attempt was carried out, or the node was removed
            // meanwhile.
            Ok(
                Outcome::BrokerRegistered(Err(
                    Refusal::StaleBrokerEpoch { .. } | Refusal::UnknownBroker { .. },
                ))
                | Outcome::Noted(Err(Refusal::StaleBrokerEpoch { .. })),
            )
            | Err(QuorumError::NoLeader { .. } | QuorumError::Unconfirmed { .. }) => {}
            decided => return decided,
        }
        env::clock::sleep(TRY_AGAIN_AFTER).await;
    }
}
