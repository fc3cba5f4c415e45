//! Reads a join token or cluster tokens from a file, or from their environment variable. No error quotes the token.

use super::ConfigError;
use quorate_certs::{ClusterToken, JoinToken, TokenError};
use quorate_primitives::text;
use quorate_protocol::quotes::unquoted;
use quorate_protocol::redaction::resembles_token;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
#[cfg(unix)]
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The environment variable that holds a token. Child processes do not inherit it.
pub const TOKEN_VARIABLE: &str = "QUORATE_TOKEN";
/// The number of bytes that are read from a token's file. A token in UTF-16 has fewer than 300.
const FILE_BYTES_MAX: u64 = 16 << 10;
/// The maximum number of cluster tokens in one file. Replacing both kinds needs four.
const CLUSTER_TOKENS_MAX: usize = 16;

/// The origin of an agent's tokens.
///
/// Only joining needs a join token, so its file can be deleted afterwards. An agent keeps its cluster tokens, to prove
/// them to the agents that join later.
pub struct TokenSource {
    file: Option<PathBuf>,
    /// The file with the API token of the Consul port, which is only checked for its permissions here.
    consul_file: Option<PathBuf>,
    variable: Option<OsString>,
    /// The token, once it was read. The file may be a pipe, which cannot be read again.
    token: Mutex<Option<JoinToken>>,
    cluster_tokens: Mutex<Vec<ClusterToken>>,
}

impl std::fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenSource").finish_non_exhaustive()
    }
}

impl TokenSource {
    /// `file` takes precedence over `variable`, the value of [`TOKEN_VARIABLE`]. An empty value counts as unset.
    pub fn new(file: Option<PathBuf>, variable: Option<OsString>) -> Self {
        let variable = variable.filter(|value| !unquoted(&value.to_string_lossy()).trim().is_empty());
        Self { file, consul_file: None, variable, token: Mutex::default(), cluster_tokens: Mutex::default() }
    }

    /// Also reports on the permissions of the Consul port's token file.
    #[must_use]
    pub fn with_consul_file(self, consul_file: Option<PathBuf>) -> Self {
        Self { consul_file, ..self }
    }

    /// Returns the token files that all users of this machine can read.
    pub(crate) fn exposed_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.file.iter().chain(&self.consul_file).filter(|file| is_readable_by_all(file))
    }

    /// Returns whether a token or a file was given.
    pub fn is_given(&self) -> bool {
        self.file.is_some() || self.variable.is_some()
    }

    /// Reads a token that the agent does not need, for [`get`](Self::get). Ignores errors, and never blocks on a pipe.
    pub(crate) fn read_if_available(self: &Arc<Self>) {
        self.read_without_blocking();
        // A terminal is not read, because that would suspend an agent in the background.
        #[cfg(unix)]
        if self.file.as_ref().and_then(|file| file.metadata().ok()).is_some_and(|it| it.file_type().is_fifo()) {
            let source = Arc::clone(self);
            let _ = std::thread::Builder::new().name("token".into()).spawn(move || drop(source.load()));
        }
    }

    /// Reads a regular file or the variable, and ignores errors.
    pub(crate) fn read_without_blocking(&self) {
        if self.file.as_deref().is_none_or(Path::is_file) {
            let _ = self.load();
        }
    }

    /// Returns the token if it has been read.
    pub(crate) fn get(&self) -> Option<JoinToken> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the cluster tokens that have been read, in the order of their file.
    pub(crate) fn cluster_tokens(&self) -> Vec<ClusterToken> {
        self.cluster_tokens.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the cluster tokens with which this agent joins. A server never uses a light token: every light agent has
    /// it, and could pose as the cluster.
    pub(crate) fn own_cluster_tokens(&self) -> Vec<ClusterToken> {
        let mut tokens = self.cluster_tokens();
        let is_light = tokens.iter().all(ClusterToken::is_light);
        tokens.retain(|token| token.is_light() == is_light);
        tokens
    }

    /// Reads the join token.
    pub fn read(&self) -> Result<JoinToken, ConfigError> {
        self.load()?;
        let next = "create a token for a client with `quorate token create client`";
        self.get().ok_or_else(|| ConfigError::new("this is a cluster token", "only agents can use it", next))
    }

    /// Reads the cluster tokens. The result is empty if the source has a join token instead.
    pub fn read_cluster_tokens(&self) -> Result<Vec<ClusterToken>, ConfigError> {
        self.load().map(|()| self.cluster_tokens())
    }

    /// Reads a regular file again, so that tokens can be changed without a restart. An error changes nothing.
    pub(crate) fn refresh(&self) -> Result<(), ConfigError> {
        if self.file.as_deref().is_some_and(Path::is_file) { self.parse() } else { Ok(()) }
    }

    fn load(&self) -> Result<(), ConfigError> {
        if self.get().is_none() && self.cluster_tokens().is_empty() { self.parse() } else { Ok(()) }
    }

    fn parse(&self) -> Result<(), ConfigError> {
        let (origin, text) = match (&self.file, &self.variable) {
            (Some(file), _) => (file.display().to_string(), read_file(file, "--token-file")?),
            // The variable is often set from a file. Malformed bytes fail the token's checksum.
            (None, Some(value)) => (TOKEN_VARIABLE.to_owned(), text::decode_lossy(value.as_encoded_bytes()).into()),
            (None, None) => {
                let next = format!("set {TOKEN_VARIABLE} or --token-file; `quorate token create` makes a token");
                return Err(ConfigError::new("the token is missing", "it is exchanged for a certificate", next));
            }
        };
        let text = unquoted(text.trim());
        if words(text).any(ClusterToken::has_prefix) {
            self.replace(None, parse_cluster_tokens(text, &origin)?);
            return Ok(());
        }
        let token = text.parse().map_err(|error: TokenError| {
            let [why, mut next] = error.what_and_next();
            if matches!(error, TokenError::Empty | TokenError::Prefix { .. }) {
                next += "; an agent can also use a cluster token from `quorate token generate`";
            }
            ConfigError::new(format!("{origin} holds no join token"), why, next)
        })?;
        self.replace(Some(token), Vec::new());
        Ok(())
    }

    fn replace(&self, token: Option<JoinToken>, cluster_tokens: Vec<ClusterToken>) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
        *self.cluster_tokens.lock().unwrap_or_else(PoisonError::into_inner) = cluster_tokens;
    }
}

