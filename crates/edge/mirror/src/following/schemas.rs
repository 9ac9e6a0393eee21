//! Follows the source's schemas, with their ids. A copied subject stays in the mode IMPORT, which refuses other new versions.

use client::Cluster;
use registry::{Call, Mode, Shown};
use schema_client::import::{self, Plan};
use schema_client::{Failure, RegistryFailureKind, Server};
use serde::de::IgnoredAny;

use super::sync_context::SyncContext;
use crate::source::NO_REGISTRY;

/// This cluster's own schemas get ids so far above those of the source, which may give out more before the next sync.
const RESERVED_SOURCE_IDS: i32 = 1_000;

fn registry_of(cluster: Cluster) -> Server {
    Server::of_cluster(move || std::future::ready(Ok(cluster.clone())))
}

/// Copies the source's schemas with their ids, and locks their subjects in the mode IMPORT.
///
/// Skips the subjects that cannot be copied, and then returns the first problem.
#[env::boxed]
pub(super) async fn sync_schemas(sync: &SyncContext<'_>) -> Result<(), String> {
    if !sync.mirror.choice.schemas {
        return Ok(());
    }

    let source = sync.source.registry().await?;
    let local_registry = registry_of(sync.local_cluster.clone());
    let copying = async {
        let (mut contents, last_id) = import::read(&source, &[]).await?;
        let mut problems = Vec::new();
        // The other subjects go on without those that have problems.
        let plan = loop {
            let drops_rules = true;
            let plan = Plan::make(&contents, &local_registry, drops_rules).await?;
            if plan.refused.is_empty() {
                break plan;
            }
            let Plan { refused: rejected, problems: new_problems, .. } = plan;
            problems.extend(new_problems);
            contents.configs.retain(|subject, _| !rejected.contains(subject));
            contents.versions.retain(|(subject, _), _| !rejected.contains(subject));
        };
        if !plan.steps.is_empty() || !problems.is_empty() {
            // Keep ids free for the schemas that the source registers next.
            local_registry
                .get::<IgnoredAny>(Call::Reserve {
                    id: last_id.saturating_add(RESERVED_SOURCE_IDS),
                })
                .await?;
        }

        let mut locked = plan.unfinished.clone();
        import::carry_out(&plan, &local_registry, &mut locked).await?;
        for subject in contents.configs.keys().filter(|subject| !locked.contains(*subject)) {
            local_registry
                .get::<IgnoredAny>(Call::SetMode {
                    subject: Some(subject.clone()),
                    mode: Mode::Import,
                    force: true,
                })
                .await?;
        }
        problems
            .first()
            .map_or(Ok(()), |problem| Err(Failure::new(RegistryFailureKind::Failed, problem)))
    };

    copying.await.map_err(|error| {
        if source.is_absent() && !sync.source.has_registry_url() {
            format!("the schemas are not copied: {NO_REGISTRY}")
        } else {
            format!("not all schemas are copied: {error}")
        }
    })
}

/// Removes the mode IMPORT from all subjects, so that they take new versions again.
#[env::boxed]
pub(crate) async fn unlock_subjects(local_cluster: Cluster) -> Result<(), Failure> {
    let registry = registry_of(local_cluster);
    for subject in registry
        .get::<Vec<String>>(Call::Subjects { prefix: String::new(), shown: Shown::All })
        .await?
    {
        if registry.own_mode(Some(&subject)).await? == Some(Mode::Import) {
            registry.find::<IgnoredAny>(Call::DeleteMode { subject: Some(subject) }).await?;
        }
    }
    Ok(())
}
