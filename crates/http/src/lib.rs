//! The HTTP front end: the JSON API, streams of records, metrics, and the files of the console.
//!
//! A request passes `server` (the socket), `router` (origin, authentication, permission, body) and
//! one handler in `api`. The table in `routes` names the permission of every route, and is the
//! source of the OpenAPI document.
//!
//! Invariants: any node responds for the whole cluster. It reaches the cluster only through the
//! caller's agent in the gateway. Lists come from statistics in memory, and never from a log.

pub mod api;
mod auth;
pub mod call;
pub mod console;
mod counted_body;
pub mod error;
pub mod exchange;
mod fair_semaphore;
pub mod limits;
pub mod openapi;
pub mod operation;
mod origin;
pub mod reading;
pub mod response;
mod router;
pub mod routes;
mod server;
pub mod socket;
mod table;
mod waiting;
mod websocket;

pub use server::Server;
pub use waiting::serve_waiting;
