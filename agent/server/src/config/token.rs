//! Reads a join token from a file, or from the value of its environment variable. No error quotes the token.

use super::{ConfigError, text};
use quorate_certs::{JoinToken, TokenError};
use quorate_protocol::quotes::unquoted;
use quorate_protocol::redaction::resembles_token;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
#[cfg(unix)]
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The environment variable that holds a token. Child processes do not inherit it.
pub const TOKEN_VARIABLE: &str = "QUORATE_TOKEN";
/// The number of bytes that are read from a token's file. A token in UTF-16 has fewer than 300.
const FILE_BYTES_MAX: u64 = 4 << 10;

/// The origin of a join token. Only joining needs it, so a used token's file can be deleted.
pub struct TokenSource {
    file: Option<PathBuf>,
    variable: Option<OsString>,
    /// The token, once it was read. The file may be a pipe, which cannot be read again.
    token: OnceLock<JoinToken>,
}

impl std::fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenSource").finish_non_exhaustive()
    }
}

#[doc(hidden)]
impl TokenSource {
    /// `file` takes precedence over `variable`, the value of [`TOKEN_VARIABLE`]. An empty value counts as unset.
    pub fn new(file: Option<PathBuf>, variable: Option<OsString>) -> Self {
        let variable = variable.filter(|value| !unquoted(&value.to_string_lossy()).trim().is_empty());
        Self { file, variable, token: OnceLock::new() }
    }

    pub(crate) fn is_given(&self) -> bool {
        self.file.is_some() || self.variable.is_some()
    }

    /// Reads a token that the agent does not need, for [`get`](Self::get). Ignores errors, and never blocks on a pipe.
    pub(crate) fn read_if_available(self: &Arc<Self>) {
        if self.file.as_deref().is_none_or(Path::is_file) {
            let _ = self.read();
        }
        // A terminal is not read, because that would suspend an agent in the background.
        #[cfg(unix)]
        if self.file.as_ref().and_then(|file| file.metadata().ok()).is_some_and(|it| it.file_type().is_fifo()) {
            let source = Arc::clone(self);
            let _ = std::thread::Builder::new().name("token".into()).spawn(move || drop(source.read()));
        }
    }

    /// Returns the token if it has been read.
    pub(crate) fn get(&self) -> Option<&JoinToken> {
        self.token.get()
    }

    pub fn read(&self) -> Result<&JoinToken, ConfigError> {
        if let Some(token) = self.token.get() {
            return Ok(token);
        }
        let (origin, text) = match (&self.file, &self.variable) {
            (Some(file), _) => (file.display().to_string(), read_file(file, "--token-file")?),
            (None, Some(value)) => (TOKEN_VARIABLE.to_owned(), value.to_string_lossy().into_owned()),
            (None, None) => {
                let next = format!("set {TOKEN_VARIABLE} or --token-file; `quorate token create` makes a token");
                return Err(ConfigError::new("the token is missing", "it is exchanged for a certificate", next));
            }
        };
        let token = unquoted(text.trim()).parse().map_err(|error: TokenError| {
            let [why, next] = error.what_and_next();
            ConfigError::new(format!("{origin} holds no join token"), why, next)
        })?;
        Ok(self.token.get_or_init(|| token))
    }
}

/// Reads the file with a token that `flag` names.
pub(crate) fn read_file(path: &Path, flag: &str) -> Result<String, ConfigError> {
    if resembles_token(&path.to_string_lossy()) {
        let or_variable = if flag == "--token-file" { format!(", or into {TOKEN_VARIABLE}") } else { String::new() };
        let next = format!("put the token into a file{or_variable}");
        return Err(ConfigError::new(format!("{flag} is a token"), "it must name a file", next));
    }
    let (what, mut bytes) = (format!("cannot read {}", path.display()), Vec::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| ConfigError::new(&what, error, format!("check the path given with {flag}")))?;
    text::decode(bytes).map_err(|text::DecodeError { why, next }| ConfigError::new(what, why, next))
}
