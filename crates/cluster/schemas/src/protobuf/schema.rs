//! A parsed Protobuf schema: its linked files and its messages.

use super::link::LinkedFile;
use super::messages::MessageIndex;

#[derive(Debug)]
pub(crate) struct Schema {
    pub(super) linked: LinkedFile,
    pub(super) messages: MessageIndex,
    pub(super) text: String,
    pub(super) printed: String,
}
