//! `ssl.principal.mapping.rules`: from the subject of a certificate to the name of a user.
//!
//! Rules are `RULE:pattern/replacement/`, with `L` or `U` behind it to change the case, or `DEFAULT`. The first
//! one whose pattern matches the whole subject counts.

use regex_lite::Regex;

use crate::error::{SetupError, because};

#[derive(Debug)]
pub(crate) struct Mapping(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    pattern: Regex,
    replacement: String,
    case: fn(&str) -> String,
}

impl Mapping {
    /// Parses the value of `ssl.principal.mapping.rules`. `DEFAULT` becomes a rule that keeps the whole subject.
    pub(crate) fn parse(text: &str) -> Result<Mapping, SetupError> {
        let regex = |text: &str| Regex::new(text).map_err(because("ssl.principal.mapping.rules"));
        let syntax =
            regex(r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)")?;
        let group = regex(r"\$(\d)")?;
        let escaped = regex(r"\\(.)")?;

        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let Some(found) = syntax.captures(rest) else {
                return Err(SetupError(format!(
                    "ssl.principal.mapping.rules: '{rest}' is neither RULE:pattern/replacement/ nor DEFAULT"
                )));
            };

            let part = |number, default| found.get(number).map_or(default, |it| it.as_str());
            // In Java, letters may follow the number of a group. Here they would be part of its name, so `$1` becomes `${1}`.
            let replacement = group.replace_all(part(2, "$0"), "$${$1}");
            rules.push(Rule {
                pattern: regex(&format!("^(?:{})$", part(1, ".*")))?,
                replacement: escaped.replace_all(&replacement, "$1").into_owned(),
                case: match part(3, "") {
                    "L" => str::to_lowercase,
                    "U" => str::to_uppercase,
                    _ => str::to_owned,
                },
            });
            rest = rest.get(part(0, "").len()..).unwrap_or_default();
        }
        Ok(Mapping(rules))
    }

    /// The user name for a certificate's subject, by the first matching rule. `None` if no rule matches, or the name is empty.
    pub(crate) fn user(&self, subject: &str) -> Option<String> {
        let rule = self.0.iter().find(|rule| rule.pattern.is_match(subject))?;
        Some((rule.case)(&rule.pattern.replace(subject, &rule.replacement)))
            .filter(|it| !it.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_names_the_user() {
        let rules = r"RULE:^CN=(.*?),OU=Apps.*$/$1/L, RULE:CN=(.*),O=a\/b/$1_x\/y/U";
        let user = |rules: &str, subject| Mapping::parse(rules).unwrap().user(subject);
        assert_eq!(user(rules, "CN=Shop,OU=Apps,O=a/b").unwrap(), "shop");
        assert_eq!(user(rules, "CN=Shop,O=a/b").unwrap(), "SHOP_X/Y");
        assert_eq!(user(rules, "CN=Shop,O=a/bc"), None);
        assert_eq!(user(&format!("{rules},DEFAULT"), "CN=Shop").unwrap(), "CN=Shop");
        assert_eq!(user("DEFAULT", ""), None);
        assert!(Mapping::parse("RULE:a/b").is_err() && Mapping::parse("RULE:(/b/").is_err());
    }
}
