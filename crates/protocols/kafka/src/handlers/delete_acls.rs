//! DeleteAcls (31), versions 1 to 3: removes the ACLs that filters select. The response lists each
//! ACL under the first filter that matches.

use std::sync::Arc;

use broker::access::{Acl, PolicyChange};
use broker::admin::ExecutionMode;
use wire::messages::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};

use super::policy_fields::{
    apply_change_sets, ensure_authorization_enabled, parse_acl_filter, pattern_and_permission_types,
};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Deletes the ACLs that each filter selects, and lists them. An ACL that several filters select is
/// listed under the first.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DeleteAclsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let filters = request.filters.iter().map(|requested| {
        ensure_authorization_enabled(&broker)?;
        parse_acl_filter(
            [
                requested.resource_type_filter,
                requested.pattern_type_filter,
                requested.operation,
                requested.permission_type,
            ],
            [
                &requested.resource_name_filter,
                &requested.principal_filter,
                &requested.host_filter,
            ]
            .map(Option::as_ref),
        )
    });

    let filters: Vec<_> = filters.collect();
    Reply::later(async move {
        // Read the newest policy, so that an ACL that was just added through another node does not
        // survive.
        let policy = broker
            .accounts()
            .newest_policy()
            .await
            .map_err(|error| ApiError::from_error(&error));
        let mut remaining_acls: Vec<&Acl> = policy
            .iter()
            .flat_map(|policy| policy.acls().iter())
            .collect();
        let mut change_sets = Vec::new();
        let mut matching_acls_by_filter = Vec::new();
        for filter in filters {
            let filter = policy.clone().and(filter);
            let selected = filter.map(|acl_filter| {
                remaining_acls
                    .extract_if(.., |acl| acl_filter.matches(acl))
                    .cloned()
                    .collect::<Vec<_>>()
            });
            matching_acls_by_filter.push(selected.iter().flatten().map(to_matching_acl).collect());
            change_sets
                .push(selected.map(|acls| acls.into_iter().map(PolicyChange::RemoveAcl).collect()));
        }

        let results = apply_change_sets(&broker, &context, change_sets, ExecutionMode::Apply)
            .await
            .into_iter()
            .zip(matching_acls_by_filter);
        let results =
            results.map(
                |((error_code, error_message), matching_acls)| DeleteAclsFilterResult {
                    error_code,
                    error_message,
                    matching_acls,
                },
            );
        context.encode_response(&DeleteAclsResponse {
            filter_results: results.collect(),
            ..Default::default()
        })
    })
}

fn to_matching_acl(acl: &Acl) -> DeleteAclsMatchingAcl {
    let (pattern_type, permission_type) = pattern_and_permission_types(acl);
    DeleteAclsMatchingAcl {
        resource_type: acl.kind.number(),
        resource_name: acl.name.as_str().into(),
        pattern_type,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.action.number(),
        permission_type,
        ..Default::default()
    }
}
