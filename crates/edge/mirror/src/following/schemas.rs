//! Follows the source's schemas, with their ids. A copied subject stays in the mode IMPORT, which refuses other new versions.

use client::Cluster;
use registry::{Call, Mode, Shown};
use schema_client::import::{self, Plan};
use schema_client::{Failure, RegistryFailureKind, Server};
use serde::de::IgnoredAny;

use super::round::Round;
use crate::source::NO_REGISTRY;

/// This cluster's own schemas get ids so far above those of the source, which may give out more before the next round.
const IDS_SKIPPED: i32 = 1_000;

fn registry_of(cluster: Cluster) -> Server {
    Server::of_cluster(move || std::future::ready(Ok(cluster.clone())))
}

/// Copies the source's schemas with their ids, and locks their subjects in the mode IMPORT.
///
/// Skips the subjects that cannot be copied, and then returns the first problem.
#[env::boxed]
pub(super) async fn follow(round: &Round<'_>) -> Result<(), String> {
    if !round.mirror.choice.schemas {
        return Ok(());
    }

    let source = round.source.registry().await?;
    let own = registry_of(round.own.clone());
    let copying = async {
        let (mut contents, last_id) = import::read(&source, &[]).await?;
        let mut problems = Vec::new();
        // The other subjects go on without those that have problems.
        let plan = loop {
            let drops_rules = true;
            let plan = Plan::make(&contents, &own, drops_rules).await?;
            if plan.refused.is_empty() {
                break plan;
            }
            let Plan { refused, problems: more, .. } = plan;
            problems.extend(more);
            contents.configs.retain(|it, _| !refused.contains(it));
            contents.versions.retain(|it, _| !refused.contains(&it.0));
        };
        if !plan.steps.is_empty() || !problems.is_empty() {
            own.get::<IgnoredAny>(Call::Reserve { id: last_id.saturating_add(IDS_SKIPPED) })
                .await?;
        }

        let mut locked = plan.unfinished.clone();
        import::carry_out(&plan, &own, &mut locked).await?;
        for subject in contents.configs.keys().filter(|it| !locked.contains(*it)) {
            own.get::<IgnoredAny>(Call::SetMode {
                subject: Some(subject.clone()),
                mode: Mode::Import,
                force: true,
            })
            .await?;
        }
        problems.first().map_or(Ok(()), |it| Err(Failure::new(RegistryFailureKind::Failed, it)))
    };

    copying.await.map_err(|error| {
        if source.is_absent() && !round.source.names_registry() {
            format!("the schemas are not copied: {NO_REGISTRY}")
        } else {
            format!("not all schemas are copied: {error}")
        }
    })
}

/// Removes the mode IMPORT from all subjects, so that they take new versions again.
#[env::boxed]
pub(crate) async fn open(own: Cluster) -> Result<(), Failure> {
    let own = registry_of(own);
    for subject in
        own.get::<Vec<String>>(Call::Subjects { prefix: String::new(), shown: Shown::All }).await?
    {
        if own.own_mode(Some(&subject)).await? == Some(Mode::Import) {
            own.find::<IgnoredAny>(Call::DeleteMode { subject: Some(subject) }).await?;
        }
    }
    Ok(())
}
