//! A tolerant parser for hand-edited PEM files: concatenated with `cat`, saved by an editor, or pasted with
//! indentation. No certificate is silently skipped: each is parsed, or the file is reported as damaged.
//!
//! Line-based parsers miss a block whose BEGIN marker directly follows the previous END marker or a byte order mark.
//! This module therefore locates the blocks by their markers and passes only their contents to the PEM parser.

use std::path::Path;

use ::pem;
use quorate_primitives::text;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::CertsError;

/// Maximum number of certificates, or of keys, in one file.
pub(crate) const BLOCKS_MAX: usize = 8;
/// Maximum length of a PEM label, in bytes. For comparison, the label `ENCRYPTED PRIVATE KEY` is 21 bytes long.
const LABEL_BYTES_MAX: usize = 64;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// A PEM block: its label and the text between the BEGIN and END markers.
struct Block<'a> {
    label: &'a [u8],
    body: &'a [u8],
}

/// Returns the text of a PEM file, in which a line-based parser finds all blocks.
///
/// Files that were joined have byte order marks in the middle, which become line breaks. PowerShell's `>>` also adds
/// UTF-16 to a file in UTF-8; PEM is ASCII, so that part is readable without its zero bytes.
///
/// # Errors
/// Fails if a block in UTF-8 follows UTF-16, because it would be skipped.
pub fn text_of(bytes: &[u8]) -> Result<String, &'static str> {
    let text = text::decode_lossy(bytes);
    if !text.contains('\0') && bytes.contains(&0) && find(bytes, BEGIN).is_some() {
        return Err("it begins in UTF-16 and continues in UTF-8; save its parts as UTF-8, and join them again");
    }
    Ok(text.replace('\0', "").replace(['\u{feff}', char::REPLACEMENT_CHARACTER], "\n"))
}

/// Parses all certificates in a file. Fails unless there are between one and [`BLOCKS_MAX`].
pub(crate) fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertsError> {
    let text = text_of(bytes).map_err(|why| malformed(path, why))?;
    let mut all = Vec::new();
    for block in blocks(text.as_bytes()).map_err(|why| malformed(path, why))? {
        match block.label {
            // `X509 CERTIFICATE` is the label used by early OpenSSL releases.
            b"CERTIFICATE" | b"X509 CERTIFICATE" => {
                let read = CertificateDer::from_pem_slice(&block.normalized(b"CERTIFICATE"));
                all.push(read.map_err(|_| malformed(path, "its PEM is damaged"))?);
            }
            b"TRUSTED CERTIFICATE" => {
                return Err(malformed(
                    path,
                    "it contains a TRUSTED CERTIFICATE, which only openssl reads; convert it with `openssl x509 -in FILE`",
                ));
            }
            b"PKCS7" => {
                let why = "it contains PKCS #7; convert it with `openssl pkcs7 -print_certs -in FILE`";
                return Err(malformed(path, why));
            }
            // Ignore keys and parameters stored in the same file.
            _ => {}
        }
    }
    match all.len() {
        0 if text.contains("PRIVATE KEY-----") => {
            Err(malformed(path, "it contains a private key instead of a certificate; were two files swapped?"))
        }
        0 => Err(malformed(path, diagnose_non_pem(bytes, "it contains no PEM certificate"))),
        1..=BLOCKS_MAX => Ok(all),
        _ => Err(malformed(path, "it contains too many certificates")),
    }
}

/// Parses all private keys in a file. Fails unless there are between one and [`BLOCKS_MAX`].
pub(crate) fn keys(path: &Path, bytes: &[u8]) -> Result<Vec<PrivateKeyDer<'static>>, CertsError> {
    const NONE: &str = "it contains no private key in PEM";
    let text = text_of(bytes).map_err(|why| malformed(path, why))?;
    let mut all = Vec::new();
    for block in blocks(text.as_bytes()).map_err(|why| malformed(path, why))? {
        match block.label {
            b"PRIVATE KEY" | b"EC PRIVATE KEY" | b"RSA PRIVATE KEY" if !block.is_encrypted() => {
                let read = PrivateKeyDer::from_pem_slice(&block.normalized(block.label));
                all.push(read.map_err(|_| malformed(path, NONE))?);
            }
            label if label.ends_with(b"PRIVATE KEY") => {
                let why =
                    "its private key is encrypted or in an unknown format; convert it with `openssl pkey -in FILE`";
                return Err(malformed(path, why));
            }
            _ => {}
        }
    }
    match all.len() {
        0 => Err(malformed(path, diagnose_non_pem(bytes, NONE))),
        1..=BLOCKS_MAX => Ok(all),
        _ => Err(malformed(path, "it contains too many private keys")),
    }
}