#[cfg(unix)]
fn is_readable_by_all(file: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let allows = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.mode() & bit != 0);
    let Ok(file) = file.canonicalize() else { return false };
    file.is_file() && allows(&file, 0o004) && file.ancestors().skip(1).all(|directory| allows(directory, 0o001))
}

#[cfg(not(unix))]
fn is_readable_by_all(_: &Path) -> bool {
    false
}

/// Splits `text` at whitespace and at the punctuation of lists and assignments, and omits comments. Files that were
/// joined with `cat` also have their byte order marks between the words.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let is_separator = |c: char| c.is_whitespace() || ",\"'[]=\u{feff}".contains(c);
    lines.flat_map(move |line| line.split(is_separator)).filter(|it| !it.is_empty())
}

fn parse_cluster_tokens(text: &str, origin: &str) -> Result<Vec<ClusterToken>, ConfigError> {
    let mut tokens: Vec<ClusterToken> = Vec::new();
    for (number, word) in (1..).zip(words(text)) {
        let unusable =
            |why: &str, next: &str| ConfigError::new(format!("token {number} in {origin} cannot be used"), why, next);
        if number > CLUSTER_TOKENS_MAX {
            let why = format!("at most {CLUSTER_TOKENS_MAX} tokens can be given");
            return Err(unusable(&why, "remove those that are revoked"));
        }
        let token: ClusterToken = word.parse().map_err(|error: TokenError| {
            let [why, _] = error.what_and_next();
            unusable(&why, "give only whole tokens that `quorate token generate` printed, one on each line")
        })?;
        match tokens.iter().find(|earlier| earlier.shares_secret_with(&token)) {
            None => tokens.push(token),
            Some(earlier) if earlier.is_light() == token.is_light() => {}
            Some(_) => {
                let why = "a light token has the same random digits as a server's token, and so reveals it";
                return Err(unusable(why, "generate each token separately"));
            }
        }
    }
    Ok(tokens)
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
    Ok(text::decode(&bytes).map_err(|why| ConfigError::new(what, why, text::Malformed::REMEDY))?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let source = TokenSource::new(None, Some(text.into()));
        source.read_cluster_tokens().map_err(|error| error.to_string())?;
        Ok(source.own_cluster_tokens().iter().map(ClusterToken::reveal).collect())
    }

    #[test]
    fn server_joins_only_with_server_tokens_however_they_are_written() {
        let [a, b, light] = [false, false, true].map(|is_light| ClusterToken::generate(is_light).unwrap().reveal());
        for text in [
            format!("{a}\n{light}\n{b}\n"),
            format!("\u{feff}# since May\r\n{light} # web\r\n\r\n'{a}'\r\n{b}\r\n{a}"),
            format!("\u{feff}{a}\r\n\u{feff}{b}\r\n"),
            format!("\"{a},{b}, {light}\""),
            format!("\"{a}\"\n\"{b}\"\n"),
            format!("[\"{a}\", \"{b}\"]"),
        ] {
            assert_eq!(read(&text), Ok(vec![a.clone(), b.clone()]));
        }
        assert_eq!(read(&light), Ok(vec![light.clone()]));
        for (text, why) in [
            (format!("{a}\n{}", &b[..70]), "token 2 in QUORATE_TOKEN cannot be used"),
            (format!("{a}\n{}", a.replace("qs1_", "ql1_")), "reveals it"),
            (format!("export QUORATE_TOKEN={a}"), "only whole tokens that `quorate token generate` printed"),
            ("passphrase".into(), "`quorate token generate`"),
            (format!("{a}\n").repeat(17), "at most 16"),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(why) && !error.contains(&a[4..20]), "{error}");
        }
    }
}
