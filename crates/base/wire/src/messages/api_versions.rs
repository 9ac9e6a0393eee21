//! ApiVersions (18), versions 0 to 5: the APIs and versions that this node supports. The first
//! request of a connection.
//!
//! Every version must get a response. For an unknown version, that is a version 0 response with
//! `UnsupportedVersion` and the supported range of this API. The response header never has tags.
//!
//! | version | changes |
//! |---|---|
//! | 1 | throttle time |
//! | 3 | flexible; the client's name and version (KIP-511); features (KIP-584) |
//! | 4 | also lists features with a minimum version of 0 |
//! | 5 | the cluster and node that the client means to reach (KIP-1242) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ApiVersions, versions = "0-5", flexible = "3+")]
pub struct ApiVersionsRequest {
    #[field(versions = "3+", ignorable)]
    pub client_software_name: Str,
    #[field(versions = "3+", ignorable)]
    pub client_software_version: Str,
    #[field(versions = "5+", ignorable)]
    pub cluster_id: Option<Str>,
    /// -1 if the client does not know it.
    #[field(versions = "5+", default = -1, ignorable)]
    pub node_id: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ApiVersions, versions = "0-5", flexible = "3+")]
pub struct ApiVersionsResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub api_keys: Vec<ApiVersion>,
    /// How long the client is throttled because of a quota, in milliseconds.
    #[field(versions = "1+", ignorable)]
    pub throttle_time_ms: i32,
    /// The features that this node supports.
    #[field(versions = "3+", ignorable, tag = 0)]
    pub supported_features: Vec<SupportedFeatureKey>,
    /// -1 if unknown.
    #[field(versions = "3+", default = -1, ignorable, tag = 1)]
    pub finalized_features_epoch: i64,
    /// The feature levels that the cluster has finalized.
    #[field(versions = "3+", ignorable, tag = 2)]
    pub finalized_features: Vec<FinalizedFeatureKey>,
    #[field(versions = "3+", ignorable, tag = 3)]
    pub zk_migration_ready: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ApiVersion {
    pub api_key: i16,
    pub min_version: i16,
    pub max_version: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct SupportedFeatureKey {
    pub name: Str,
    pub min_version: i16,
    pub max_version: i16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FinalizedFeatureKey {
    pub name: Str,
    pub max_version_level: i16,
    pub min_version_level: i16,
}
