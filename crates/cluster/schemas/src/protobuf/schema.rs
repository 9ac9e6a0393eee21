//! A parsed Protobuf schema: its linked files and its messages.

use super::link::Linked;
use super::messages::Messages;

#[derive(Debug)]
pub(crate) struct Schema {
    pub(super) linked: Linked,
    pub(super) messages: Messages,
    pub(super) text: String,
    pub(super) printed: String,
}
