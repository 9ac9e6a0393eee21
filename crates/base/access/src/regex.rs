//! The regular expressions of RabbitMQ's policies and permissions. As there, one matches anywhere
//! in a name unless it has anchors.

use std::sync::{Arc, OnceLock};

use fancy_regex::RegexBuilder;
use serde::{Deserialize, Serialize};

use crate::limits::{NAME_BYTES_MAX, REGEX_BYTES_MAX, REGEX_STEPS_MAX};

/// An expression. It is compiled when it is first used, and its clones share that.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Regex(Arc<(String, OnceLock<Result<fancy_regex::Regex, String>>)>);

impl Regex {
    /// Its text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.0
    }

    /// Compiles the expression. The error says why it cannot be used.
    pub fn check(&self) -> Result<(), String> {
        self.compiled().as_ref().map(drop).map_err(Clone::clone)
    }

    /// Whether the expression matches anywhere in `name`. One that is invalid, or takes too many
    /// steps, matches nothing.
    #[must_use]
    pub fn is_match(&self, name: &str) -> bool {
        self.as_str() == ".*"
            || self
                .compiled()
                .as_ref()
                .is_ok_and(|regex| regex.is_match(name).unwrap_or(false))
    }

    /// Returns the compiled expression, or why it is invalid or too large. The first call compiles
    /// it and caches the result.
    fn compiled(&self) -> &Result<fancy_regex::Regex, String> {
        self.0.1.get_or_init(|| {
            let text = self.as_str();
            if text.len() > NAME_BYTES_MAX {
                return Err(format!(
                    "A regular expression has at most {NAME_BYTES_MAX} bytes."
                ));
            }

            // The size limit applies to each part of the expression separately, and each group or
            // escape can begin a part.
            let parts = 1 + text.matches(['(', '\\']).count();
            let mut builder = RegexBuilder::new(&translate_pcre(text));
            builder
                .backtrack_limit(REGEX_STEPS_MAX)
                // The divisor is capped, so that an expression with many small parts still
                // compiles.
                .delegate_size_limit(REGEX_BYTES_MAX / parts.min(16));
            builder
                .build()
                .map_err(|error| format!("'{text}' is no regular expression: {error}"))
        })
    }
}

/// Rewrites an expression so that it means what it does in RabbitMQ's PCRE: `\w` and `\d` cover
/// only ASCII, and `\Q…\E` quotes text.
fn translate_pcre(mut text: &str) -> String {
    let mut rewritten = String::new();
    while let Some((before, rest)) = text.split_once('\\') {
        let mut chars = rest.chars();
        rewritten += before;
        let escaped = chars.next();
        text = chars.as_str();
        match escaped {
            Some('w') => rewritten += "[[:word:]]",
            Some('W') => rewritten += "[[:^word:]]",
            Some('d') => rewritten += "[[:digit:]]",
            Some('D') => rewritten += "[[:^digit:]]",
            Some('Q') => {
                let quoted;
                (quoted, text) = text.split_once("\\E").unwrap_or((text, ""));
                rewritten += &fancy_regex::escape(quoted);
            }
            other => rewritten.extend(['\\'].into_iter().chain(other)),
        }
    }
    rewritten + text
}

impl From<String> for Regex {
    fn from(text: String) -> Regex {
        Regex(Arc::new((text, OnceLock::new())))
    }
}

impl From<Regex> for String {
    fn from(regex: Regex) -> String {
        regex.as_str().to_owned()
    }
}

impl PartialEq for Regex {
    fn eq(&self, other: &Regex) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Regex {}

#[cfg(test)]
mod tests {
    #[test]
    fn expressions_mean_what_they_do_in_rabbitmq() {
        for (text, name, expected) in [
            (r"^[\w.-]{1,64}$", "a.b-7", true),
            (r"^\w{1,24}$", "ü", false),
            (r"^(?!amq\.).{1,255}$", "orders", true),
            (r"^\Qa.b\E\d$", "a.b7", true),
            (r"^\Qa.b\E\d$", "axb7", false),
            (r"^[^\W\d]\\w$", r"a\w", true),
        ] {
            let regex = super::Regex::from(text.to_owned());
            assert_eq!(
                (regex.check(), regex.is_match(name)),
                (Ok(()), expected),
                "{text}"
            );
        }
    }
}
