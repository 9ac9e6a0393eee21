//! One pass over `.proto` text before `protox` sees it. It rejects what would exhaust the parser's
//! stack or memory.

use std::iter::Peekable;
use std::str::CharIndices;

use super::literal::escape;
use crate::limits::proto::{COPIED_BYTES_MAX, NAME_BYTES_MAX, NESTING_MAX};
use crate::outcomes::InvalidSchema;

/// Checks that `.proto` text cannot exhaust the stack or memory of the `protox` parser. Returns the
/// text to give to that parser. Comments are removed from it, so that the parser cannot read as
/// code what this check skipped as a comment.
pub(super) fn sanitize(text: &str) -> Result<String, InvalidSchema> {
    let mut scan = Scanner::default();
    let mut rest = text.char_indices().peekable();
    while let Some((position, first)) = rest.next() {
        scan.scan_token(first, &mut rest).map_err(|problem| {
            let line = text
                .bytes()
                .take(position)
                .filter(|byte| *byte == b'\n')
                .count()
                + 1;
            InvalidSchema(format!("line {line}: {problem}"))
        })?;
    }
    Ok(scan.out)
}

type Rest<'a> = Peekable<CharIndices<'a>>;

#[derive(Default)]
struct Scanner {
    out: String,
    /// The first character of the token before.
    previous_token_start: Option<char>,
    /// The closing brackets that are due.
    expected_closers: Vec<char>,
    /// The depth at which an option's value in braces began.
    option_value_depth: Option<usize>,
    /// The length of the current name with its dots.
    name_bytes: usize,
    /// The commas so far in an `extensions` statement.
    extension_commas: Option<usize>,
    /// The first two words of that statement's last range, such as `5 to max`.
    extension_range_words: Vec<String>,
    /// How often the parser copies the current list of options, and its depth.
    option_copies: Option<(usize, usize)>,
    copied_bytes: usize,
}

