//! Mirrors in the HTTP API. A promotion asks questions and cannot be taken back, so only the
//! command line has it.

use broker::access::Action;
use http::api::page::All;
use http::call::Call;
use http::error::Result;
use http::exchange::Json;
use http::routes::{RequiredAccess, Route, route};
use metadata::mirrors::MirrorStage;
use schemars::JsonSchema;
use serde::Serialize;

use crate::admin::{Gaps, MirrorAdmin};
use crate::status::{PartitionStatus, Status};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Action::{Alter, Describe};
    use RequiredAccess::Cluster;
    vec![
        route("GET mirrors", Cluster(Describe), list, "Lists the mirrors, with their problems and the lag of each partition"),
        route("POST mirrors/{mirror}/pause", Cluster(Alter), pause, "Pauses a mirror, if the caller is a super user"),
        route("POST mirrors/{mirror}/resume", Cluster(Alter), resume, "Resumes a mirror and its stopped partitions, if the caller is a super user"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Mirror {
    name: String,
    /// The name of the file with the source's address. It is empty while a restore fills the topics.
    source: String,
    /// `copying`, `paused`, `promoting`, `opening` or `promoted`.
    #[schemars(with = "String")]
    stage: MirrorStage,
    /// The patterns of the topics that it copies.
    topics: Vec<String>,
    /// The patterns of the groups whose offsets it copies.
    groups: Vec<String>,
    /// Problems with mirroring, other than the problems of single partitions.
    problems: Vec<String>,
    partitions: Vec<PartitionStatus>,
}

impl From<Status> for Mirror {
    fn from(
        Status {
            name,
            source,
            stage,
            choice,
            problems,
            partitions,
        }: Status,
    ) -> Mirror {
        Mirror {
            name,
            source,
            stage,
            topics: choice.topics,
            groups: choice.groups,
            problems,
            partitions,
        }
    }
}

async fn list(call: Call, (): ()) -> Result<Json<All<Mirror>>> {
    let mirrors = MirrorAdmin::new(call.agent.clone()).list(None).await?;
    Ok(Json(All {
        items: mirrors.into_iter().map(Mirror::from).collect(),
    }))
}

async fn pause(call: Call, (): ()) -> Result<()> {
    MirrorAdmin::new(call.agent.clone())
        .pause(call.path_param("mirror"))
        .await?;
    Ok(())
}

async fn resume(call: Call, (): ()) -> Result<()> {
    MirrorAdmin::new(call.agent.clone())
        .resume(call.path_param("mirror"), Gaps::Stop)
        .await?;
    Ok(())
}
