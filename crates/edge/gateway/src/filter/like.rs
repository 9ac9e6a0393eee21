//! The patterns of `LIKE`: `_` stands for one character, and `%` for any number.

/// A parsed `LIKE` pattern: the pieces between the `%` signs. In a piece, `None` matches any
/// character.
#[derive(Clone, Debug)]
pub(crate) struct Like {
    pieces: Vec<Vec<Option<char>>>,
}

impl Like {
    /// Parses a `LIKE` pattern, in which `%` matches any text and `_` any character. The character
    /// after `escape` is literal.
    pub(super) fn new(pattern: &str, escape: Option<char>) -> Like {
        let mut pieces = Vec::new();
        let mut piece = Vec::new();
        let mut chars = pattern.chars();
        while let Some(character) = chars.next() {
            match character {
                _ if Some(character) == escape => piece.push(chars.next().or(escape)),
                '%' => pieces.push(std::mem::take(&mut piece)),
                '_' => piece.push(None),
                _ => piece.push(Some(character)),
            }
        }

        pieces.push(piece);
        Like { pieces }
    }

    /// Whether the pattern matches all of `text`.
    ///
    /// The pieces are the parts of the pattern between its `%` signs. Each takes its leftmost
    /// match, so there is no backtracking.
    pub(super) fn matches(&self, text: &str) -> bool {
        let piece_matches = |piece: &[Option<char>], text: &[char]| {
            piece.len() == text.len()
                && piece
                    .iter()
                    .zip(text)
                    .all(|(expected, actual)| expected.is_none_or(|literal| literal == *actual))
        };
        let text: Vec<char> = text.chars().collect();
        let [first, middle @ .., last] = &self.pieces[..] else {
            // The pattern has no `%`, so its only piece must match the whole text.
            return self.pieces.iter().all(|piece| piece_matches(piece, &text));
        };

        let Some((head, mut rest)) = text.split_at_checked(first.len()) else {
            return false;
        };
        for piece in middle.iter().filter(|piece| !piece.is_empty()) {
            let Some(position) = rest
                .windows(piece.len())
                .position(|window| piece_matches(piece, window))
            else {
                return false;
            };
            rest = &rest[position + piece.len()..];
        }
        piece_matches(first, head)
            && piece_matches(last, &rest[rest.len().saturating_sub(last.len())..])
    }
}
