//! Escapes untrusted text so that it is safe to print in a log or terminal.

/// Maximum number of input characters that `sanitize` keeps.
const TEXT_CHARS_MAX: usize = 200;

/// Escapes all control and invisible characters in `text`, and truncates it after 200 characters.
///
/// Quotes and printable characters of all scripts are kept. Bidirectional overrides are escaped, since they can reorder
/// a line.
pub fn sanitize(text: &str) -> String {
    let mut clean = String::with_capacity(text.len().min(TEXT_CHARS_MAX));
    for (count, c) in text.chars().enumerate() {
        if count == TEXT_CHARS_MAX {
            clean.push('…');
            break;
        }
        if c.is_control() || invisible(c) {
            clean.extend(c.escape_unicode());
        } else {
            clean.push(c);
        }
    }
    clean
}

/// Returns whether `c` is an invisible format character that changes how the surrounding text is displayed.
fn invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes.
pub(crate) fn prefix(text: &str, bytes_max: usize) -> &str {
    (0..=bytes_max).rev().find_map(|end| text.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitize_escapes_terminal_control_characters() {
        let evil = "\u{1b}]0;pwn\u{7}\nFAKE\r\u{9b}31m\u{202e}x\0";
        let clean = sanitize(evil);
        assert!(clean.chars().all(|c| !c.is_control() && !invisible(c)), "{clean}");
        assert_eq!(sanitize("plain text, \"quoted\", größe"), "plain text, \"quoted\", größe");
    }

    #[test]
    fn sanitize_truncates_only_text_over_length_limit() {
        let limit = "x".repeat(TEXT_CHARS_MAX);
        assert_eq!(sanitize(&limit), limit);
        assert_eq!(sanitize(&format!("{limit}y")), format!("{limit}…"));
    }
}
