//! Decoding of hand-edited text files. Detects encodings other than UTF-8 and suggests how to convert them.
//!
//! It never guesses the meaning of bytes in an unknown code page.

/// The reason why a file cannot be decoded as text, and a suggested fix.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DecodeError {
    pub(crate) why: String,
    pub(crate) next: String,
}

/// Decodes a file's contents as UTF-8 and strips the byte order mark, if any.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, DecodeError> {
    let wrong_encoding = |why: &str, name: &str| {
        let next = format!("save it as UTF-8, or convert it: iconv -f {name} -t UTF-8 OLD > NEW");
        Err(DecodeError { why: why.to_owned(), next })
    };
    if bytes.starts_with(&[0xff, 0xfe, 0, 0]) || bytes.starts_with(&[0, 0, 0xfe, 0xff]) {
        return wrong_encoding("it is UTF-32 text", "UTF-32");
    }
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return wrong_encoding("it is UTF-16 text, as Windows PowerShell saves it", "UTF-16");
    }
    match detect_utf16_without_bom(&bytes) {
        Some(name) => return wrong_encoding("it is UTF-16 text without a byte order mark", name),
        None if bytes.contains(&0) => {
            let next = "is this the right file?".to_owned();
            return Err(DecodeError { why: "it is not a text file".into(), next });
        }
        None => {}
    }
    let text = String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let bytes = error.as_bytes();
        let line = 1 + bytes.iter().take(at).filter(|&&byte| byte == b'\n').count();
        let byte = bytes.get(at).copied().unwrap_or_default();
        DecodeError {
            why: format!("it is not UTF-8 but probably Latin-1 or Windows-1252: byte 0x{byte:02x} in line {line}"),
            next: "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8 OLD > NEW".into(),
        }
    })?;
    Ok(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text))
}

/// Detects UTF-16 without a byte order mark: in Latin-script text, every second byte is zero.
fn detect_utf16_without_bom(bytes: &[u8]) -> Option<&'static str> {
    let pairs = bytes.len() / 2;
    let zeros = |first: usize| bytes.iter().skip(first).step_by(2).filter(|&&byte| byte == 0).count();
    let (big, little) = (zeros(0), zeros(1));
    match pairs {
        0 => None,
        _ if little * 2 > pairs && big == 0 => Some("UTF-16LE"),
        _ if big * 2 > pairs && little == 0 => Some("UTF-16BE"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# für alle\nbind = \"[::]:7373\"\n";

    fn why(bytes: Vec<u8>) -> String {
        let refused = decode(bytes).unwrap_err();
        assert!(!refused.next.is_empty());
        refused.why
    }

    #[test]
    fn utf8_is_decoded_with_and_without_bom() {
        assert_eq!(decode(TEXT.into()).unwrap(), TEXT);
        assert_eq!(decode(format!("\u{feff}{TEXT}").into()).unwrap(), TEXT);
        assert_eq!(decode(Vec::new()).unwrap(), "");
    }

    #[test]
    fn non_utf8_file_error_names_detected_encoding() {
        let little: Vec<u8> = TEXT.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = TEXT.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for (mark, body) in [(&b"\xff\xfe"[..], &little), (b"\xfe\xff", &big), (b"", &little), (b"", &big)] {
            assert!(why([mark, body].concat()).contains("UTF-16"));
        }
        assert!(why(b"\xff\xfe\0\0#\0\0\0".to_vec()).contains("UTF-32"));
        let latin: Vec<u8> = TEXT.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
        let message = why(latin);
        assert!(message.contains("Latin-1") && message.contains("0xfc in line 1"), "{message}");
        assert!(why(b"\x7fELF\x02\x01\x01\0\0\0\0\0".to_vec()).contains("not a text file"));
    }
}
