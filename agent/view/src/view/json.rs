//! Decides which values a database can store as JSON without loss, and encodes headers as JSON.

use serde_json::{Map, Value, json};
use std::borrow::Cow;

/// The maximum nesting of a JSON value. Both databases parse recursively, and refuse deeper values at some point.
const DEPTH_MAX: usize = 100;
/// The maximum length of a number and the maximum magnitude of its exponent. PostgreSQL expands or refuses larger
/// exponents, and SQLite reads them as infinity.
const NUMBER_BYTES_MAX: usize = 300;
const EXPONENT_MAX: u32 = 308;

/// Returns `value` as text if it is JSON from which `jsonb` loses nothing but formatting.
///
/// That excludes `\u0000`, lone surrogates, duplicate keys, extreme numbers and deep nesting.
pub(super) fn storable(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?;
    let mut validator = Validator { text, at: 0, keys: Vec::new() };
    validator.value(0)?;
    validator.token().is_none().then_some(text)
}

/// A JSON parser that builds nothing. It runs for every record, and `serde_json` cannot check these rules in one pass.
/// Each method returns `None` if the text is not storable.
struct Validator<'a> {
    text: &'a str,
    /// The index of the next byte.
    at: usize,
    /// The keys of all open objects, outermost first.
    keys: Vec<Cow<'a, str>>,
}

impl<'a> Validator<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn token(&mut self) -> Option<u8> {
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.rest().first().copied()
    }

    /// Consumes the bytes that satisfy `matches`, and returns their number.
    fn skip(&mut self, matches: impl Fn(u8) -> bool) -> usize {
        let len = self.rest().iter().take_while(|byte| matches(**byte)).count();
        self.at += len;
        len
    }

    /// Consumes `expected` if it is next.
    fn eat(&mut self, expected: &[u8]) -> bool {
        let is_next = self.rest().starts_with(expected);
        self.at += if is_next { expected.len() } else { 0 };
        is_next
    }

    /// Validates a value within `depth` containers.
    fn value(&mut self, depth: usize) -> Option<()> {
        match self.token()? {
            b'{' | b'[' if depth == DEPTH_MAX => None,
            b'[' => self.members(b']', |this| this.value(depth + 1)),
            b'{' => self.object(depth + 1),
            b'"' => self.string().map(drop),
            b'-' | b'0'..=b'9' => self.number(),
            _ => (self.eat(b"true") || self.eat(b"false") || self.eat(b"null")).then_some(()),
        }
    }

    /// Validates a list from its opening bracket to `close`.
    fn members(&mut self, close: u8, mut member: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.at += 1;
        if self.token()? != close {
            member(self)?;
            while self.token()? == b',' {
                self.at += 1;
                member(self)?;
            }
        }
        self.eat(&[close]).then_some(())
    }

    fn object(&mut self, depth: usize) -> Option<()> {
        let first = self.keys.len();
        self.members(b'}', |this| {
            this.token().filter(|byte| *byte == b'"')?;
            let key = this.string()?;
            this.keys.push(key);
            this.token()?;
            this.eat(b":").then(|| this.value(depth))?
        })?;
        let keys = &mut self.keys[first..];
        keys.sort_unstable_by(|a, b| a.len().cmp(&b.len()).then_with(|| a.cmp(b)));
        let is_unique = keys.windows(2).all(|pair| pair[0] != pair[1]);
        self.keys.truncate(first);
        is_unique.then_some(())
    }

    fn string(&mut self) -> Option<Cow<'a, str>> {
        let (start, mut has_escapes) = (self.at, false);
        self.at += 1;
        loop {
            self.skip(|byte| byte >= b' ' && byte != b'"' && byte != b'\\');
            match self.rest().first()? {
                b'"' => break,
                b'\\' => (self.at, has_escapes) = (self.at + 2, true),
                _ => return None,
            }
        }
        self.at += 1;
        if !has_escapes {
            return Some(self.text[start + 1..self.at - 1].into());
        }
        // This refuses invalid escapes and lone surrogates.
        let decoded: String = serde_json::from_str(&self.text[start..self.at]).ok()?;
        (!decoded.contains('\0')).then_some(decoded.into())
    }

    fn number(&mut self) -> Option<()> {
        let start = self.at;
        self.eat(b"-");
        if !self.eat(b"0") {
            self.digits()?;
        }
        if self.eat(b".") {
            self.digits()?;
        }
        if self.eat(b"e") || self.eat(b"E") {
            let _ = self.eat(b"+") || self.eat(b"-");
            self.digits()?.parse::<u32>().ok().filter(|exponent| *exponent <= EXPONENT_MAX)?;
        }
        (self.at - start <= NUMBER_BYTES_MAX).then_some(())
    }

    fn digits(&mut self) -> Option<&'a str> {
        let len = self.skip(|byte| byte.is_ascii_digit());
        (len > 0).then(|| &self.text[self.at - len..self.at])
    }
}

/// Encodes headers as an object. A repeated name has an array of its values. A value that contains NUL, which `jsonb`
/// refuses, is `{"hex": "..."}`.
pub(super) fn headers(headers: &[(String, String)]) -> Cow<'static, str> {
    if headers.is_empty() {
        return "{}".into();
    }
    let mut object = Map::new();
    for (name, value) in headers {
        let value = if value.contains('\0') { json!({ "hex": hex::encode(value) }) } else { json!(value) };
        match object.get_mut(name) {
            None => drop(object.insert(name.clone(), value)),
            Some(Value::Array(values)) => values.push(value),
            Some(first) => *first = json!([first.take(), value]),
        }
    }
    Value::Object(object).to_string().into()
}
