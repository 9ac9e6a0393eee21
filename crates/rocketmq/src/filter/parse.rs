//! Parses RocketMQ's subset of SQL-92 by recursive descent.

use super::{Filter, Operand, Test};
use crate::limits::FILTER_DEPTH_MAX;
use crate::message::TAG_HEADER;
use crate::status::{Code, Result, Status};

/// Each operator with its test, and whether that is negated. Longer operators come first.
const OPERATORS: [(&str, Test, bool); 10] = [
    ("<>", Test::Equal, true),
    ("!=", Test::Equal, true),
    ("<=", Test::Greater, true),
    (">=", Test::Less, true),
    ("=", Test::Equal, false),
    ("<", Test::Less, false),
    (">", Test::Greater, false),
    ("CONTAINS", Test::Contains, false),
    ("STARTSWITH", Test::StartsWith, false),
    ("ENDSWITH", Test::EndsWith, false),
];

pub(super) fn sql(text: &str) -> Result<Filter> {
    let mut parser = Parser(text.trim_start());
    let filter = parser.disjunction(0)?;
    if parser.0.is_empty() { Ok(filter) } else { Err(parser.expected("AND, OR or the end")) }
}

/// The rest of the text, without leading spaces.
struct Parser<'a>(&'a str);

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || "_$.-+".contains(c)
}

fn negate(is_negated: bool, filter: Filter) -> Filter {
    if is_negated { Filter::Not(Box::new(filter)) } else { filter }
}

impl Parser<'_> {
    fn disjunction(&mut self, depth: usize) -> Result<Filter> {
        self.list("OR", |it| it.list("AND", |it| it.factor(depth)).map(Filter::All))
            .map(Filter::Any)
    }

    fn factor(&mut self, depth: usize) -> Result<Filter> {
        Code::BadFilter.unless(depth < FILTER_DEPTH_MAX, "the filter is nested too deeply")?;
        if self.take("NOT") {
            return Ok(negate(true, self.factor(depth + 1)?));
        }
        if self.take("(") {
            let inner = self.disjunction(depth + 1)?;
            return self.need(")").map(|()| inner);
        }
        let left = self.operand()?;
        let (is_null_test, is_negated) = (self.take("IS"), self.take("NOT"));
        let filter = if is_null_test {
            self.need("NULL").map(|()| Filter::IsNull(left))
        } else {
            self.predicate(left)
        };
        Ok(negate(is_negated, filter?))
    }

    fn predicate(&mut self, left: Operand) -> Result<Filter> {
        if self.take("IN") {
            self.need("(")?;
            let others = self.list(",", Parser::operand)?;
            return self.need(")").map(|()| Filter::Test(left, Test::Equal, others));
        }
        if self.take("BETWEEN") {
            let below = self.test(left.clone(), Test::Less)?;
            self.need("AND")?;
            return Ok(negate(true, Filter::Any(vec![below, self.test(left, Test::Greater)?])));
        }
        match (OPERATORS.into_iter().find(|(operator, ..)| self.take(operator)), left) {
            (Some((_, test, is_negated)), left) => Ok(negate(is_negated, self.test(left, test)?)),
            (None, Operand::Boolean(truth)) => Ok(negate(!truth, Filter::All(Vec::new()))),
            (None, _) => Err(self.expected("a comparison")),
        }
    }

    fn test(&mut self, left: Operand, test: Test) -> Result<Filter> {
        match (test, self.operand()?) {
            (
                Test::Less | Test::Greater,
                Operand::Text(_) | Operand::Boolean(_) | Operand::Null,
            ) => Err(Code::BadFilter.because("<, > and BETWEEN compare numbers")),
            (Test::Equal, Operand::Null) => Ok(Filter::IsNull(left)),
            (_, right) => Ok(Filter::Test(left, test, vec![right])),
        }
    }

    fn operand(&mut self) -> Result<Operand> {
        // Two quotes in a row stand for one.
        let mut pieces = Vec::new();
        while let Some(quoted) = self.0.strip_prefix('\'') {
            let (piece, rest) =
                quoted.split_once('\'').ok_or_else(|| self.expected("a closing quote"))?;
            pieces.push(piece);
            self.0 = rest;
        }
        if !pieces.is_empty() {
            self.0 = self.0.trim_start();
            return Ok(Operand::Text(pieces.join("'")));
        }
        let (word, rest) = self.0.split_at(self.0.find(|c| !is_in_word(c)).unwrap_or(self.0.len()));
        let operand = match word.to_ascii_uppercase().as_str() {
            "TRUE" => Operand::Boolean(true),
            "FALSE" => Operand::Boolean(false),
            "NULL" => Operand::Null,
            _ if word == "TAGS" => Operand::Header(TAG_HEADER.to_owned()),
            _ if word.starts_with(|c: char| c.is_alphabetic() || "_$".contains(c)) => {
                Operand::Header(word.to_owned())
            }
            _ if word.parse::<f64>().is_ok() => Operand::Number(word.to_owned()),
            _ => return Err(self.expected("a property or a constant")),
        };
        self.0 = rest.trim_start();
        Ok(operand)
    }

    fn list<T>(
        &mut self,
        separator: &str,
        item: impl Fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn take(&mut self, token: &str) -> bool {
        let Some((front, rest)) = self.0.split_at_checked(token.len()) else { return false };
        let is_there = front.eq_ignore_ascii_case(token)
            && !(token.ends_with(is_in_word) && rest.starts_with(is_in_word));
        if is_there {
            self.0 = rest.trim_start();
        }
        is_there
    }

    fn need(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn expected(&self, what: &str) -> Status {
        match self.0 {
            "" => Code::BadFilter.because(format_args!("the filter needs {what} at its end")),
            rest => {
                Code::BadFilter.because(format_args!("the filter needs {what} at `{rest:.40}`"))
            }
        }
    }
}
