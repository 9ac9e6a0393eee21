//! ApiVersions (18), versions 0 to 5: what is served, and which features are on.
//!
//! Produce is advertised from 0 although 0 to 2 are rejected: older librdkafka stops compressing
//! otherwise (KAFKA-18659). The response header is version 0 in every version.
//!
//! Features are named as Kafka does, which leaves out those that can only be at level 0. The Java
//! producer raises its epoch with each transaction (KIP-890) if `transaction.version` is at
//! level 2.

use std::ops::RangeInclusive;

use broker::Feature;
use wire::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use wire::{ApiKey, ErrorCode, Str, WALSER};

use crate::server_state::ServerState;

/// Clients of earlier versions fail if the lowest level of a supported feature is 0.
const MIN_LEVEL_ZERO_SINCE: i16 = 4;

/// An API that the broker serves, with its versions.
#[derive(Clone, Debug)]
pub(crate) struct ServedApi {
    pub(crate) key: ApiKey,
    pub(crate) versions: RangeInclusive<i16>,
}

/// Builds the ApiVersions response with the supported APIs and features. It has an error if the
/// client's software name is invalid, or if the client expects another cluster or node.
pub(crate) fn build_response(
    server: &ServerState,
    version: i16,
    request: &ApiVersionsRequest,
    served_apis: &[ServedApi],
) -> ApiVersionsResponse {
    if !is_valid_software_name(&request.client_software_name)
        || !is_valid_software_name(&request.client_software_version)
    {
        return invalid_request_response();
    }

    let image = server.broker.image();
    // A client may name the cluster and node that it means to reach, in case another node has taken
    // over the address (KIP-1242).
    match (request.cluster_id.as_deref(), request.node_id) {
        (None, -1) => {}
        (None, _) | (_, -1) => return invalid_request_response(),
        (Some(cluster), node)
            if cluster == image.cluster_id() && node == server.broker.node_id().0 => {}
        _ => return error_response(ErrorCode::RebootstrapRequired),
    }

    let supported = Feature::ALL.into_iter().map(|feature| SupportedFeatureKey {
        name: Str::from_static(feature.name()),
        min_version: *feature.levels().start(),
        max_version: *feature.levels().end(),
    });
    let finalized = Feature::ALL.into_iter().map(|feature| FinalizedFeatureKey {
        name: Str::from_static(feature.name()),
        max_version_level: feature.level(&image),
        min_version_level: feature.level(&image),
    });
    // Walser's own clients learn from this pseudo-feature that the broker is Walser, and what it
    // supports.
    let walser_feature = (&*request.client_software_name == WALSER).then(|| FinalizedFeatureKey {
        name: Str::from_static(WALSER),
        max_version_level: broker::read::STORED_ISOLATION_FEATURE_LEVEL,
        min_version_level: 1,
    });
    ApiVersionsResponse {
        error_code: ErrorCode::None.number(),
        api_keys: advertised_apis(served_apis),
        supported_features: supported
            .filter(|key| key.min_version > 0 || version >= MIN_LEVEL_ZERO_SINCE)
            .collect(),
        finalized_features: finalized
            .filter(|key| key.max_version_level > 0)
            .chain(walser_feature)
            .collect(),
        finalized_features_epoch: image.feature_epoch(),
        ..ApiVersionsResponse::default()
    }
}

/// The response to an unknown version. It has version 0, and only lists ApiVersions itself.
pub(crate) fn unsupported_version_response(served_apis: &[ServedApi]) -> ApiVersionsResponse {
    let api_keys = advertised_apis(served_apis)
        .into_iter()
        .filter(|api| api.api_key == ApiKey::ApiVersions.number())
        .collect();
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion.number(),
        api_keys,
        ..ApiVersionsResponse::default()
    }
}

/// The response to a request that cannot be decoded or has an invalid client name.
pub(crate) fn invalid_request_response() -> ApiVersionsResponse {
    error_response(ErrorCode::InvalidRequest)
}

fn error_response(error: ErrorCode) -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code: error.number(),
        ..ApiVersionsResponse::default()
    }
}

/// The APIs and versions to advertise to clients, sorted by key.
fn advertised_apis(served_apis: &[ServedApi]) -> Vec<ApiVersion> {
    // Envelope is internal. Produce is advertised from version 0, or older librdkafka stops
    // compressing (KAFKA-18659).
    let for_clients = served_apis.iter().filter(|api| api.key != ApiKey::Envelope);
    let mut keys: Vec<ApiVersion> = for_clients
        .map(|api| ApiVersion {
            api_key: api.key.number(),
            min_version: if api.key == ApiKey::Produce {
                0
            } else {
                *api.versions.start()
            },
            max_version: *api.versions.end(),
        })
        .collect();
    keys.sort_by_key(|key| key.api_key);
    keys
}

/// Whether a client's name or version is valid (KIP-511). Both are empty before version 3.
fn is_valid_software_name(name: &str) -> bool {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    name.is_empty()
        || (name.chars().all(is_allowed_char)
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.ends_with(|c: char| c.is_ascii_alphanumeric()))
}
