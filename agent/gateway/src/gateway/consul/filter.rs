//! The expressions of the parameter `filter`, evaluated on the JSON of each item.
//!
//! ```text
//! any   = all {"or" all}
//! all   = term {"and" term}
//! term  = "not" term | "(" any ")" | match
//! match = SELECTOR ("==" | "!=" | ["not"] "contains" | ["not"] "matches") VALUE
//!       | VALUE ["not"] "in" SELECTOR | SELECTOR "is" ["not"] "empty"
//! ```

use quorate_protocol::limits::shown;
use regex::{Regex, RegexBuilder};
use serde_json::Value;

/// The limits on nesting, which bounds the stack, and on the work for one item.
const DEPTH_MAX: usize = 32;
const MATCHES_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 256 << 10;
const PATTERNS_MAX: usize = 4;
/// In an example, this key marks an object whose keys are chosen by users.
pub(super) const ANY_KEY: &str = "*";

#[derive(Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Match { selector: Vec<String>, test: Test, is_negated: bool },
}

#[derive(Debug)]
pub(super) enum Test {
    Equals(Value),
    Contains(String),
    Matches(Regex),
    IsEmpty,
}

impl Filter {
    /// Parses `text` for items that have the fields and types of `example`.
    pub(super) fn parse(text: &str, example: &Value) -> Result<Self, String> {
        let mut parser = Parser { rest: text, example, matches: 0, patterns: 0 };
        let filter = parser.any(0)?;
        if parser.rest.trim().is_empty() { Ok(filter) } else { Err(parser.expected("`and` or `or`")) }
    }

    pub(super) fn accepts(&self, item: &Value) -> bool {
        match self {
            Self::Any(parts) => parts.iter().any(|part| part.accepts(item)),
            Self::All(parts) => parts.iter().all(|part| part.accepts(item)),
            Self::Not(part) => !part.accepts(item),
            Self::Match { selector, test, is_negated } => {
                any_selected(item, selector, &|it| test.holds(it) != *is_negated)
            }
        }
    }
}

/// Returns whether `holds` accepts a selected value. A selector passes through lists, and a missing value is null.
fn any_selected(value: &Value, selector: &[String], holds: &dyn Fn(&Value) -> bool) -> bool {
    match (value, selector) {
        (_, []) => holds(value),
        (Value::Array(items), _) => items.iter().any(|item| any_selected(item, selector, holds)),
        (_, [key, rest @ ..]) => any_selected(&value[key], rest, holds),
    }
}

impl Test {
    fn holds(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Equals(expected), _) => value == expected,
            (Self::Contains(part), Value::String(text)) => text.contains(part),
            (Self::Contains(item), Value::Array(items)) => items.iter().any(|it| it == item),
            (Self::Contains(key), Value::Object(entries)) => entries.contains_key(key),
            (Self::Matches(pattern), Value::String(text)) => pattern.is_match(text),
            (Self::IsEmpty, Value::String(text)) => text.is_empty(),
            (Self::IsEmpty, Value::Array(items)) => items.is_empty(),
            (Self::IsEmpty, Value::Object(entries)) => entries.is_empty(),
            (Self::IsEmpty, Value::Null) => true,
            _ => false,
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
    example: &'a Value,
    matches: usize,
    patterns: usize,
}

