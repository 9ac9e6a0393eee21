//! DescribeAcls (29), versions 1 to 3: lists the access control entries that match a filter.
//!
//! | version | changes |
//! |---|---|
//! | 1 | pattern types (KIP-290) |
//! | 2 | flexible |
//! | 3 | users as a resource (KIP-373) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeAcls, versions = "1-3", flexible = "2+")]
pub struct DescribeAclsRequest {
    /// 1 any, 2 topic, 3 group, 4 cluster, 5 transactional id, 6 delegation token, 7 user.
    pub resource_type_filter: i8,
    /// `None` matches any.
    pub resource_name_filter: Option<Str>,
    /// 1 any, 2 all patterns that match the name, 3 literal, 4 prefixed.
    #[field(default = 3)]
    pub pattern_type_filter: i8,
    /// `None` matches any.
    pub principal_filter: Option<Str>,
    /// `None` matches any.
    pub host_filter: Option<Str>,
    /// 1 matches any; other values as in [`CreateAclsRequest`](super::CreateAclsRequest).
    pub operation: i8,
    /// 1 any, 2 deny, 3 allow.
    pub permission_type: i8,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeAcls, versions = "1-3", flexible = "2+")]
pub struct DescribeAclsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    pub resources: Vec<DescribeAclsResource>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribeAclsResource {
    /// 2 topic, 3 group, 4 cluster, 5 transactional id, 6 delegation token, 7 user.
    pub resource_type: i8,
    pub resource_name: Str,
    /// 3 literal, 4 prefixed.
    #[field(default = 3)]
    pub pattern_type: i8,
    pub acls: Vec<AclDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct AclDescription {
    /// Prefixed with its type, as in `User:alice`.
    pub principal: Str,
    /// `*` matches all hosts.
    pub host: Str,
    /// As in [`CreateAclsRequest`](super::CreateAclsRequest).
    pub operation: i8,
    /// 2 deny, 3 allow.
    pub permission_type: i8,
}