impl Scanner {
    /// Copies the `.proto` token that begins with `first` to the output, or blanks it if it is a
    /// comment, and checks the limits.
    fn scan_token(&mut self, first: char, rest: &mut Rest<'_>) -> Result<(), String> {
        let start = self.out.len();
        let second = rest.peek().map(|&(_, char)| char);
        if (first, second) == ('/', Some('*')) {
            return self.blank_block_comment(rest);
        }
        // Inside an option's value in braces, `#` starts a comment too.
        if (first, second) == ('/', Some('/'))
            || (first == '#' && self.option_value_depth.is_some())
        {
            while rest.next_if(|&(_, char)| char != '\n').is_some() {}
            return Ok(());
        }

        self.out.push(first);
        match first {
            ' ' | '\t'..='\r' => return Ok(()),
            '"' | '\'' => self.scan_string(first, rest)?,
            _ if is_word_char(first) => self.scan_word(start, rest)?,
            '#' => return Err("a comment starts with //, not with #".to_owned()),
            '!'..='~' => self.scan_punctuation(first)?,
            _ => {
                return Err(format!(
                    "U+{:04X} is outside a string or comment",
                    u32::from(first)
                ));
            }
        }

        self.previous_token_start = Some(first);
        // The parser copies the options of `extensions 1, 2, 3 [...]` for each range, so each token
        // in them counts that often.
        self.copied_bytes += self.option_copies.map_or(0, |(copies, _)| {
            copies.saturating_mul(self.out.len() - start)
        });
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err("too many extension ranges share their options".to_owned());
        }
        Ok(())
    }

    /// Replaces a `/* */` comment, whose slash was just read, with spaces. Line breaks stay, so
    /// that errors name the right line.
    fn blank_block_comment(&mut self, rest: &mut Rest<'_>) -> Result<(), String> {
        rest.next();
        self.out.push_str("  ");
        while let Some((_, char)) = rest.next() {
            self.out.push(if char == '\n' { char } else { ' ' });
            if char == '*' && rest.next_if(|&(_, next)| next == '/').is_some() {
                self.out.push(' ');
                return Ok(());
            }
        }
        Err("a comment has no end".to_owned())
    }

    /// Copies the rest of a string literal, and escapes the characters outside ASCII.
    fn scan_string(&mut self, quote: char, rest: &mut Rest<'_>) -> Result<(), String> {
        let mut escaped = false;
        while let Some((_, char)) = rest.next_if(|&(_, next)| next != '\n') {
            // Without optimization, the lexer takes a stack frame for each character outside ASCII.
            if char.is_ascii() || escaped {
                self.out.push(char);
            } else {
                self.out
                    .push_str(&escape(char.encode_utf8(&mut [0; 4]).as_bytes()));
            }
            if char == quote && !escaped {
                return Ok(());
            }
            escaped = char == '\\' && !escaped;
        }
        Err("a string does not end in its line".to_owned())
    }

    /// Copies the rest of a `.proto` identifier or number, which begins at `start` in the output.
    /// Rejects Protobuf editions and overlong names.
    ///
    /// Inside an `extensions` statement, it also remembers the words of the current range.
    /// `scan_punctuation` needs them to turn a single number into a range.
    fn scan_word(&mut self, start: usize, rest: &mut Rest<'_>) -> Result<(), String> {
        while let Some((_, char)) = rest.next_if(|&(_, next)| is_word_char(next)) {
            self.out.push(char);
        }

        let word = self.out.get(start..).unwrap_or_default();
        // A word after a dot continues the qualified name before it.
        self.name_bytes = word.len()
            + if self.previous_token_start == Some('.') {
                self.name_bytes + 1
            } else {
                0
            };
        match word {
            "edition" if self.previous_token_start.is_none() => {
                return Err(EDITIONS_UNSUPPORTED.to_owned());
            }
            // A statement begins, so start to count its commas. Inside an option's value, the word
            // is no keyword.
            "extensions" if self.option_value_depth.is_none() => {
                self.extension_commas = self.extension_commas.or(Some(0));
                self.extension_range_words.clear();
            }
            _ if self.extension_commas.is_some() && self.extension_range_words.len() < 2 => {
                self.extension_range_words.push(word.to_owned());
            }
            _ => {}
        }

        // In `optional .a.B`, the label counts as part of the name. So this limit is loose, and the
        // exact one is applied later, to the descriptor.
        if self.name_bytes > 2 * NAME_BYTES_MAX {
            return Err(format!("a name has more than {NAME_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// Handles a punctuation character of `.proto` text that was just copied. It matches brackets
    /// and limits their depth. It also counts the ranges of an `extensions` statement, because the
    /// parser copies the options for each.
    fn scan_punctuation(&mut self, symbol: char) -> Result<(), String> {
        let depth = self.expected_closers.len();
        match symbol {
            ',' => {
                self.extension_commas = self.extension_commas.map(|commas| commas + 1);
                self.extension_range_words.clear();
            }
            ';' | '=' => self.extension_commas = None,
            '{' => {
                if self.previous_token_start == Some('=') {
                    self.option_value_depth.get_or_insert(depth);
                }
                self.expected_closers.push('}');
            }
            '[' => {
                // The parser takes options only after a range with both ends, so
                // `5 [` becomes `5 to 5 [`.
                if let (Some(_), [number]) = (self.extension_commas, &*self.extension_range_words)
                    && number.starts_with(|first: char| first.is_ascii_digit())
                {
                    self.out.pop();
                    self.out.extend([" to ", number, " ["]);
                }
                // The parser copies these options once for each comma of the statement. Remember
                // that count until the bracket closes.
                self.option_copies = self
                    .option_copies
                    .or(self.extension_commas.take().map(|commas| (commas, depth)));
                self.expected_closers.push(']');
            }
            '<' => self.expected_closers.push('>'),
            '}' | ']' | '>' => {
                if self.expected_closers.pop() != Some(symbol) {
                    return Err(format!("'{symbol}' does not close the last open bracket"));
                }
                self.option_value_depth
                    .take_if(|began| *began == self.expected_closers.len());
                self.option_copies
                    .take_if(|(_, began)| *began == self.expected_closers.len());
            }
            _ => {}
        }

        if self.expected_closers.len() > NESTING_MAX {
            return Err(format!("brackets nest more than {NESTING_MAX} deep"));
        }
        Ok(())
    }
}

pub(super) fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

pub(super) const EDITIONS_UNSUPPORTED: &str =
    "editions are not supported: use syntax \"proto2\" or \"proto3\"";
