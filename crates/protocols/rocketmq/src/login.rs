//! Checks the signature of a request.
//!
//! Clients sign only their time of day, so a signature can be used again by whoever sees it. Only TLS prevents
//! that. Every new signature is checked, because a proxy may send the calls of many clients on one connection.

use broker::security::{Caller, TurnedAway};
use hyper::HeaderMap;
use subtle::ConstantTimeEq;

use crate::call::header;
use crate::peer::{Login, Peer};
use crate::status::{Code, Result};

/// Several clients send their local time as if it were UTC, so only the date can be checked.
const SKEW_MS_MAX: u64 = 2 * 24 * 3_600_000;

impl Peer {
    /// Authenticates a call by its signature. Skips the check if the headers equal those of the last valid call.
    pub(crate) async fn identify(&self, headers: &HeaderMap) -> Result<Caller> {
        let gateway = &self.shared.gateway;
        let guard = self.shared.gateway.guard();
        if guard.is_open() {
            return Ok(guard.anonymous(self.entrance.address));
        }

        let authorization = header(headers, "authorization");
        let time = header(headers, "x-mq-date-time");
        if let Some(last) = &*self.last_login.lock()
            && bool::from(last.authorization.as_bytes().ct_eq(authorization.as_bytes()))
            && last.time == time
            && guard.is_current(&last.caller)
        {
            return Ok(last.caller.clone());
        }

        let Some((user, signature)) = parse(authorization) else {
            return Err(
                Code::Unauthorized.because("this broker needs an access key and a secret key")
            );
        };

        let is_recent = noon_ms(time)
            .is_some_and(|ms| ms.abs_diff(gateway.env().clock.wall_ms()) < SKEW_MS_MAX);
        Code::Unauthorized
            .unless(is_recent, "the date of the request is wrong; check the client's clock")?;

        let caller = guard.log_in_signed(user, time.as_bytes(), &signature, self.entrance).await;
        let caller = caller.map_err(|why| match why {
            TurnedAway::TooWeak(lack) => Code::Unauthorized.because(lack.to_string()),
            TurnedAway::Failed(_) => {
                Code::Unauthorized.because("the access key or the secret key is wrong")
            }
        })?;

        self.logout.lock().watch(guard, &caller);
        // If the user has too many connections, this one loses its slot and is closed.
        self.place.lock().take_if(|place| !place.assign(&caller));
        *self.last_login.lock() = Some(Login {
            authorization: authorization.to_owned(),
            time: time.to_owned(),
            caller: caller.clone(),
        });
        Ok(caller)
    }
}

/// Parses the header `authorization` into the user and the signature.
fn parse(authorization: &str) -> Option<(&str, Vec<u8>)> {
    let fields = authorization.strip_prefix("MQv2-HMAC-SHA1")?;
    let field = |name| fields.split(',').find_map(|field| field.trim().strip_prefix(name));
    // Some clients append a region and a service.
    let user = field("Credential=")?.split('/').next().filter(|user| !user.is_empty())?;
    Some((user, hex::decode(field("Signature=")?).ok()?))
}

/// The middle of the day that a time names, with or without dashes.
fn noon_ms(time: &str) -> Option<i64> {
    let date = time.split('T').next()?;
    Some(format!("{date}T12Z").parse::<jiff::Timestamp>().ok()?.as_millisecond())
}
