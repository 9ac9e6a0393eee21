//! The operator of a second cluster, who mirrors the first and promotes the copy at the end.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use gateway::admin::{self, AdminRequest};
use mirror::{Choice, MirrorRequest, Stage, Status};
use serde::de::DeserializeOwned;

use super::Clients;
use super::line::retry;
use crate::history;
use crate::plan::{SOURCE, Site};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

pub(super) async fn create(clients: &Clients) -> Result<Status> {
    let choice =
        Choice { topics: vec!["orders".to_owned(), "payments".to_owned()], ..Choice::default() };
    ask(clients, MirrorRequest::Create(SOURCE.to_owned(), SOURCE.to_owned(), choice)).await
}

pub(super) async fn promote(clients: &Clients) {
    retry("the promotion", || async {
        let mirrors: Vec<Status> = ask(clients, MirrorRequest::Status(None)).await?;
        let status = &mirrors[0];
        if status.stage == Stage::Copying {
            ask::<Status>(clients, MirrorRequest::Promote(SOURCE.to_owned(), false)).await?;
        }
        ensure!(status.stage == Stage::Promoted, "{status:?}");
        Ok(())
    })
    .await;
    history::count("promotions");
}

async fn ask<T: DeserializeOwned>(clients: &Clients, request: MirrorRequest) -> Result<T> {
    let cluster = clients.connect(Site::Mirror).await;
    let answer = cluster.any().await?.ask_node(request.encode(), ANSWER_WITHIN).await?;
    admin::read(&answer).map_err(|error| anyhow!("{}", error.message))
}
