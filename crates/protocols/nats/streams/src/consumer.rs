//! The consumers of a stream. `state` has the type, and the other files what it does.

mod acknowledging;
mod cursor;
pub(crate) mod inspection;
mod pace;
mod pull_request;
mod pulls;
mod push;
mod push_target;
mod round;
mod serving;
mod state;
mod unacked;

pub(crate) use self::acknowledging::Acknowledgement;
pub(crate) use self::round::{Round, Served};
pub(crate) use self::state::{Consumer, Definition};
