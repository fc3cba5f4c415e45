//! Support for `quorate explain`: renders the page for an error code, and finds the closest code to a mistyped one.
//! This module does not depend on any diagnostics.

use super::{Cause, pages};

/// Renders the explanation page of `cause` as lines of text.
#[must_use]
pub fn page(cause: Cause) -> Vec<String> {
    let pages::Page { meaning: means, detection: seen, steps: todo, avoid: never } = cause.row().page;
    let mut lines = vec![format!("{}  {}  ({})", cause.code(), cause.title(), cause.severity())];
    let mut section = |title: &str, text: &[&str], numbered: bool| {
        lines.extend([String::new(), title.to_owned()]);
        for (at, item) in text.iter().enumerate() {
            let prefix = if numbered { format!("  {}) ", at + 1) } else { "  ".into() };
            let indent = " ".repeat(prefix.len());
            let wrapped = wrap(item, 96);
            lines.extend(
                wrapped
                    .into_iter()
                    .enumerate()
                    .map(|(n, line)| if n == 0 { format!("{prefix}{line}") } else { format!("{indent}{line}") }),
            );
        }
    };
    section("What it means", &[means], false);
    section("How it is recognised", &[seen], false);
    section("What to do", todo, true);
    section("What not to do", &[never], false);
    lines
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let last = lines.last_mut();
        match last {
            Some(line) if line.is_empty() => line.push_str(word),
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Returns the cause that `text` most likely refers to.
/// If `text` contains digits, this is the cause with the closest code number. Otherwise it is the first cause whose
/// title contains `text`.
#[must_use]
pub fn nearest(text: &str) -> Option<Cause> {
    let digits: String = text.chars().filter(char::is_ascii_digit).take(6).collect();
    let Ok(number) = digits.parse::<u32>() else {
        let word = text.trim().to_lowercase();
        return Cause::all().find(|cause| word.len() > 2 && cause.title().to_lowercase().contains(&word));
    };
    Cause::all().min_by_key(|cause| u32::from(cause.row().number).abs_diff(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_code_has_distinct_explanation_page() {
        let mut seen = std::collections::BTreeSet::new();
        for cause in Cause::all() {
            let lines = page(cause);
            assert!(lines[0].starts_with(&cause.code()), "{lines:?}");
            assert!(lines.iter().all(|line| line.chars().count() <= 110), "{lines:?}");
            let text = lines[1..].join("\n");
            assert!(text.len() > 300, "the explanation of {cause:?} is too short: {text}");
            assert!(seen.insert(text), "{cause:?} has the page of another cause");
        }
    }

    #[test]
    fn nearest_finds_cause_by_closest_number_or_title_word() {
        assert_eq!(nearest("E0144"), Some(Cause::ProcessStalled));
        assert_eq!(nearest("E9999"), Some(Cause::TokenFileExposed));
        assert_eq!(nearest("Quorum"), Some(Cause::QuorumDown));
        assert_eq!((nearest(""), nearest("x"), nearest("nonsense")), (None, None, None));
    }
}
