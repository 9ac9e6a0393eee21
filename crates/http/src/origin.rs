//! Keeps other web pages in the user's browser away from the API.
//!
//! A page can send requests to loopback in two ways. It can name the address, and then the browser
//! marks the request as cross-origin. Or it can point its own host name there (DNS rebinding), and
//! then `Host` has that name. The second way carries no cookie, so it matters only to a broker
//! without authentication.

use std::net::IpAddr;

use axum::http::HeaderMap;
use broker::security::SecurityGuard;

use crate::error::{Code, Result};
use crate::response::header_text;

/// Whether the broker requires its clients to authenticate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Authentication {
    Required,
    Off,
}

impl Authentication {
    pub fn of(authenticator: &SecurityGuard) -> Authentication {
        if authenticator.is_auth_disabled() {
            Authentication::Off
        } else {
            Authentication::Required
        }
    }
}

/// The request's origin, if `http.allowed.origins` has it.
pub(crate) fn allowed_origin<'a>(headers: &HeaderMap, allowed: &'a [String]) -> Option<&'a str> {
    let origin = header_text(headers, "origin")?;
    allowed
        .iter()
        .map(String::as_str)
        .find(|entry| *entry == origin)
}

/// Whether pages of any origin may use a path: that of the web components, and those of end users.
pub(crate) fn allows_any_origin(path: &str, prefix: &str) -> bool {
    let rest = path
        .strip_prefix(prefix)
        .and_then(|path| path.strip_prefix("/api/v1/notify/"));
    rest.is_some_and(|rest| rest == "widget.js" || rest == "me" || rest.starts_with("me/"))
}

/// Rejects a cross-origin request from a web page, unless its origin is `allowed`.
///
/// A broker without authentication also rejects unknown host names, against DNS rebinding.
pub(crate) fn check_origin(
    headers: &HeaderMap,
    allowed: &[String],
    authentication: Authentication,
) -> Result<()> {
    let host = header_text(headers, "host")
        .unwrap_or("localhost")
        .to_ascii_lowercase();
    let host_name = without_port(&host);
    let is_known_host = host_name == "localhost"
        || host_name.parse::<IpAddr>().is_ok()
        || allowed
            .iter()
            .filter_map(|origin| authority(origin))
            .any(|authority| without_port(authority) == host_name);

    if authentication == Authentication::Off && !is_known_host {
        return Err(Code::ForeignOrigin.with_message(format!(
            "A broker without authentication answers only to localhost and IP addresses. Add http://{host} to http.allowed.origins."
        )));
    }

    let is_same_origin = match (
        header_text(headers, "sec-fetch-site"),
        header_text(headers, "origin"),
    ) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => authority(origin) == Some(&host),
        // A client that is no browser sends neither header.
        (None, None) => true,
    };
    if is_same_origin || allowed_origin(headers, allowed).is_some() {
        return Ok(());
    }

    Err(Code::ForeignOrigin.with_message(
        "The request comes from another web page. Add its origin to http.allowed.origins.",
    ))
}

fn authority(origin: &str) -> Option<&str> {
    Some(origin.split_once("://")?.1)
}

fn without_port(authority: &str) -> &str {
    let split = authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    split
        .map_or(authority, |(host, _)| host)
        .trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_programs_the_console_and_listed_pages_pass() {
        // Host, Origin and Sec-Fetch-Site; then whether it passes without a login, and with one.
        for (values, expected) in [
            (["127.0.0.1:9644", "", ""], [true, true]),
            (["[::1]", "", "none"], [true, true]),
            (["LOCALHOST:1", "http://localhost:1", ""], [true, true]),
            (["app.test:8443", "", ""], [true, true]),
            (
                ["[::1]:9644", "https://app.test", "cross-site"],
                [true, true],
            ),
            (
                ["other.test", "http://other.test", "same-origin"],
                [false, true],
            ),
            (["127.0.0.1.other.test", "", ""], [false, true]),
            (["localhost:1", "http://localhost:2", ""], [false, false]),
            (["localhost:1", "", "same-site"], [false, false]),
            (["localhost:1", "null", ""], [false, false]),
            (["localhost:1", "http://app.test", ""], [false, false]),
        ] {
            let pairs = ["host", "origin", "sec-fetch-site"]
                .into_iter()
                .zip(values)
                .filter(|(_, value)| !value.is_empty());
            let headers = pairs
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect();
            let passes = |authentication| {
                check_origin(&headers, &["https://app.test".to_owned()], authentication).is_ok()
            };
            assert_eq!(
                [Authentication::Off, Authentication::Required].map(passes),
                expected,
                "{values:?}"
            );
        }
    }
}
