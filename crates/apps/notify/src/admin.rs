//! The requests and routes through which operators, servers and end users reach the notices.

pub(crate) mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;
#[cfg(feature = "http")]
pub(crate) mod user_routes;
