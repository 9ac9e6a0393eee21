//! CreateAcls (30), versions 1 to 3: adds ACLs. A host may also be a network.

use std::sync::Arc;

use broker::access::{Acl, AclFilter, Change, NameFilter};
use wire::messages::create_acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};

use super::policy_fields::{change, check_enforced, filter};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Adds the requested ACLs, with one result for each.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: CreateAclsRequest) -> Reply {
    let broker = shared.broker.clone();
    let items = request.creations.iter().map(|creation| {
        check_enforced(&broker)?;
        let numbers = [
            creation.resource_type,
            creation.resource_pattern_type,
            creation.operation,
            creation.permission_type,
        ];
        let acl = exact(filter(
            numbers,
            [&creation.resource_name, &creation.principal, &creation.host].map(Some),
        )?);
        Ok(vec![Change::AddAcl(
            acl.ok_or_else(|| Fault::invalid_request("ANY and MATCH are only for filters."))?,
        )])
    });

    let items = items.collect();
    Reply::later(async move {
        let results = change(&broker, &call, items).await.into_iter();
        let results = results
            .map(|(error_code, error_message)| AclCreationResult { error_code, error_message });
        call.answer(&CreateAclsResponse { results: results.collect(), ..Default::default() })
    })
}

/// Converts a filter that has an exact value in every field into the ACL that it selects. `None` for any other filter.
fn exact(filter: AclFilter) -> Option<Acl> {
    Some(Acl {
        kind: filter.kind?,
        name: filter.name?,
        is_prefix: match filter.by {
            NameFilter::Literal => false,
            NameFilter::Prefixed => true,
            NameFilter::Any | NameFilter::Covering => return None,
        },
        principal: filter.principal?,
        host: filter.host?,
        action: filter.action?,
        allows: filter.allows?,
    })
}
