//! Reads the lines of a log file as it grows, through rotations and restarts.
//!
//! A [`Position`] names files by their content, so it stays valid when they are renamed or copied.
//! A [`Follower`] sends the lines to a topic, and saves its position.

mod content;
mod cursor;
mod files;
mod follower;
mod sending;
mod tail;

pub use self::cursor::LINE_BYTES_MAX;
pub use self::follower::{FollowError, Follower, Sent};
pub use self::sending::{LineFormat, LineSender, Notice};
pub use self::tail::{Position, Tail};
