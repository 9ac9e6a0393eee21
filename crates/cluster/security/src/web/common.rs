//! What a direct connection and one through a proxy both need.

use std::error::Error;

use hyper::Uri;

/// Why a request has no response. The text holds no part of the request.
pub type HttpError = Box<dyn Error + Send + Sync>;

/// The `host:port` of an `http` or `https` URL.
#[must_use]
pub fn address(url: &Uri) -> Option<String> {
    let usual_port = match url.scheme_str()? {
        "https" => 443,
        "http" => 80,
        _ => return None,
    };
    Some(format!(
        "{}:{}",
        url.host()?,
        url.port_u16().unwrap_or(usual_port)
    ))
}
