//! Follows the source's schemas, with their ids. A copied subject stays in the mode IMPORT, which
//! refuses other new versions.

use client::Cluster;
use registry::{DeletedFilter, Mode, RegistryCall};
use schema_client::import::{self, ImportPlan, RuleSetPolicy};
use schema_client::{RegistryClient, RegistryClientError, RegistryFailureKind};
use serde::de::IgnoredAny;

use super::sync_context::SyncContext;
use crate::source::NO_REGISTRY;

/// This cluster's own schemas get ids so far above those of the source, which may give out more
/// before the next sync.
const RESERVED_SOURCE_IDS: i32 = 1_000;

fn registry_of(cluster: Cluster) -> RegistryClient {
    RegistryClient::for_cluster(move || std::future::ready(Ok(cluster.clone())))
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
        let (mut contents, last_id) = import::read_registry(&source, &[]).await?;
        let mut problems = Vec::new();
        // The other subjects go on without those that have problems.
        let plan = loop {
            let plan = ImportPlan::build(&contents, &local_registry, RuleSetPolicy::Drop).await?;
            if plan.rejected_subjects.is_empty() {
                break plan;
            }
            let ImportPlan {
                rejected_subjects: rejected,
                problems: new_problems,
                ..
            } = plan;
            problems.extend(new_problems);
            contents
                .configs
                .retain(|subject, _| !rejected.contains(subject));
            contents
                .versions
                .retain(|(subject, _), _| !rejected.contains(subject));
        };
        if !plan.steps.is_empty() || !problems.is_empty() {
            // Keep ids free for the schemas that the source registers next.
            local_registry
                .get::<IgnoredAny>(RegistryCall::Reserve {
                    id: last_id.saturating_add(RESERVED_SOURCE_IDS),
                })
                .await?;
        }

        let mut locked = plan.unfinished.clone();
        import::execute_plan(&plan, &local_registry, &mut locked).await?;
        for subject in contents
            .configs
            .keys()
            .filter(|subject| !locked.contains(*subject))
        {
            local_registry
                .get::<IgnoredAny>(RegistryCall::SetMode {
                    subject: Some(subject.clone()),
                    mode: Mode::Import,
                    force: true,
                })
                .await?;
        }
        problems.first().map_or(Ok(()), |problem| {
            Err(RegistryClientError::new(
                RegistryFailureKind::Failed,
                problem,
            ))
        })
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
pub(crate) async fn unlock_subjects(local_cluster: Cluster) -> Result<(), RegistryClientError> {
    let registry = registry_of(local_cluster);
    for subject in registry
        .get::<Vec<String>>(RegistryCall::Subjects {
            prefix: String::new(),
            shown: DeletedFilter::All,
        })
        .await?
    {
        if registry.explicit_mode(Some(&subject)).await? == Some(Mode::Import) {
            registry
                .find::<IgnoredAny>(RegistryCall::DeleteMode {
                    subject: Some(subject),
                })
                .await?;
        }
    }
    Ok(())
}
