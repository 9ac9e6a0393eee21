//! The operator of a second cluster, who mirrors the first and promotes the copy at the end.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use gateway::admin::{self, AdminRequest};
use mirror::{Choice, MirrorRequest, MirrorStage, Status};
use serde::de::DeserializeOwned;

use super::clients::Clients;
use super::connection::retry;
use crate::history;
use crate::plan::{MIRROR_NAME, Site};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn create(clients: &Clients) -> Result<Status> {
    let choice = Choice {
        topics: vec!["orders".to_owned(), "payments".to_owned()],
        ..Choice::default()
    };
    send_admin_request(
        clients,
        MirrorRequest::Create(MIRROR_NAME.to_owned(), MIRROR_NAME.to_owned(), choice),
    )
    .await
}

/// Promotes the mirror to an independent cluster, and retries until its status shows that.
pub(super) async fn promote(clients: &Clients) {
    retry("the promotion", || async {
        let mirrors: Vec<Status> = send_admin_request(clients, MirrorRequest::Status(None)).await?;
        let status = &mirrors[0];
        if status.stage == MirrorStage::Copying {
            send_admin_request::<Status>(
                clients,
                MirrorRequest::Promote(MIRROR_NAME.to_owned(), false),
            )
            .await?;
        }
        ensure!(status.stage == MirrorStage::Promoted, "{status:?}");
        Ok(())
    })
    .await;
    history::increment("promotions");
}

async fn send_admin_request<T: DeserializeOwned>(
    clients: &Clients,
    request: MirrorRequest,
) -> Result<T> {
    let cluster = clients.connect(Site::Mirror).await;
    let response = cluster
        .connect_to_any()
        .await?
        .send_node_request(request.encode(), REQUEST_TIMEOUT)
        .await?;
    admin::decode_response(&response).map_err(|error| anyhow!("{}", error.message))
}
