//! Checks the signature of a request.
//!
//! Clients sign only their time of day, so a signature can be used again by whoever sees it. Only
//! TLS prevents that. Every new signature is checked, because a proxy may send the calls of many
//! clients on one connection.

use broker::security::{Caller, LoginError};
use hyper::HeaderMap;
use subtle::ConstantTimeEq;

use crate::call::header;
use crate::peer::{GrpcConnection, VerifiedSignature};
use crate::status::{Code, Result};

/// Several clients send their local time as if it were UTC, so only the date can be checked.
const SKEW_MS_MAX: u64 = 2 * 24 * 3_600_000;

impl GrpcConnection {
    /// Authenticates a call by its signature. Skips the check if the headers equal those of the
    /// last valid call.
    pub(crate) async fn authenticate(&self, headers: &HeaderMap) -> Result<Caller> {
        let gateway = &self.server.gateway;
        let auth = self.server.gateway.guard();
        // No listener requires authentication.
        if auth.is_auth_disabled() {
            return Ok(auth.anonymous(self.info.address));
        }

        let authorization = header(headers, "authorization");
        let time = header(headers, "x-mq-date-time");
        if let Some(last) = &*self.last_signature.lock()
            && bool::from(
                last.authorization
                    .as_bytes()
                    .ct_eq(authorization.as_bytes()),
            )
            && last.time == time
            && auth.is_login_current(&last.caller)
        {
            return Ok(last.caller.clone());
        }

        let Some((user, signature)) = parse_authorization(authorization) else {
            return Err(
                Code::Unauthorized.with_message("this broker needs an access key and a secret key")
            );
        };

        // Several clients send their local time as if it were UTC, so only the date is checked.
        let is_recent = noon_ms(time)
            .is_some_and(|ms| ms.abs_diff(gateway.env().clock.wall_ms()) < SKEW_MS_MAX);
        Code::Unauthorized.ensure(
            is_recent,
            "the date of the request is wrong; check the client's clock",
        )?;

        let caller = auth
            .log_in_signed(user, time.as_bytes(), &signature, self.info)
            .await;
        let caller = caller.map_err(|error| match error {
            LoginError::TooWeak(requirement) => {
                Code::Unauthorized.with_message(requirement.to_string())
            }
            LoginError::Failed(_) => {
                Code::Unauthorized.with_message("the access key or the secret key is wrong")
            }
        })?;

        // Close the connection when these credentials are revoked.
        self.revocation.lock().watch(auth, &caller);
        // If the user has too many connections, this one loses its slot and is closed.
        self.permit
            .lock()
            .take_if(|permit| !permit.assign_user(&caller));
        *self.last_signature.lock() = Some(VerifiedSignature {
            authorization: authorization.to_owned(),
            time: time.to_owned(),
            caller: caller.clone(),
        });
        Ok(caller)
    }
}

/// Parses the header `authorization` into the user and the signature.
fn parse_authorization(authorization: &str) -> Option<(&str, Vec<u8>)> {
    let fields = authorization.strip_prefix("MQv2-HMAC-SHA1")?;
    let field = |name| {
        fields
            .split(',')
            .find_map(|field| field.trim().strip_prefix(name))
    };
    // Some clients append a region and a service.
    let user = field("Credential=")?
        .split('/')
        .next()
        .filter(|user| !user.is_empty())?;
    Some((user, hex::decode(field("Signature=")?).ok()?))
}

/// The middle of the day that a time names, with or without dashes.
fn noon_ms(time: &str) -> Option<i64> {
    let date = time.split('T').next()?;
    Some(
        format!("{date}T12Z")
            .parse::<jiff::Timestamp>()
            .ok()?
            .as_millisecond(),
    )
}
