//! `ssl.principal.mapping.rules`: from the subject of a certificate to the name of a user.
//!
//! Rules are `RULE:pattern/replacement/`, with `L` or `U` behind it to change the case, or
//! `DEFAULT`. The first one whose pattern matches the whole subject counts.

use regex_lite::Regex;

use crate::error::{SetupError, with_context};

#[derive(Debug)]
pub(crate) struct PrincipalMapping(Vec<MappingRule>);

#[derive(Debug)]
struct MappingRule {
    pattern: Regex,
    replacement: String,
    case: fn(&str) -> String,
}

impl PrincipalMapping {
    /// Parses the value of `ssl.principal.mapping.rules`. `DEFAULT` becomes a rule that keeps the
    /// whole subject.
    pub(crate) fn parse(text: &str) -> Result<PrincipalMapping, SetupError> {
        let regex =
            |text: &str| Regex::new(text).map_err(with_context("ssl.principal.mapping.rules"));
        let syntax =
            regex(r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)")?;
        let group_reference = regex(r"\$(\d)")?;
        let escaped = regex(r"\\(.)")?;

        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let Some(captures) = syntax.captures(rest) else {
                return Err(SetupError(format!(
                    "ssl.principal.mapping.rules: '{rest}' is neither RULE:pattern/replacement/ nor DEFAULT"
                )));
            };

            let capture_or = |index, default| {
                captures
                    .get(index)
                    .map_or(default, |capture| capture.as_str())
            };
            // In Java, letters may follow the number of a group. Here they would be part of its
            // name, so `$1` becomes `${1}`.
            let replacement = group_reference.replace_all(capture_or(2, "$0"), "$${$1}");
            rules.push(MappingRule {
                pattern: regex(&format!("^(?:{})$", capture_or(1, ".*")))?,
                replacement: escaped.replace_all(&replacement, "$1").into_owned(),
                case: match capture_or(3, "") {
                    "L" => str::to_lowercase,
                    "U" => str::to_uppercase,
                    _ => str::to_owned,
                },
            });
            rest = rest.get(capture_or(0, "").len()..).unwrap_or_default();
        }
        Ok(PrincipalMapping(rules))
    }

    /// The user name for a certificate's subject, by the first matching rule. `None` if no rule
    /// matches, or the name is empty.
    pub(crate) fn user_of(&self, subject: &str) -> Option<String> {
        let rule = self.0.iter().find(|rule| rule.pattern.is_match(subject))?;
        Some((rule.case)(
            &rule.pattern.replace(subject, &rule.replacement),
        ))
        .filter(|name| !name.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_names_the_user() {
        let rules = r"RULE:^CN=(.*?),OU=Apps.*$/$1/L, RULE:CN=(.*),O=a\/b/$1_x\/y/U";
        let user = |rules: &str, subject| PrincipalMapping::parse(rules).unwrap().user_of(subject);
        assert_eq!(user(rules, "CN=Shop,OU=Apps,O=a/b").unwrap(), "shop");
        assert_eq!(user(rules, "CN=Shop,O=a/b").unwrap(), "SHOP_X/Y");
        assert_eq!(user(rules, "CN=Shop,O=a/bc"), None);
        assert_eq!(
            user(&format!("{rules},DEFAULT"), "CN=Shop").unwrap(),
            "CN=Shop"
        );
        assert_eq!(user("DEFAULT", ""), None);
        assert!(
            PrincipalMapping::parse("RULE:a/b").is_err()
                && PrincipalMapping::parse("RULE:(/b/").is_err()
        );
    }
}
