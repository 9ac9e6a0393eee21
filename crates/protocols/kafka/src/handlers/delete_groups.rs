//! DeleteGroups (42), versions 0 to 3: deletes groups without members, with their offsets.
//!
//! Unlike in Kafka, a group's settings end with it too.
//!
//! If a group is named twice, the response has it once, as in Kafka.

use std::collections::HashSet;
use std::sync::Arc;

use broker::admin::{DeleteGroup, ExecutionMode};
use wire::Str;
use wire::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Deletes each requested group. A group that is named twice gets one result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DeleteGroupsRequest,
) -> Reply {
    let mut seen = HashSet::new();
    let names = request
        .groups_names
        .iter()
        .filter(|name| seen.insert(name.as_str()));
    let names: Vec<String> = names.map(|name| name.to_string()).collect();
    let broker = server.broker.clone();
    Reply::later(async move {
        let mut results = Vec::with_capacity(names.len());
        for group_id in names {
            let name = Str::from(&group_id);
            let outcome = context
                .execute_one_admin(&broker, DeleteGroup(group_id), ExecutionMode::Apply)
                .await;
            results.push(DeletableGroupResult {
                group_id: name,
                error_code: outcome.error_code().number(),
                error_message: outcome.err().map(|error| error.to_string().into()),
            });
        }
        context.encode_response(&DeleteGroupsResponse {
            results,
            ..DeleteGroupsResponse::default()
        })
    })
}
