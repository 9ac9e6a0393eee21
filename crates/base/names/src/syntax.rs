//! The separators and wildcards of a protocol's names and filters, and how filters compare under them.

/// How a protocol writes names and filters.
pub trait Syntax: Sized {
    /// The ASCII character between levels.
    const SEPARATOR: u8;
    /// The wildcard for one level.
    const ONE: &'static str;
    /// The wildcard for all further levels.
    const REST: &'static str;
    /// Whether the wildcard for all further levels also matches if there are none.
    const REST_MAY_BE_EMPTY: bool;

    /// How many of a name's first levels are hidden from wildcards, so that a filter has to spell them out.
    fn hidden_levels(name: &str) -> usize;

    /// Whether a filter selects a name.
    #[must_use]
    fn matches(filter: &str, name: &str) -> bool {
        let mut first = levels::<Self>(filter).take(Self::hidden_levels(name));
        first.all(|it| matches!(it, Level::Exact(_))) && Self::covers(filter, name)
    }

    /// Whether `wide` selects every name that `narrow` selects. Ignores [`Syntax::hidden_levels`].
    #[must_use]
    fn covers(wide: &str, narrow: &str) -> bool {
        covers::<Self>(levels::<Self>(wide), levels::<Self>(narrow))
    }

    /// Whether two filters select a common name. Ignores [`Syntax::hidden_levels`].
    #[must_use]
    fn overlap(one: &str, other: &str) -> bool {
        overlap::<Self>(levels::<Self>(one), levels::<Self>(other))
    }
}

/// MQTT's syntax.
#[derive(Clone, Copy, Debug)]
pub struct Slashes;

impl Syntax for Slashes {
    const SEPARATOR: u8 = b'/';
    const ONE: &'static str = "+";
    const REST: &'static str = "#";
    const REST_MAY_BE_EMPTY: bool = true;

    fn hidden_levels(name: &str) -> usize {
        name.starts_with('$').into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level<'a> {
    Exact(&'a str),
    One,
    Rest,
}

/// The first level, and the others if there are any.
pub(crate) fn split<S: Syntax>(text: &str) -> (&str, Option<&str>) {
    let end = text.bytes().position(|it| it == S::SEPARATOR);
    end.map_or((text, None), |end| (&text[..end], Some(&text[end + 1..])))
}

pub(crate) fn levels<S: Syntax>(filter: &str) -> impl Iterator<Item = Level<'_>> {
    filter.split(char::from(S::SEPARATOR)).map(|level| match level {
        _ if level == S::ONE => Level::One,
        _ if level == S::REST => Level::Rest,
        _ => Level::Exact(level),
    })
}

/// Whether the filter with the levels `wide` selects every name that the filter with the levels `narrow` selects.
pub(crate) fn covers<'a, S: Syntax>(
    mut wide: impl Iterator<Item = Level<'a>>,
    mut narrow: impl Iterator<Item = Level<'a>>,
) -> bool {
    loop {
        match (wide.next(), narrow.next()) {
            (Some(Level::Rest), None) => return S::REST_MAY_BE_EMPTY,
            (Some(Level::Rest), _) | (None, None) => return true,
            (Some(Level::One), Some(Level::One | Level::Exact(_))) => {}
            (Some(Level::Exact(one)), Some(Level::Exact(other))) if one == other => {}
            _ => return false,
        }
    }
}

/// Whether some name is selected by both filters, which are given as their levels.
pub(crate) fn overlap<'a, S: Syntax>(
    mut one: impl Iterator<Item = Level<'a>>,
    mut other: impl Iterator<Item = Level<'a>>,
) -> bool {
    loop {
        match (one.next(), other.next()) {
            (Some(Level::Rest), None) | (None, Some(Level::Rest)) => return S::REST_MAY_BE_EMPTY,
            (Some(Level::Rest), _) | (_, Some(Level::Rest)) | (None, None) => return true,
            (Some(Level::Exact(one)), Some(Level::Exact(other))) if one != other => return false,
            (Some(_), Some(_)) => {}
            _ => return false,
        }
    }
}
