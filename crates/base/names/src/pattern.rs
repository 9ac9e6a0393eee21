//! Compares filters with each other, for ACLs.

use crate::syntax::{Level, MqttSyntax, TopicSyntax, covers, levels};

/// A filter in which the level `%u` stands for a user, and `%c` for a client id. Its wildcards also
/// cover `$`.
///
/// Both values are always one level without wildcards, whatever characters they have.
#[derive(Clone, Copy, Debug)]
pub struct AclPattern<'a> {
    /// The filter.
    pub text: &'a str,
    /// The value of `%u`.
    pub user: &'a str,
    /// The value of `%c`.
    pub client: &'a str,
}

impl<'a> AclPattern<'a> {
    /// Whether this ACL pattern selects every MQTT topic that `filter` selects.
    #[must_use]
    pub fn covers(self, filter: &str) -> bool {
        self.covers_in::<MqttSyntax>(filter)
    }

    /// Whether the pattern selects every name that a filter selects, with both written in the
    /// syntax `S`.
    #[must_use]
    pub fn covers_in<S: TopicSyntax>(self, filter: &str) -> bool {
        covers::<S>(self.levels::<S>(), levels::<S>(filter))
    }

    /// Whether a text can be a pattern. A placeholder inside a level would silently be ordinary
    /// text.
    #[must_use]
    pub fn is_valid(text: &str) -> bool {
        let is_mixed =
            |level: &str| level.len() > 2 && (level.contains("%u") || level.contains("%c"));
        crate::rules::is_valid_filter(text) && !text.split('/').any(is_mixed)
    }

    /// Splits the pattern into its topic levels, with the user name in place of `%u` and the client
    /// id in place of `%c`.
    fn levels<S: TopicSyntax>(self) -> impl Iterator<Item = Level<'a>> {
        levels::<S>(self.text).map(move |level| match level {
            Level::Exact("%u") => Level::Exact(self.user),
            Level::Exact("%c") => Level::Exact(self.client),
            _ => level,
        })
    }
}
