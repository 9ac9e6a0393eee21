//! The handlers of the calls, one file for each subject. They run on the node that the client is
//! connected to.

pub(crate) mod lite;
pub(crate) mod offsets;
pub(crate) mod pending;
pub(crate) mod pull;
pub(crate) mod receive;
pub(crate) mod route;
pub(crate) mod send;
pub(crate) mod settle;
pub(crate) mod telemetry;
