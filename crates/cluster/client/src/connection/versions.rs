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
    pub fn of(&self, key: ApiKey) -> Option<RangeInclusive<i16>> {
        self.apis.get(&key.number()).map(|&(min, max)| min..=max)
    }

    /// The finalized level of a feature.
    #[must_use]
    pub fn feature(&self, name: &str) -> Option<i16> {
        self.features.get(name).copied()
    }

    /// The highest version in `ours` that the node supports. `Err` has the node's own range, or `None` if it lacks the API.
    pub(super) fn common(
        &self,
        key: ApiKey,
        ours: &RangeInclusive<i16>,
    ) -> Result<i16, Option<(i16, i16)>> {
        let theirs = self.apis.get(&key.number()).copied().ok_or(None)?;
        let (min, max) = theirs;
        let highest = max.min(*ours.end());
        if highest < min || highest < *ours.start() { Err(Some(theirs)) } else { Ok(highest) }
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

/// Asks the node for its API versions, and repeats the request in a lower version if the node refuses ours.
pub(super) async fn negotiate(link: &Link, within: Duration) -> Result<Versions, ClientError> {
    let request = ApiVersionsRequest {
        client_software_name: Str::from_static(wire::WALSER),
        client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    let mut version = *ApiVersionsRequest::VERSIONS.end();
    loop {
        let frame =
            link.exchange(&request, version, within).await.map_err(|error| match error {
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
        let response = decode(link, frame, version)?;
        match ErrorCode::from_wire(response.error_code) {
            ErrorCode::None => return Ok(Versions::from_wire(&response)),
            ErrorCode::UnsupportedVersion if version > 0 => {
                let theirs = Versions::from_wire(&response);
                let ours = 0..=version - 1;
                version = theirs.common(ApiKey::ApiVersions, &ours).unwrap_or(0);
            }
            code => {
                return Err(ClientError::broker("ApiVersions", &*link.address, code, None));
            }
        }
    }
}

/// Decodes a response in `version`, or a refusal of that version, which is always in version 0.
fn decode(link: &Link, frame: Bytes, version: i16) -> Result<ApiVersionsResponse, ClientError> {
    let not_kafka = |error: wire::DecodeError| ClientError::NotKafka {
        address: link.address.to_string(),
        reason: error.to_string(),
    };
    let mut body = frame;
    frame::decode_response_header(&mut body, ApiKey::ApiVersions, version).map_err(not_kafka)?;
    let refused = body.first_chunk() == Some(&ErrorCode::UnsupportedVersion.number().to_be_bytes());
    let version = if refused { 0 } else { version };
    ApiVersionsResponse::decode_exact(body, version).map_err(not_kafka)
}
