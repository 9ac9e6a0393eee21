//! DeleteAcls (31), versions 1 to 3: removes the ACLs that filters select. The response lists each ACL under the first filter
//! that matches.

use std::sync::Arc;

use broker::access::{Acl, Change};
use wire::messages::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};

use super::policy_fields::{change, check_enforced, filter, types};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Deletes the ACLs that each filter selects, and lists them. An ACL that several filters select is listed under the first.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DeleteAclsRequest) -> Reply {
    let broker = shared.broker.clone();
    let filters = request.filters.iter().map(|it| {
        check_enforced(&broker)?;
        filter(
            [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type],
            [&it.resource_name_filter, &it.principal_filter, &it.host_filter].map(Option::as_ref),
        )
    });

    let filters: Vec<_> = filters.collect();
    Reply::later(async move {
        // Read the newest policy, so that an ACL that was just added through another node does not survive.
        let policy = broker.accounts().newest_policy().await.map_err(|error| Fault::of(&error));
        let mut unselected: Vec<&Acl> =
            policy.iter().flat_map(|policy| policy.acls().iter()).collect();
        let mut items = Vec::new();
        let mut shown = Vec::new();
        for filter in filters {
            let filter = policy.clone().and(filter);
            let selected = filter.map(|it| {
                unselected.extract_if(.., |acl| it.selects(acl)).cloned().collect::<Vec<_>>()
            });
            shown.push(selected.iter().flatten().map(show).collect());
            items.push(selected.map(|acls| acls.into_iter().map(Change::RemoveAcl).collect()));
        }

        let results = change(&broker, &call, items).await.into_iter().zip(shown);
        let results = results.map(|((error_code, error_message), matching_acls)| {
            DeleteAclsFilterResult { error_code, error_message, matching_acls }
        });
        call.answer(&DeleteAclsResponse { filter_results: results.collect(), ..Default::default() })
    })
}

fn show(acl: &Acl) -> DeleteAclsMatchingAcl {
    let (pattern_type, permission_type) = types(acl);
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
