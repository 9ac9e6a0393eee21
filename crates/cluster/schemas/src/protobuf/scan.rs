//! One pass over `.proto` text before `protox` sees it. It refuses what would exhaust the parser's stack or memory.

use std::iter::Peekable;
use std::str::CharIndices;

use super::literal::escape;
use crate::limits::proto::{COPIED_BYTES_MAX, NAME_BYTES_MAX, NESTING_MAX};
use crate::outcomes::Invalid;

/// The text with spaces in place of its comments, so that this pass and the parser cannot disagree on them.
pub(super) fn prepare(text: &str) -> Result<String, Invalid> {
    let mut scan = Scanner::default();
    let mut rest = text.char_indices().peekable();
    while let Some((position, first)) = rest.next() {
        scan.token(first, &mut rest).map_err(|problem| {
            let line = text.bytes().take(position).filter(|it| *it == b'\n').count() + 1;
            Invalid(format!("line {line}: {problem}"))
        })?;
    }
    Ok(scan.out)
}

type Rest<'a> = Peekable<CharIndices<'a>>;

#[derive(Default)]
struct Scanner {
    out: String,
    /// The first character of the token before.
    previous: Option<char>,
    /// The closing brackets that are due.
    open: Vec<char>,
    /// The depth at which an option's value in braces began.
    value_depth: Option<usize>,
    /// The length of the current name with its dots.
    name_bytes: usize,
    /// The commas so far in an `extensions` statement.
    commas: Option<usize>,
    /// The first two words of that statement's last range, such as `5 to max`.
    range: Vec<String>,
    /// How often the parser copies the current list of options, and its depth.
    copies: Option<(usize, usize)>,
    copied_bytes: usize,
}

impl Scanner {
    /// Copies the token that begins with `first` to the output, or blanks it if it is a comment, and checks the limits.
    fn token(&mut self, first: char, rest: &mut Rest<'_>) -> Result<(), String> {
        let start = self.out.len();
        let second = rest.peek().map(|it| it.1);
        if (first, second) == ('/', Some('*')) {
            return self.block_comment(rest);
        }
        if (first, second) == ('/', Some('/')) || (first == '#' && self.value_depth.is_some()) {
            while rest.next_if(|it| it.1 != '\n').is_some() {}
            return Ok(());
        }

        self.out.push(first);
        match first {
            ' ' | '\t'..='\r' => return Ok(()),
            '"' | '\'' => self.string(first, rest)?,
            _ if is_word(first) => self.word(start, rest)?,
            '#' => return Err("a comment starts with //, not with #".to_owned()),
            '!'..='~' => self.punctuation(first)?,
            _ => return Err(format!("U+{:04X} is outside a string or comment", u32::from(first))),
        }

        self.previous = Some(first);
        self.copied_bytes +=
            self.copies.map_or(0, |it| it.0.saturating_mul(self.out.len() - start));
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err("too many extension ranges share their options".to_owned());
        }
        Ok(())
    }

    fn block_comment(&mut self, rest: &mut Rest<'_>) -> Result<(), String> {
        rest.next();
        self.out.push_str("  ");
        while let Some((_, it)) = rest.next() {
            self.out.push(if it == '\n' { it } else { ' ' });
            if it == '*' && rest.next_if(|it| it.1 == '/').is_some() {
                self.out.push(' ');
                return Ok(());
            }
        }
        Err("a comment has no end".to_owned())
    }

    /// Copies the rest of a string literal, and escapes the characters outside ASCII.
    fn string(&mut self, quote: char, rest: &mut Rest<'_>) -> Result<(), String> {
        let mut escaped = false;
        while let Some((_, it)) = rest.next_if(|it| it.1 != '\n') {
            // Without optimization, the lexer takes a stack frame for each character outside ASCII.
            if it.is_ascii() || escaped {
                self.out.push(it);
            } else {
                self.out.push_str(&escape(it.encode_utf8(&mut [0; 4]).as_bytes()));
            }
            if it == quote && !escaped {
                return Ok(());
            }
            escaped = it == '\\' && !escaped;
        }
        Err("a string does not end in its line".to_owned())
    }

    /// Copies the rest of the word that begins at `start` in the output. Refuses editions and long names, and tracks `extensions`
    /// statements.
    fn word(&mut self, start: usize, rest: &mut Rest<'_>) -> Result<(), String> {
        while let Some((_, it)) = rest.next_if(|it| is_word(it.1)) {
            self.out.push(it);
        }

        let word = self.out.get(start..).unwrap_or_default();
        self.name_bytes =
            word.len() + if self.previous == Some('.') { self.name_bytes + 1 } else { 0 };
        match word {
            "edition" if self.previous.is_none() => return Err(EDITIONS.to_owned()),
            "extensions" if self.value_depth.is_none() => {
                self.commas = self.commas.or(Some(0));
                self.range.clear();
            }
            _ if self.commas.is_some() && self.range.len() < 2 => self.range.push(word.to_owned()),
            _ => {}
        }

        // A label counts with the name that follows it, so `vet` applies the exact limit.
        if self.name_bytes > 2 * NAME_BYTES_MAX {
            return Err(format!("a name has more than {NAME_BYTES_MAX} bytes"));
        }
        Ok(())
    }

    /// Tracks brackets, option values and `extensions` statements for a punctuation character that was just copied.
    fn punctuation(&mut self, mark: char) -> Result<(), String> {
        let depth = self.open.len();
        match mark {
            ',' => {
                self.commas = self.commas.map(|commas| commas + 1);
                self.range.clear();
            }
            ';' | '=' => self.commas = None,
            '{' => {
                if self.previous == Some('=') {
                    self.value_depth.get_or_insert(depth);
                }
                self.open.push('}');
            }
            '[' => {
                // The parser takes options only after a range with both ends.
                if let (Some(_), [number]) = (self.commas, &*self.range)
                    && number.starts_with(|it: char| it.is_ascii_digit())
                {
                    self.out.pop();
                    self.out.extend([" to ", number, " ["]);
                }
                self.copies = self.copies.or(self.commas.take().map(|commas| (commas, depth)));
                self.open.push(']');
            }
            '<' => self.open.push('>'),
            '}' | ']' | '>' => {
                if self.open.pop() != Some(mark) {
                    return Err(format!("'{mark}' does not close the last open bracket"));
                }
                self.value_depth.take_if(|began| *began == self.open.len());
                self.copies.take_if(|copies| copies.1 == self.open.len());
            }
            _ => {}
        }

        if self.open.len() > NESTING_MAX {
            return Err(format!("brackets nest more than {NESTING_MAX} deep"));
        }
        Ok(())
    }
}

pub(super) fn is_word(it: char) -> bool {
    it.is_ascii_alphanumeric() || it == '_'
}

pub(super) const EDITIONS: &str = "editions are not supported: use syntax \"proto2\" or \"proto3\"";
