//! UpdateFeatures (57), versions 0 to 2: raises or lowers the feature levels of the cluster
//! (KIP-584). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | upgrade type, validation only (KIP-778) |
//! | 2 | no results per feature (KIP-1022) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UpdateFeatures, versions = "0-2", flexible = "0+")]
pub struct UpdateFeaturesRequest {
    #[field(default = 60_000)]
    pub timeout_ms: i32,
    pub feature_updates: Vec<FeatureUpdateKey>,
    /// Validate without changing anything.
    #[field(versions = "1+")]
    pub validate_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct FeatureUpdateKey {
    pub feature: Str,
    /// A value below 1 removes the feature.
    pub max_version_level: i16,
    #[field(versions = "0")]
    pub allow_downgrade: bool,
    /// 1 upgrade, 2 safe downgrade, 3 unsafe downgrade, which may lose metadata.
    #[field(versions = "1+", default = 1)]
    pub upgrade_type: i8,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = UpdateFeatures, versions = "0-2", flexible = "0+")]
pub struct UpdateFeaturesResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    #[field(versions = "0-1", ignorable)]
    pub results: Vec<UpdatableFeatureResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct UpdatableFeatureResult {
    pub feature: Str,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
}
