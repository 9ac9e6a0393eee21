//! DescribeAcls (29), versions 1 to 3: the ACLs that a filter selects, grouped by resource pattern.

use std::sync::Arc;

use broker::Broker;
use wire::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};

use super::policy_fields::{check_enforced, filter, types};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DescribeAclsRequest) -> Reply {
    let mut response = DescribeAclsResponse::default();
    let found = find(&shared.broker, &request).map(|found| response.resources = found);
    (response.error_code, response.error_message) = Fault::fields(found);
    Reply::Now(call.answer(&response))
}

/// Lists the ACLs that the request's filter selects, grouped by resource pattern.
fn find(broker: &Broker, it: &DescribeAclsRequest) -> Result<Vec<DescribeAclsResource>, Fault> {
    check_enforced(broker)?;
    let filter = filter(
        [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type],
        [&it.resource_name_filter, &it.principal_filter, &it.host_filter].map(Option::as_ref),
    )?;

    let mut resources: Vec<DescribeAclsResource> = Vec::new();
    for acl in broker.guard().policy().acls().iter().filter(|acl| filter.selects(acl)) {
        let resource_type = acl.kind.number();
        let (pattern_type, permission_type) = types(acl);
        let description = AclDescription {
            principal: acl.principal.as_str().into(),
            host: acl.host.as_str().into(),
            operation: acl.action.number(),
            permission_type,
        };

        let pattern = (resource_type, pattern_type, acl.name.as_str());
        match resources
            .last_mut()
            .filter(|it| (it.resource_type, it.pattern_type, it.resource_name.as_str()) == pattern)
        {
            Some(same) => same.acls.push(description),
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
