//! `--match KEY=REGEX`: selects members that have a tag whose entire value matches a regular expression.

use regex::{Regex, RegexBuilder};
use std::collections::BTreeMap;

/// The size limit that the crate `regex` applies by default.
const COMPILED_BYTES_DEFAULT: usize = 10 << 20;

/// A parsed `--match` argument.
#[derive(Clone, Debug)]
pub struct Pattern {
    key: String,
    value: Regex,
}

/// Parses `KEY=REGEX`.
pub fn parse(text: &str) -> Result<Pattern, String> {
    parse_within(text, COMPILED_BYTES_DEFAULT)
}

/// Parses `KEY=REGEX`, unless the compiled expression would exceed `bytes_max`.
pub(crate) fn parse_within(text: &str, bytes_max: usize) -> Result<Pattern, String> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("write it as key=regex")?;
    // Anchor the pattern to the entire value, as Serf does.
    let value = RegexBuilder::new(&format!("^(?:{value})$")).size_limit(bytes_max).build().map_err(|error| {
        let why = error.to_string();
        why.lines().last().unwrap_or("it is not a regular expression").trim_start_matches("error: ").to_owned()
    })?;
    Ok(Pattern { key: key.to_owned(), value })
}

/// Returns whether `tags` match all patterns.
pub fn matches_all(patterns: &[Pattern], tags: &BTreeMap<String, String>) -> bool {
    patterns.iter().all(|pattern| tags.get(&pattern.key).is_some_and(|value| pattern.value.is_match(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_pattern_must_match_entire_value() {
        let tags = [("role".to_owned(), "web-1".to_owned())].into();
        for (pattern, expected) in
            [("role=web.*", true), ("role=web", false), ("role=db|web-[0-9]", true), ("zone=.*", false)]
        {
            assert_eq!(matches_all(&[parse(pattern).unwrap()], &tags), expected, "{pattern}");
        }
        assert!(matches_all(&[], &tags));
        assert!(parse("role").is_err() && parse("role=(").unwrap_err().contains("unclosed group"));
    }
}
