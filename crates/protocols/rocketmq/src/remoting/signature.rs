//! Checks the signature of a request.
//!
//! It covers the values of the fields and the body, but no time and no request code. So an
//! eavesdropper can use it again. Only TLS prevents that.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use broker::security::{Caller, ConnectionInfo, LoginError, SecurityGuard};

use super::error::{Code, Result};
use super::frame::Request;

const SIGNATURE: &str = "Signature";

/// Java's client adds this field after it has signed, up to `UNSIGNED_FIELD_LAST_VERSION`.
const UNSIGNED_FIELD: &str = "_UNIQUE_KEY_QUERY";
/// RocketMQ 4.9.3.
const UNSIGNED_FIELD_LAST_VERSION: i32 = 399;

/// Authenticates a request by its signature, which covers its field values, sorted by name, and its
/// body.
pub(crate) async fn authenticate(
    auth: &SecurityGuard,
    connection_info: ConnectionInfo,
    request: &Request,
) -> Result<Caller> {
    let (Some(user), Some(signature)) = (
        request.fields.get("AccessKey"),
        request.fields.get(SIGNATURE),
    ) else {
        return Err(
            Code::Forbidden.with_message("this broker needs an access key and a secret key")
        );
    };

    // Go's client and older Java clients each leave one field out of the signature.
    let is_signed = |name: &str| {
        name != SIGNATURE
            && (name != "SecurityToken" || request.language != "GO")
            && (name != UNSIGNED_FIELD || request.version > UNSIGNED_FIELD_LAST_VERSION)
    };
    let mut fields: Vec<_> = request
        .fields
        .iter()
        .filter(|(name, _)| is_signed(name))
        .collect();
    fields.sort_unstable();

    let parts: Vec<_> = fields
        .iter()
        .map(|(_, value)| value.as_bytes())
        .chain([&*request.body])
        .collect();
    let signature = BASE64_STANDARD.decode(signature).unwrap_or_default();
    auth.log_in_signed(user, &parts.concat(), &signature, connection_info)
        .await
        .map_err(|error| match error {
            LoginError::TooWeak(requirement) => Code::Forbidden.with_message(requirement),
            LoginError::Failed(_) => {
                Code::Forbidden.with_message("the access key or the secret key is wrong")
            }
        })
}
