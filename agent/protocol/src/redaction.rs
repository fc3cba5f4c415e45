//! Keeps tokens out of messages.

/// The beginnings of join tokens, API tokens and both kinds of cluster token.
pub const PREFIXES: [&str; 4] = ["qj1_", "qa1_", "qs1_", "ql1_"];
/// A prefix that is followed by fewer digits is not taken for a token.
const SECRET_DIGITS_MIN: usize = 16;

/// Returns whether `text` may contain a token, and must therefore not be printed.
pub fn resembles_token(text: &str) -> bool {
    let has_secret = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= SECRET_DIGITS_MIN;
    PREFIXES.iter().any(|prefix| text.split(prefix).skip(1).any(has_secret))
}

/// Replaces each token in `text`, or part of one, by its prefix.
pub fn without_tokens(mut text: String) -> String {
    for prefix in PREFIXES {
        let mut from = 0;
        while let Some(found) = text[from..].find(prefix) {
            from += found + prefix.len();
            let length = text[from..].bytes().take_while(|byte| byte.is_ascii_hexdigit() || *byte == b'_').count();
            if length >= SECRET_DIGITS_MIN {
                text.replace_range(from..from + length, "...");
            }
        }
    }
    text
}