fn is_in_word(it: char) -> bool {
    it.is_ascii_alphanumeric() || matches!(it, '_' | '-')
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> String {
        format!("expected {what} at {}", shown(self.rest))
    }

    /// Skips `token` if it comes next.
    fn eat(&mut self, token: &str) -> bool {
        let after = self.rest.trim_start().strip_prefix(token);
        let after = after.filter(|after| !(token.ends_with(is_in_word) && after.starts_with(is_in_word)));
        after.inspect(|after| self.rest = after).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn any(&mut self, depth: usize) -> Result<Filter, String> {
        let mut parts = vec![self.all(depth)?];
        while self.eat("or") {
            parts.push(self.all(depth)?);
        }
        Ok(Filter::Any(parts))
    }

    fn all(&mut self, depth: usize) -> Result<Filter, String> {
        let mut parts = vec![self.term(depth)?];
        while self.eat("and") {
            parts.push(self.term(depth)?);
        }
        Ok(Filter::All(parts))
    }

    fn term(&mut self, depth: usize) -> Result<Filter, String> {
        if depth > DEPTH_MAX || self.matches == MATCHES_MAX {
            return Err(format!("a filter has at most {DEPTH_MAX} levels and {MATCHES_MAX} conditions"));
        }
        if self.eat("not") {
            return Ok(Filter::Not(Box::new(self.term(depth + 1)?)));
        }
        if self.eat("(") {
            let inner = self.any(depth + 1)?;
            return self.expect(")").map(|()| inner);
        }
        self.matches += 1;
        self.condition()
    }

    fn condition(&mut self) -> Result<Filter, String> {
        let left = self.operand()?;
        let is_unary = self.eat("is");
        let has_not = self.eat("not");
        let operators: &[&str] = match (is_unary, has_not) {
            (true, _) => &["empty"],
            (false, true) => &["in", "contains", "matches"],
            (false, false) => &["==", "!=", "in", "contains", "matches"],
        };
        let operator =
            *operators.iter().find(|it| self.eat(it)).ok_or_else(|| self.expected(&operators.join(" or ")))?;
        let right = if is_unary { Vec::new() } else { self.operand()? };
        let (selector, value) = if operator == "in" { (right, left.join(".")) } else { (left, right.join(".")) };
        let name = shown(&selector.join("."));
        let example = self.example_of(&selector).ok_or_else(|| format!("the selector {name} is not valid"))?;
        let test = match (operator, example) {
            ("==" | "!=", Value::String(_)) => Some(Test::Equals(value.into())),
            ("==" | "!=", Value::Number(_)) => value.parse::<i64>().ok().map(|it| Test::Equals(it.into())),
            ("==" | "!=", Value::Bool(_)) => parse_bool(&value).map(|it| Test::Equals(it.into())),
            ("in" | "contains", Value::Array(items)) if items.iter().all(Value::is_string) => {
                Some(Test::Contains(value))
            }
            ("in" | "contains", Value::String(_) | Value::Object(_)) => Some(Test::Contains(value)),
            ("matches", Value::String(_)) => Some(Test::Matches(self.pattern(&value)?)),
            ("empty", Value::String(_) | Value::Array(_) | Value::Object(_)) => Some(Test::IsEmpty),
            _ => None,
        };
        let test = test.ok_or_else(|| format!("`{operator}` or its value does not fit the type of {name}"))?;
        Ok(Filter::Match { selector, test, is_negated: has_not || operator == "!=" })
    }

    fn pattern(&mut self, text: &str) -> Result<Regex, String> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(format!("a filter has at most {PATTERNS_MAX} regular expressions"));
        }
        RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).build().map_err(|error| error.to_string())
    }

    fn example_of(&self, selector: &[String]) -> Option<&'a Value> {
        selector.iter().try_fold(self.example, |value, key| {
            let object = value.get(0).unwrap_or(value);
            object.get(key).or(object.get(ANY_KEY))
        })
    }

    /// Reads a selector, or a value, whose parts the caller joins with dots again.
    fn operand(&mut self) -> Result<Vec<String>, String> {
        let mut parts = vec![self.word()?];
        loop {
            if self.eat(".") {
                parts.push(self.word()?);
            } else if self.eat("[") {
                parts.push(self.word()?);
                self.expect("]")?;
            } else {
                return Ok(parts);
            }
        }
    }

    /// Reads a name, a number, or a string in double quotes or backticks.
    fn word(&mut self) -> Result<String, String> {
        let text = self.rest.trim_start();
        let found = if let Some(raw) = text.strip_prefix('`') {
            raw.split_once('`').map(|(word, rest)| (word.to_owned(), rest))
        } else if text.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
            strings.next().and_then(Result::ok).map(|word| (word, &text[strings.byte_offset()..]))
        } else {
            let (word, rest) = text.split_at(text.find(|it| !is_in_word(it)).unwrap_or(text.len()));
            (!word.is_empty()).then(|| (word.to_owned(), rest))
        };
        let (word, rest) = found.ok_or_else(|| self.expected("a selector or a value"))?;
        self.rest = rest;
        Ok(word)
    }
}

/// Parses a boolean in the spellings that Go accepts.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn evaluate(text: &str) -> Result<bool, String> {
        let example = json!({"Name": "", "Port": 0, "Tags": [], "Meta": {ANY_KEY: ""}, "Checks": [{"Status": ""}]});
        let checks = json!([{"Status": "passing"}, {"Status": "critical"}]);
        let item = json!({"Name": "web", "Port": 80, "Tags": ["v1.2", "a b"], "Meta": {"a-b": "x"}, "Checks": checks});
        Filter::parse(text, &example).map(|filter| filter.accepts(&item))
    }

    #[test]
    fn filter_selects_by_operator_and_precedence() {
        for (text, expected) in [
            ("Name == web and Port != 81", true),
            ("Name == web or Port == 1 and Port == 2", true),
            ("(Name == web or Port == 1) and Port == 2", false),
            ("not Name == db and Port == 1", false),
            ("v1.2 in Tags and Tags contains `a b` and v1 not in Tags", true),
            (r#"Meta["a-b"] == "x" and "a-b" in Meta and we in Name"#, true),
            (r#"Meta.absent == """#, false),
            ("Meta.absent != x", true),
            ("Checks.Status != passing and Checks.Status == passing", true),
            ("Tags is empty or Name not matches `^w`", false),
        ] {
            assert_eq!(evaluate(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_filter_is_refused_instead_of_ignored() {
        let deep = "(".repeat(10_000);
        for text in ["name == web", "Port == http", "Tags == a", "Name = web", "Name == web x", "(Port == 1", &deep] {
            assert!(evaluate(text).is_err(), "{text}");
        }
    }

    /// Bytes select tokens, so that many inputs are expressions.
    #[test]
    fn fuzz_filter() {
        const TOKENS: &str =
            r#"Name==web Port!=1 Name Tags Meta.x Checks.Status ["é"] == in matches is empty not and or ( ) ` ""#;
        let tokens = Vec::from_iter(TOKENS.split(' '));
        bolero::check!().for_each(|bytes: &[u8]| {
            let words = Vec::from_iter(bytes.iter().take(16).map(|byte| tokens[usize::from(*byte) % tokens.len()]));
            let _ = evaluate(&String::from_utf8_lossy(bytes));
            for text in (0..=words.len()).map(|count| words[..count].join(" ")) {
                if let Ok(result) = evaluate(&text) {
                    assert_eq!(evaluate(&format!("not ({text})")), Ok(!result), "{text}");
                }
            }
        });
    }
}
