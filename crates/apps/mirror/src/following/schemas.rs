//! Follows the source's schemas, with their ids. A copied subject stays in the mode IMPORT, which refuses other new versions.

use std::collections::BTreeSet;

use client::Cluster;
use registry::{Call, Mode, Shown};
use schema_client::import::{self, Plan};
use schema_client::{Failure, Meaning, Server};
use serde::de::IgnoredAny;

use super::round::Round;

/// This cluster's own schemas get ids so far above those of the source, which may give out more before the next round.
const IDS_SKIPPED: i32 = 1_000;

fn registry_of(cluster: Cluster) -> Server {
    Server::of_cluster(move || std::future::ready(Ok(cluster.clone())))
}

#[env::boxed]
pub(super) async fn follow(round: &Round<'_>) -> Result<(), String> {
    if !round.mirror.choice.schemas {
        return Ok(());
    }
    let (source, own) = (round.source.registry()?, registry_of(round.own.clone()));
    let copying = async {
        let (contents, last_id) = import::read(&source, &[]).await?;
        let plan = Plan::make(&contents, &own, true).await?;
        if let Some(problem) = plan.problems.first() {
            return Err(Failure::new(Meaning::Failed, problem));
        }
        if !plan.steps.is_empty() {
            own.get::<IgnoredAny>(Call::Reserve { id: last_id.saturating_add(IDS_SKIPPED) })
                .await?;
        }
        import::carry_out(&plan, &own, &mut BTreeSet::new()).await
    };
    copying.await.map_err(|error| match source.is_absent() && !round.source.names_registry() {
        true => {
            "the schemas are not copied: the source's file needs schema.registry.url".to_owned()
        }
        false => format!("the schemas are not copied: {error}"),
    })
}

/// Lets all subjects in the mode IMPORT take new versions again.
#[env::boxed]
pub(super) async fn open(own: Cluster) -> Result<(), Failure> {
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
