//! The patterns of `LIKE`: `_` stands for one character, and `%` for any number.

/// A parsed `LIKE` pattern: the pieces between the `%` signs. In a piece, `None` matches any character.
#[derive(Clone, Debug)]
pub(crate) struct Like(Vec<Vec<Option<char>>>);

impl Like {
    /// Parses a `LIKE` pattern, in which `%` matches any text and `_` any character. The character after `escape` is literal.
    pub(super) fn new(pattern: &str, escape: Option<char>) -> Like {
        let mut pieces = Vec::new();
        let mut piece = Vec::new();
        let mut chars = pattern.chars();
        while let Some(next) = chars.next() {
            match next {
                _ if Some(next) == escape => piece.push(chars.next().or(escape)),
                '%' => pieces.push(std::mem::take(&mut piece)),
                '_' => piece.push(None),
                _ => piece.push(Some(next)),
            }
        }

        pieces.push(piece);
        Like(pieces)
    }

    /// Whether the pattern matches all of `text`. Each piece takes its leftmost match, so there is no backtracking.
    pub(super) fn matches(&self, text: &str) -> bool {
        let fits = |piece: &[Option<char>], text: &[char]| {
            piece.len() == text.len()
                && piece.iter().zip(text).all(|(a, b)| a.is_none_or(|a| a == *b))
        };
        let text: Vec<char> = text.chars().collect();
        let [first, middle @ .., last] = &self.0[..] else {
            return self.0.iter().all(|it| fits(it, &text));
        };

        let Some((head, mut rest)) = text.split_at_checked(first.len()) else { return false };
        for piece in middle.iter().filter(|it| !it.is_empty()) {
            let Some(position) = rest.windows(piece.len()).position(|it| fits(piece, it)) else {
                return false;
            };
            rest = &rest[position + piece.len()..];
        }
        fits(first, head) && fits(last, &rest[rest.len().saturating_sub(last.len())..])
    }
}
