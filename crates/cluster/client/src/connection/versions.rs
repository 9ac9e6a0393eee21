//! The API versions and features of a node, read from its ApiVersions response.
//!
//! The first request uses our newest version. A node that does not support it answers in version 0
//! with `UnsupportedVersion`, and a recent one adds the range it supports. The request is then
//! repeated in the newest version that both sides support.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use wire::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use wire::{ApiKey, ErrorCode, Message, Str, frame};

use super::link::Link;
use crate::error::ClientError;

/// API versions and features of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    apis: BTreeMap<i16, (i16, i16)>,
    features: BTreeMap<String, i16>,
}

impl Versions {
    /// The versions of an API that the node supports.
    #[must_use]
    pub fn range_of(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.apis.get(&key.number()).map(|&(min, max)| min..=max)
    }

    /// The finalized level of a feature.
    #[must_use]
    pub fn feature(&self, name: &str) -> Option<i16> {
        self.features.get(name).copied()
    }

    /// The highest version in `client_versions` that the broker supports. `Err` has the broker's
    /// range, or `None` if it lacks the API.
    pub(super) fn highest_common(
        &self,
        key: ApiKey,
        client_versions: &RangeInclusive<i16>,
    ) -> Result<i16, Option<(i16, i16)>> {
        let broker_versions = self.apis.get(&key.number()).copied().ok_or(None)?;
        let (min, max) = broker_versions;
        let highest = max.min(*client_versions.end());
        if highest < min || highest < *client_versions.start() {
            Err(Some(broker_versions))
        } else {
            Ok(highest)
        }
    }

    /// Collects a broker's version range for each API, and the level of each finalized feature.
    fn from_wire(response: &ApiVersionsResponse) -> Self {
        let apis = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        let features = response
            .finalized_features
            .iter()
            .map(|feature| (feature.name.to_string(), feature.max_version_level))
            .collect();
        Versions { apis, features }
    }
}

/// Requests the broker's API versions, and repeats the request in a lower version if the broker
/// rejects ours.
pub(super) async fn negotiate(link: &Link, timeout: Duration) -> Result<Versions, ClientError> {
    let request = ApiVersionsRequest {
        client_software_name: Str::from_static(wire::WALSER),
        client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    let mut version = *ApiVersionsRequest::VERSIONS.end();
    loop {
        let frame =
            link.round_trip(&request, version, timeout).await.map_err(|error| match error {
                // With TLS 1.3, a server judges the client's certificate after the handshake.
                ClientError::ConnectionLost { address, reason } if link.has_tls => ClientError::Tls {
                    address,
                    kind: std::io::ErrorKind::InvalidData,
                    reason: format!(
                        "{reason}. It may need a client certificate, or refuse this one; its audit log says why"
                    ),
                },
                // A service that is not a broker closes the connection on bytes it does not
                // understand.
                ClientError::ConnectionLost { address, reason } => {
                    ClientError::NotKafka { address, reason }
                }
                other => other,
            })?;
        let response = decode_api_versions(link, frame, version)?;
        match ErrorCode::from_wire(response.error_code) {
            ErrorCode::None => return Ok(Versions::from_wire(&response)),
            ErrorCode::UnsupportedVersion if version > 0 => {
                let broker_versions = Versions::from_wire(&response);
                let lower_versions = 0..=version - 1;
                version = broker_versions
                    .highest_common(ApiKey::ApiVersions, &lower_versions)
                    // If the broker has not listed its versions, fall back on version 0.
                    .unwrap_or(0);
            }
            code => {
                return Err(ClientError::broker(
                    "ApiVersions",
                    &*link.address,
                    code,
                    None,
                ));
            }
        }
    }
}

/// Decodes an ApiVersions response in `version`. A response with `UnsupportedVersion` is always in
/// version 0. Bytes that cannot be decoded mean that the peer is no Kafka broker.
fn decode_api_versions(
    link: &Link,
    frame: Bytes,
    version: i16,
) -> Result<ApiVersionsResponse, ClientError> {
    let not_kafka = |error: wire::DecodeError| ClientError::NotKafka {
        address: link.address.to_string(),
        reason: error.to_string(),
    };
    let mut body = frame;
    frame::decode_response_header(&mut body, ApiKey::ApiVersions, version).map_err(not_kafka)?;
    let is_unsupported =
        body.first_chunk() == Some(&ErrorCode::UnsupportedVersion.number().to_be_bytes());
    let version = if is_unsupported { 0 } else { version };
    ApiVersionsResponse::decode_exact(body, version).map_err(not_kafka)
}
