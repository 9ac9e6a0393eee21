//! What the controller's node does for a mirror: it syncs the source's topics, groups, ACLs and
//! schemas, and ends a promotion.

pub(crate) mod acls;
pub(crate) mod checklist;
pub(crate) mod groups;
mod promotion;
mod revocations;
pub(crate) mod schemas;
pub(crate) mod scope;
pub(crate) mod settings;
mod sync_context;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use metadata::mirrors::{Mirror, MirrorStage};

use self::sync_context::{ErrorAsText, SyncContext, SyncKind};
use crate::limits::{ROUND_PAUSE, SLOW_ROUND_PAUSE};
use crate::mirrors::{MirrorService, SyncTask};
use crate::patterns;
use crate::source::Source;

/// How often a promotion is looked at.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run_sync_loops(mirrors: Arc<MirrorService>, name: String) {
    join_all(
        [
            SyncTask::TopicsAndGroups,
            SyncTask::Acls,
            SyncTask::ConfigsAndSchemas,
        ]
        .map(|task| run_sync_loop(&mirrors, &name, task)),
    )
    .await;
}

/// Repeats one `task` that syncs metadata from a mirror's source cluster, and publishes its
/// problems for operators. Idles unless this node is the controller, and ends when the mirror is
/// deleted.
async fn run_sync_loop(mirrors: &MirrorService, name: &str, task: SyncTask) {
    let mut source = None;
    let mut cache = groups::GroupCache::default();
    let mut reconnects_at = Deadline::after(SLOW_ROUND_PAUSE);
    loop {
        let image = mirrors.node().image();
        let started = Deadline::after(Duration::ZERO);
        let Some(mirror) = image.mirror(name) else {
            return;
        };
        let is_controller = mirrors.node().quorum_status().leader == Some(mirrors.node().id);

        // A sync with a source that hangs must not outlast a forced promotion.
        let mirror_changed = wait_for_change(mirrors, name, mirror, is_controller);
        let working = async {
            let is_enabled = is_controller && (task != SyncTask::Acls || mirror.choice.acls);
            let problems = match (is_enabled, mirror.stage, task) {
                (true, MirrorStage::Opening, SyncTask::TopicsAndGroups) => {
                    promotion::finish_promotion(mirrors, name, mirror)
                        .await
                        .err()
                        .into_iter()
                        .collect()
                }
                (true, MirrorStage::Copying | MirrorStage::Promoting, _)
                | (true, MirrorStage::Promoted, SyncTask::ConfigsAndSchemas) => {
                    sync_once(mirrors, name, mirror, task, &mut source, &mut cache).await
                }
                _ => {
                    source = None;
                    cache = groups::GroupCache::default();
                    Vec::new()
                }
            };

            // An operator may have corrected the source's file.
            if !problems.is_empty() && reconnects_at.has_passed() {
                source = None;
                reconnects_at = Deadline::after(SLOW_ROUND_PAUSE);
            }

            // During a promotion, the task for topics and groups names all that it waits for.
            let is_reported =
                task == SyncTask::TopicsAndGroups || mirror.stage != MirrorStage::Promoting;
            mirrors.set_problems(name, task, if is_reported { problems } else { Vec::new() });
            sleep(match (mirror.stage, task) {
                (MirrorStage::Promoting | MirrorStage::Opening, SyncTask::TopicsAndGroups) => {
                    PROMOTION_POLL_INTERVAL.max(started.elapsed())
                }
                (_, SyncTask::TopicsAndGroups | SyncTask::Acls) => {
                    ROUND_PAUSE.max(started.elapsed())
                }
                (_, SyncTask::ConfigsAndSchemas) => SLOW_ROUND_PAUSE.max(started.elapsed() * 4),
            })
            .await;
        };

        tokio::select! {
            () = working => {}
            () = mirror_changed => mirrors.set_problems(name, task, Vec::new()),
        }
    }
}

/// Waits until the mirror `name` is deleted, or differs from `previous` in its stage, its selection
/// of topics and groups (`choice`) or its source's cluster id. Also returns when this node becomes
/// or stops being the controller.
async fn wait_for_change(
    mirrors: &MirrorService,
    name: &str,
    previous: &Mirror,
    was_controller: bool,
) {
    let node = mirrors.node();
    let mut metadata_updates = mirrors.node().applied_version.subscribe();
    let is_same = |current: &Mirror| {
        (current.stage, &current.choice, &current.cluster_id)
            == (previous.stage, &previous.choice, &previous.cluster_id)
    };

    while node.image().mirror(name).is_some_and(is_same)
        && (node.quorum_status().leader == Some(node.id)) == was_controller
    {
        if let Some(Err(_)) = timeout(SLOW_ROUND_PAUSE, metadata_updates.changed()).await {
            // No more metadata will come, so nothing can change.
            return std::future::pending().await;
        }
    }
}

