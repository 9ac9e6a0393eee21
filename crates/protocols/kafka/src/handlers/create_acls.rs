//! CreateAcls (30), versions 1 to 3: adds ACLs. A host may also be a network.

use std::sync::Arc;

use broker::access::{Acl, AclFilter, PatternTypeFilter, PolicyChange};
use broker::admin::ExecutionMode;
use wire::messages::create_acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};

use super::policy_fields::{apply_change_sets, ensure_authorization_enabled, parse_acl_filter};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Adds the requested ACLs, with one result for each.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: CreateAclsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let change_sets = request.creations.iter().map(|creation| {
        ensure_authorization_enabled(&broker)?;
        let enum_fields = [
            creation.resource_type,
            creation.resource_pattern_type,
            creation.operation,
            creation.permission_type,
        ];
        // An ACL has the same fields as a filter, so parse it as one and then reject wildcards.
        let acl = to_exact_acl(parse_acl_filter(
            enum_fields,
            [&creation.resource_name, &creation.principal, &creation.host].map(Some),
        )?);
        Ok(vec![PolicyChange::AddAcl(acl.ok_or_else(|| {
            ApiError::invalid_request("ANY and MATCH are only for filters.")
        })?)])
    });

    let change_sets = change_sets.collect();
    Reply::later(async move {
        let results = apply_change_sets(&broker, &context, change_sets, ExecutionMode::Apply)
            .await
            .into_iter();
        let results = results.map(|(error_code, error_message)| AclCreationResult {
            error_code,
            error_message,
        });
        context.encode_response(&CreateAclsResponse {
            results: results.collect(),
            ..Default::default()
        })
    })
}

/// Converts a filter that has an exact value in every field into the ACL that it selects. `None`
/// for any other filter.
fn to_exact_acl(filter: AclFilter) -> Option<Acl> {
    Some(Acl {
        kind: filter.kind?,
        name: filter.name?,
        is_prefix: match filter.name_match {
            PatternTypeFilter::Literal => false,
            PatternTypeFilter::Prefixed => true,
            // `Covering` is Kafka's pattern type MATCH.
            PatternTypeFilter::Any | PatternTypeFilter::Covering => return None,
        },
        principal: filter.principal?,
        host: filter.host?,
        action: filter.action?,
        allows: filter.allows?,
    })
}
