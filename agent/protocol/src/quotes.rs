//! Accepts values that still have the quotes of a shell, as files of environment variables leave them.

/// Strips a trailing line ending (as left by Windows editors) and the surrounding quotes that a shell would have
/// removed.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim_end_matches(['\r', '\n']);
    let inner = |quote| text.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote));
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}
