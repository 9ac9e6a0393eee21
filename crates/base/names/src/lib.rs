//! Hierarchical names such as the MQTT topic `plant/7/temp`, and filters that select them.
//!
//! A slash separates levels, and a level may be empty. In a filter, `+` stands for one level, and a final `#` for any number of levels,
//! also none. This is MQTT's syntax. Another [`Syntax`] has other characters for the same.

mod pattern;
mod rules;
mod syntax;
#[cfg(test)]
mod tests;
mod trie;

pub use pattern::Pattern;
pub use rules::{BYTES_MAX, LEVELS_MAX, is_filter, is_name, is_text, matches, reaches, stem};
pub use syntax::{Slashes, Syntax};
pub use trie::Trie;
