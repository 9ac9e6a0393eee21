//! The ways of operators, servers and end users to the notices.

pub(crate) mod request;
#[cfg(feature = "http")]
pub(crate) mod routes;
#[cfg(feature = "http")]
pub(crate) mod user_routes;
