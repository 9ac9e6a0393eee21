//! Keeps other web pages in the user's browser away from the API.
//!
//! A page can send requests to loopback in two ways. It can name the address, and then the browser marks the
//! request as foreign. Or it can point its own host name there (DNS rebinding), and then `Host` has that name.
//! The second way carries no cookie, so it matters only to a broker without a login.

use std::net::IpAddr;

use axum::http::HeaderMap;

use crate::error::{Code, Result};
use crate::response::header;

/// The request's origin, if `http.allowed.origins` has it.
pub(crate) fn listed<'a>(headers: &HeaderMap, allowed: &'a [String]) -> Option<&'a str> {
    let origin = header(headers, "origin")?;
    allowed.iter().map(String::as_str).find(|it| *it == origin)
}

/// Whether pages of any origin may use a path: that of the web components, and those of end users.
pub(crate) fn is_for_any_page(path: &str, prefix: &str) -> bool {
    let rest = path.strip_prefix(prefix).and_then(|it| it.strip_prefix("/api/v1/notify/"));
    rest.is_some_and(|it| it == "widget.js" || it == "me" || it.starts_with("me/"))
}

/// Refuses a request from a foreign web page, unless its origin is `allowed`.
///
/// If the broker `is_open`, which means that it requires no authentication, also refuses unknown host names, against DNS rebinding.
pub(crate) fn check(headers: &HeaderMap, allowed: &[String], is_open: bool) -> Result<()> {
    let host = header(headers, "host").unwrap_or("localhost").to_ascii_lowercase();
    let name = without_port(&host);
    let is_known = name == "localhost"
        || name.parse::<IpAddr>().is_ok()
        || allowed.iter().filter_map(|it| authority(it)).any(|it| without_port(it) == name);

    if is_open && !is_known {
        return Err(Code::ForeignOrigin.says(format!(
            "A broker without authentication answers only to localhost and IP addresses. Add http://{host} to http.allowed.origins."
        )));
    }

    let is_own = match (header(headers, "sec-fetch-site"), header(headers, "origin")) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => authority(origin) == Some(&host),
        (None, None) => true,
    };
    if is_own || listed(headers, allowed).is_some() {
        return Ok(());
    }

    Err(Code::ForeignOrigin
        .says("The request comes from another web page. Add its origin to http.allowed.origins."))
}

fn authority(origin: &str) -> Option<&str> {
    Some(origin.split_once("://")?.1)
}

fn without_port(authority: &str) -> &str {
    let split = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    split.map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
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
            (["[::1]:9644", "https://app.test", "cross-site"], [true, true]),
            (["other.test", "http://other.test", "same-origin"], [false, true]),
            (["127.0.0.1.other.test", "", ""], [false, true]),
            (["localhost:1", "http://localhost:2", ""], [false, false]),
            (["localhost:1", "", "same-site"], [false, false]),
            (["localhost:1", "null", ""], [false, false]),
            (["localhost:1", "http://app.test", ""], [false, false]),
        ] {
            let pairs = ["host", "origin", "sec-fetch-site"]
                .into_iter()
                .zip(values)
                .filter(|it| !it.1.is_empty());
            let headers = pairs
                .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                .collect();
            let passes =
                |is_open| check(&headers, &["https://app.test".to_owned()], is_open).is_ok();
            assert_eq!([true, false].map(passes), expected, "{values:?}");
        }
    }
}
