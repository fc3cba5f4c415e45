//! "Did you mean" suggestions for misspelled words.
//!
//! Suggestions are only displayed. Input is never corrected automatically.

/// The number of leading characters of a word that are compared.
const CHARS_MAX: usize = 64;

/// Returns the known word with the smallest edit distance to `word`, if it is close enough to be a typo.
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word: String = word.chars().take(CHARS_MAX).map(|c| c.to_ascii_lowercase()).collect();
    let (distance, best) = known.into_iter().map(|known| (strsim::levenshtein(&word, known), known)).min()?;
    (distance <= (best.len() / 3).max(1)).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestion_matches_typos_but_not_unrelated_words() {
        let agents = ["rome-1", "rome-2", "oslo"];
        assert_eq!(nearest("Rome_1", agents), Some("rome-1"));
        assert_eq!(nearest("olso", ["oslo", "x"]), None, "two slips in four letters");
        assert_eq!(nearest("osl", agents), Some("oslo"));
        assert_eq!(nearest("paris", agents), None);
        assert_eq!(nearest("b", ["a"]), Some("a"));
        assert_eq!(nearest("a", []), None);
    }
}
