//! ListGroups (16), versions 0 to 5: the groups this broker coordinates.
//!
//! Filters by state from version 4 (KIP-518) and by type from version 5 (KIP-848). While the broker
//! loads its groups, the response is an error, not a partial list.

use std::sync::Arc;

use broker::groups::ListFilter;
use wire::Str;
use wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use super::group_fields::to_wire_str;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Lists the groups of this node's coordinator that pass the filters for state and type.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ListGroupsRequest,
) -> Reply {
    let to_strings = |names: &[Str]| names.iter().map(|name| name.to_string()).collect();
    let filter = ListFilter {
        states: to_strings(&request.states_filter),
        types: to_strings(&request.types_filter),
        includes_subscriptions: false,
    };
    let groups = server.broker.groups().clone();
    Reply::later(async move {
        let listed = groups.list(&filter).await;
        let error = listed.error_code();
        let groups = listed.unwrap_or_default();
        let groups = groups.iter().map(|group| ListedGroup {
            group_id: to_wire_str(&group.group_id),
            protocol_type: to_wire_str(group.protocol_type.as_deref().unwrap_or_default()),
            group_state: Str::from_static(group.state.as_str()),
            group_type: Str::from_static(group.group_type),
        });

        context.encode_response(&ListGroupsResponse {
            error_code: error.number(),
            groups: groups.collect(),
            ..ListGroupsResponse::default()
        })
    })
}