/// Encodes DER-encoded `certificates` as consecutive PEM blocks.
pub fn write(certificates: &[impl AsRef<[u8]>]) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    certificates.iter().map(|der| pem::encode_config(&pem::Pem::new("CERTIFICATE", der.as_ref()), lines)).collect()
}

/// Returns the error message for a file without a usable PEM block. Recognizes PKCS #12 and DER from the first bytes,
/// and otherwise returns `fallback`.
fn diagnose_non_pem(bytes: &[u8], fallback: &'static str) -> &'static str {
    // DER and PKCS #12 files both start with an ASN.1 SEQUENCE, so distinguish them by its first element. That element
    // is another SEQUENCE in a certificate, the version number 0 or 1 in a key, and the version number 3 in PKCS #12.
    match der_sequence(bytes) {
        Some([2, 1, 3, ..]) => "it is PKCS #12, not PEM; convert it with `openssl pkcs12 -nodes -in FILE`",
        Some(_) => "it is DER, not PEM; convert it with `openssl x509 -inform der` or `openssl pkey -inform der`",
        None => fallback,
    }
}

/// Returns the contents of `bytes` if it is exactly one DER SEQUENCE.
fn der_sequence(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = match bytes {
        [0x30, length @ 0..=0x7f, rest @ ..] => (usize::from(*length), rest),
        [0x30, 0x81, length, rest @ ..] => (usize::from(*length), rest),
        [0x30, 0x82, high, low, rest @ ..] => (usize::from(u16::from_be_bytes([*high, *low])), rest),
        _ => return None,
    };
    (rest.len() == length).then_some(rest)
}

/// Extracts all PEM blocks, ignoring the text around them.
fn blocks(bytes: &[u8]) -> Result<Vec<Block<'_>>, &'static str> {
    let mut found = Vec::new();
    let mut rest = bytes;
    while let Some(at) = find(rest, BEGIN) {
        let (outside, block) = rest.split_at(at);
        reject_partial_markers(outside)?;
        let block = &block[BEGIN.len()..];
        let head = &block[..block.len().min(LABEL_BYTES_MAX + DASHES.len())];
        let end = find(head, DASHES).ok_or("its PEM is damaged: a BEGIN line is cut off")?;
        let (label, block) = (&block[..end], &block[end + DASHES.len()..]);
        let marker = [END, label, DASHES].concat();
        let end = find(block, &marker).ok_or("its PEM is damaged")?;
        let (body, after) = block.split_at(end);
        if find(body, BEGIN).is_some() {
            return Err("its PEM is damaged: a block has no END line");
        }
        found.push(Block { label, body });
        rest = &after[marker.len()..];
    }
    reject_partial_markers(rest)?;
    Ok(found)
}

/// Fails if the text outside the PEM blocks contains an incomplete BEGIN or END line (with missing or typographic
/// dashes), which indicates a damaged block.
fn reject_partial_markers(outside: &[u8]) -> Result<(), &'static str> {
    let dashed = |at: usize| matches!(&outside[..at], [.., b'-'] | [.., 0xe2, 0x80, 0x93 | 0x94]);
    for word in [b"BEGIN ".as_slice(), b"END "] {
        let mut from = 0;
        while let Some(at) = find(&outside[from..], word) {
            if dashed(from + at) {
                return Err("its PEM is damaged: a BEGIN or END line is unmatched or lacks dashes");
            }
            from += at + word.len();
        }
    }
    Ok(())
}

fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len()).position(|window| window == needle)
}

impl Block<'_> {
    /// Whether this is a key in the legacy encrypted format, which has an `ENCRYPTED` header inside the block.
    fn is_encrypted(&self) -> bool {
        find(self.body, b"ENCRYPTED").is_some()
    }

    /// Re-encodes the block with `label` and without whitespace in its body, so that any PEM parser accepts it.
    fn normalized(&self, label: &[u8]) -> Vec<u8> {
        let body: Vec<u8> = self.body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        [BEGIN, label, DASHES, b"\n", &body, b"\n", END, label, DASHES, b"\n"].concat()
    }
}

/// Builds a `CertsError::Malformed` for `path`.
pub(crate) fn malformed(path: &Path, why: &str) -> CertsError {
    CertsError::Malformed { path: path.to_owned(), why: why.to_owned() }
}
