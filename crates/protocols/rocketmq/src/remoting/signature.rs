//! Checks the signature of a request.
//!
//! It covers the values of the fields and the body, but no time and no request code. So an eavesdropper can use
//! it again. Only TLS prevents that.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use broker::security::{Caller, Entrance, Guard, TurnedAway};

use super::frame::Request;
use super::refusal::{Code, Result};

const SIGNATURE: &str = "Signature";

/// Java's client adds this field after it has signed, up to this version, which is 4.9.3.
const UNSIGNED: (&str, i32) = ("_UNIQUE_KEY_QUERY", 399);

/// Authenticates a request by its signature, which covers its field values, sorted by name, and its body.
pub(crate) async fn identify(
    guard: &Guard,
    entrance: Entrance,
    request: &Request,
) -> Result<Caller> {
    let (Some(user), Some(signature)) =
        (request.fields.get("AccessKey"), request.fields.get(SIGNATURE))
    else {
        return Err(Code::Forbidden.because("this broker needs an access key and a secret key"));
    };

    let is_signed = |name: &str| {
        name != SIGNATURE
            && (name != "SecurityToken" || request.language != "GO")
            && (name != UNSIGNED.0 || request.version > UNSIGNED.1)
    };
    let mut fields: Vec<_> = request.fields.iter().filter(|it| is_signed(it.0)).collect();
    fields.sort_unstable();

    let parts: Vec<_> = fields.iter().map(|it| it.1.as_bytes()).chain([&*request.body]).collect();
    let signature = BASE64_STANDARD.decode(signature).unwrap_or_default();
    guard.log_in_signed(user, &parts.concat(), &signature, entrance).await.map_err(
        |why| match why {
            TurnedAway::TooWeak(lack) => Code::Forbidden.because(lack),
            TurnedAway::Failed(_) => {
                Code::Forbidden.because("the access key or the secret key is wrong")
            }
        },
    )
}
