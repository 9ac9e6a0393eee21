//! ListGroups (16), versions 0 to 5: the groups this broker coordinates.
//!
//! Filters by state from version 4 (KIP-518) and by type from version 5 (KIP-848). While the broker
//! loads its groups, the response is an error, not a partial list.

use std::sync::Arc;

use broker::groups::ListFilter;
use wire::Str;
use wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use super::group_fields::text;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Lists the groups of this node's coordinator that pass the filters for state and type.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ListGroupsRequest) -> Reply {
    let words = |words: &[Str]| words.iter().map(|word| word.to_string()).collect();
    let filter = ListFilter {
        states: words(&request.states_filter),
        types: words(&request.types_filter),
        has_interests: false,
    };
    let groups = shared.broker.groups().clone();
    Reply::later(async move {
        let listed = groups.list(&filter).await;
        let error = listed.code();
        let groups = listed.unwrap_or_default();
        let groups = groups.iter().map(|group| ListedGroup {
            group_id: text(&group.group_id),
            protocol_type: text(group.protocol_type.as_deref().unwrap_or_default()),
            group_state: Str::from_static(group.state.as_str()),
            group_type: Str::from_static(group.group_type),
        });

        call.answer(&ListGroupsResponse {
            error_code: error.number(),
            groups: groups.collect(),
            ..ListGroupsResponse::default()
        })
    })
}
