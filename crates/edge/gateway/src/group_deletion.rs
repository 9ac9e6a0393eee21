//! Forwards the deletion of a group to its coordinator.
//!
//! Kafka's request cannot carry the requester's login. The controller needs it, to reject the
//! deletion of the group's settings and retry topic once that login has ended.

use std::sync::Arc;

use broker::access::Login;
use broker::groups::GroupError;
use broker::{Broker, SubmitMode};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Kind, Result, not_found, unavailable};

/// Deletes a group. The sender has authorized that, and audits it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeleteGroupAs {
    pub group: String,
    /// `None` if the requester has not logged in as a user.
    pub login: Option<Login>,
}
link::request!(DeleteGroupAs, "gateway.delete_group", Write, Background => Result<()>);

impl DeleteGroupAs {
    /// Deletes the group at this node, which has to be its coordinator.
    pub(crate) async fn handle(self, broker: Arc<Broker>) -> Result<()> {
        let DeleteGroupAs { group, login } = self;
        if let Some(login) = &login {
            let check_result = login.check(broker.image().policy());
            check_result.map_err(|error| Kind::Denied.error(error))?;
        }

        let mode = SubmitMode::apply_for(login.as_ref());
        // In a task of its own, so that the request's deadline does not leave a part of the group.
        let deletion = env::spawn(async move {
            let outcome = broker.drivers().delete_group(group.clone(), &mode).await;
            outcome.map_err(|error| to_gateway_error(error, &group))
        });
        deletion.await.map_err(unavailable)?
    }
}

fn to_gateway_error(error: GroupError, group: &str) -> Error {
    match error {
        GroupError::GroupIdNotFound => not_found("group", group),
        GroupError::NonEmptyGroup => {
            Kind::Conflict.error(format_args!("The group '{group}' still has members."))
        }
        GroupError::NotCoordinator
        | GroupError::CoordinatorNotAvailable
        | GroupError::CoordinatorLoadInProgress => unavailable(error),
        GroupError::UnknownServerError => Kind::Failed.error(error),
        _ => Kind::Invalid.error(error),
    }
}