/// Runs one `task` that syncs metadata from a mirror's source cluster once, and returns its
/// problems for operators. `cached_source` keeps the client of the source between runs.
#[env::boxed]
async fn sync_once(
    mirrors: &MirrorService,
    name: &str,
    mirror: &Mirror,
    task: SyncTask,
    cached_source: &mut Option<Source>,
    cache: &mut groups::GroupCache,
) -> Vec<String> {
    let connecting = async {
        let source = match cached_source.take() {
            Some(source) => source,
            None => mirrors.connect_source(&mirror.source).await?,
        };
        source.cluster.refresh_brokers().await.err_to_string()?;
        source.ensure_cluster_id(&mirror.cluster_id)?;
        Ok((
            source,
            mirrors
                .local_clients
                .connect()
                .await
                .map_err(|error| error.message)?,
        ))
    };
    let sync = match connecting.await {
        Ok((source, local)) => SyncContext {
            mirrors,
            mirror_name: name,
            mirror,
            source: cached_source.insert(source),
            local_cluster: local,
        },
        // After a promotion, the source may be shut down.
        Err(_) if mirror.stage == MirrorStage::Promoted => return Vec::new(),
        Err(problem) => {
            // A forced promotion would keep these offsets.
            let groups_ahead = match mirrors.local_clients.connect().await {
                Ok(local) => groups::groups_ahead_of_source(&local, cache).await,
                Err(_) => Vec::new(),
            };
            return std::iter::once(problem).chain(groups_ahead).collect();
        }
    };

    match (mirror.stage, task) {
        (MirrorStage::Promoted, _) => promotion::describe_late_records(&sync).await,
        (_, SyncTask::TopicsAndGroups) => {
            let mut problems = topics::sync_topics(&sync).await;
            if mirror.stage == MirrorStage::Promoting {
                problems.extend(promotion::resume_outdated_partitions(&sync).await.err());
            }
            let is_complete = problems.is_empty();
            // Every partition has all records of the source, so the promotion can do its final
            // sync.
            if mirror.stage == MirrorStage::Promoting
                && is_complete
                && promotion::are_all_sealed(&sync)
            {
                return promotion::final_sync_and_release(&sync, cache).await;
            }
            problems.extend(
                groups::sync_group_offsets(&sync, cache, SyncKind::Periodic)
                    .await
                    .problems,
            );
            problems
        }
        (_, SyncTask::Acls) => acls::sync_acls(&sync, SyncKind::Periodic)
            .await
            .unwrap_or_else(|problem| vec![problem]),
        (_, SyncTask::ConfigsAndSchemas) => {
            let mut problems = selection_warnings(&sync).await;
            problems.extend(settings::sync_topic_configs(&sync).await);
            problems.extend(schemas::sync_schemas(&sync).await.err());
            problems
        }
    }
}

/// Warns about the mirror's patterns that match no topic or group at the source, and about selected
/// topics that are skipped. These warnings do not hold up a promotion. Errors of the source are
/// ignored, because the sync of topics reports them.
async fn selection_warnings(sync: &SyncContext<'_>) -> Vec<String> {
    let choice = &sync.mirror.choice;
    let mut problems = Vec::new();
    let mut check = |kind: &str, patterns: &[String], names: Vec<&str>| {
        problems.extend(
            patterns::unmatched_patterns(patterns, &names)
                .into_iter()
                .map(|pattern| {
                    format!("'{pattern}' matches no {kind} that the source shows to this user")
                }),
        );
    };
    let mut skipped = Vec::new();
    if let Ok(topics) = sync.source.cluster.topics().await {
        let names = Vec::from_iter(topics.iter().map(|topic| &*topic.name));
        skipped = topics::describe_skipped_topics(sync, &names).await;
        check("topic", &choice.topics, names);
    }

    if !choice.groups.is_empty()
        && let Ok(groups) = sync.source_admin().list_groups_on_brokers(false).await
    {
        check(
            "group",
            &choice.groups,
            groups.iter().map(|group| &*group.id).collect(),
        );
    }
    [problems, skipped].concat()
}
