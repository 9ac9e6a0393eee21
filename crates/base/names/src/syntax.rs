//! The separators and wildcards of a protocol's names and filters, and how filters compare under
//! them.

/// How a protocol writes names and filters.
pub trait TopicSyntax: Sized {
    /// The ASCII character between levels.
    const SEPARATOR: u8;
    /// The wildcard for one level.
    const SINGLE_LEVEL_WILDCARD: &'static str;
    /// The wildcard for all further levels.
    const MULTI_LEVEL_WILDCARD: &'static str;
    /// Whether the wildcard for all further levels also matches if there are none.
    const MULTI_LEVEL_MATCHES_PARENT: bool;

    /// How many of a name's first levels are hidden from wildcards, so that a filter has to spell
    /// them out.
    fn hidden_levels(name: &str) -> usize;

    /// Whether a filter selects a name.
    #[must_use]
    fn matches(filter: &str, name: &str) -> bool {
        let mut first = levels::<Self>(filter).take(Self::hidden_levels(name));
        first.all(|level| matches!(level, Level::Exact(_))) && Self::covers(filter, name)
    }

    /// Whether `wide` selects every name that `narrow` selects. Ignores
    /// [`TopicSyntax::hidden_levels`].
    #[must_use]
    fn covers(wide: &str, narrow: &str) -> bool {
        covers::<Self>(levels::<Self>(wide), levels::<Self>(narrow))
    }

    /// Whether two filters select a common name. Ignores [`TopicSyntax::hidden_levels`].
    #[must_use]
    fn overlap(one: &str, other: &str) -> bool {
        overlap::<Self>(levels::<Self>(one), levels::<Self>(other))
    }
}

/// MQTT's syntax.
#[derive(Clone, Copy, Debug)]
pub struct MqttSyntax;

impl TopicSyntax for MqttSyntax {
    const SEPARATOR: u8 = b'/';
    const SINGLE_LEVEL_WILDCARD: &'static str = "+";
    const MULTI_LEVEL_WILDCARD: &'static str = "#";
    const MULTI_LEVEL_MATCHES_PARENT: bool = true;

    fn hidden_levels(name: &str) -> usize {
        name.starts_with('$').into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level<'a> {
    Exact(&'a str),
    SingleWildcard,
    MultiWildcard,
}

/// The first level, and the others if there are any.
pub(crate) fn split_first_level<S: TopicSyntax>(text: &str) -> (&str, Option<&str>) {
    let end = text.bytes().position(|byte| byte == S::SEPARATOR);
    end.map_or((text, None), |end| (&text[..end], Some(&text[end + 1..])))
}

pub(crate) fn levels<S: TopicSyntax>(filter: &str) -> impl Iterator<Item = Level<'_>> {
    filter
        .split(char::from(S::SEPARATOR))
        .map(|level| match level {
            _ if level == S::SINGLE_LEVEL_WILDCARD => Level::SingleWildcard,
            _ if level == S::MULTI_LEVEL_WILDCARD => Level::MultiWildcard,
            _ => Level::Exact(level),
        })
}

/// Whether the topic filter with the levels `wide` selects every topic that the filter with the
/// levels `narrow` selects.
pub(crate) fn covers<'a, S: TopicSyntax>(
    mut wide: impl Iterator<Item = Level<'a>>,
    mut narrow: impl Iterator<Item = Level<'a>>,
) -> bool {
    loop {
        match (wide.next(), narrow.next()) {
            (Some(Level::MultiWildcard), None) => return S::MULTI_LEVEL_MATCHES_PARENT,
            (Some(Level::MultiWildcard), _) | (None, None) => return true,
            (Some(Level::SingleWildcard), Some(Level::SingleWildcard | Level::Exact(_))) => {}
            (Some(Level::Exact(wide_level)), Some(Level::Exact(narrow_level)))
                if wide_level == narrow_level => {}
            _ => return false,
        }
    }
}

/// Whether some topic is selected by both topic filters, which are given as their levels.
pub(crate) fn overlap<'a, S: TopicSyntax>(
    mut left: impl Iterator<Item = Level<'a>>,
    mut right: impl Iterator<Item = Level<'a>>,
) -> bool {
    loop {
        match (left.next(), right.next()) {
            (Some(Level::MultiWildcard), None) | (None, Some(Level::MultiWildcard)) => {
                return S::MULTI_LEVEL_MATCHES_PARENT;
            }
            (Some(Level::MultiWildcard), _) | (_, Some(Level::MultiWildcard)) | (None, None) => {
                return true;
            }
            (Some(Level::Exact(left)), Some(Level::Exact(right))) if left != right => return false,
            (Some(_), Some(_)) => {}
            _ => return false,
        }
    }
}
