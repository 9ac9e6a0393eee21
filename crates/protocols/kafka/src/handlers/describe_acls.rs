//! DescribeAcls (29), versions 1 to 3: the ACLs that a filter selects, grouped by resource pattern.

use std::sync::Arc;

use broker::Broker;
use wire::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};

use super::policy_fields::{
    ensure_authorization_enabled, parse_acl_filter, pattern_and_permission_types,
};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Responds with the ACLs that the request's filter selects.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeAclsRequest,
) -> Reply {
    let mut response = DescribeAclsResponse::default();
    let outcome = find_matching_acls(&server.broker, &request)
        .map(|resources| response.resources = resources);
    (response.error_code, response.error_message) = ApiError::response_fields(outcome);
    Reply::Now(context.encode_response(&response))
}

/// Lists the ACLs that the request's filter selects, grouped by resource pattern.
fn find_matching_acls(
    broker: &Broker,
    request: &DescribeAclsRequest,
) -> Result<Vec<DescribeAclsResource>, ApiError> {
    ensure_authorization_enabled(broker)?;
    let filter = parse_acl_filter(
        [
            request.resource_type_filter,
            request.pattern_type_filter,
            request.operation,
            request.permission_type,
        ],
        [
            &request.resource_name_filter,
            &request.principal_filter,
            &request.host_filter,
        ]
        .map(Option::as_ref),
    )?;

    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    for acl in broker
        .guard()
        .policy()
        .acls()
        .iter()
        .filter(|acl| filter.matches(acl))
    {
        let resource_type = acl.kind.number();
        let (pattern_type, permission_type) = pattern_and_permission_types(acl);
        let description = AclDescription {
            principal: acl.principal.as_str().into(),
            host: acl.host.as_str().into(),
            operation: acl.action.number(),
            permission_type,
        };

        let pattern = (resource_type, pattern_type, acl.name.as_str());
        // The policy lists the ACLs of one resource pattern one after another.
        match resources.last_mut().filter(|last| {
            (
                last.resource_type,
                last.pattern_type,
                last.resource_name.as_str(),
            ) == pattern
        }) {
            Some(resource) => resource.acls.push(description),
            None => resources.push(DescribeAclsResource {
                resource_type,
                resource_name: acl.name.as_str().into(),
                pattern_type,
                acls: vec![description],
            }),
        }
    }
    Ok(resources)
}
