//! Reads the file in `--config`, or the files `*.toml` in that directory.

use super::{CONFIG_BYTES_MAX, ConfigError};
use quorate_primitives::text;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Maximum number of entries in a directory: twice as many as an agent may have services.
const ENTRIES_MAX: usize = 8192;
/// The extensions of files that are probably meant to be read. Others, such as certificates and backups, cause no warning.
const MISTAKEN_EXTENSIONS: [&str; 6] = ["conf", "hcl", "json", "txt", "yaml", "yml"];
/// The link to the current files of a ConfigMap, which Kubernetes replaces to change all of them at once.
const KUBERNETES_LINK: &str = "..data";

/// The text of one configuration file.
#[derive(Debug)]
pub struct Source {
    /// The file's name in messages.
    pub name: String,
    /// The decoded contents.
    pub text: String,
}

/// What `--config` has named.
#[derive(Debug, Default)]
pub struct Contents {
    /// The files, in the order of their names.
    pub sources: Vec<Source>,
    /// A warning for each skipped file that looks like a configuration.
    pub warnings: Vec<String>,
}

/// Reads the file or the directory at `path`.
pub fn read(path: &Path) -> Result<Contents, ConfigError> {
    if path.as_os_str().is_empty() {
        return Err(ConfigError::new("--config is empty", "no file is given", "give a file, or omit --config"));
    }
    if !path.is_dir() {
        return Ok(Contents { sources: vec![read_file(path, path)?], warnings: Vec::new() });
    }
    let version = || fs::read_link(path.join(KUBERNETES_LINK)).ok();
    loop {
        let before = version();
        let contents = read_directory(path, before.as_deref());
        // Kubernetes deletes the old files after it has replaced the link.
        if version() == before {
            return contents;
        }
    }
}

/// Returns the regular files that [`read`] reads, as far as they can be listed.
pub fn files(path: &Path) -> Vec<PathBuf> {
    let all = list(path).map_or_else(|_| vec![path.into()], |all| all.into_iter().filter(|it| is_toml(it)).collect());
    all.into_iter().filter(|file| file.is_file()).collect()
}

/// Reads the files in `dir`. In a ConfigMap, those in the subdirectory `version` replace the links to them.
fn read_directory(dir: &Path, version: Option<&Path>) -> Result<Contents, ConfigError> {
    let mut contents = Contents::default();
    let mut files = list(dir).map_err(|error| unreadable(dir, &error))?;
    if let Some(version) = version {
        files.retain(|file| !fs::read_link(file).is_ok_and(|target| target.starts_with(KUBERNETES_LINK)));
        files.extend(list(&dir.join(version)).map_err(|error| unreadable(dir, &error))?);
        files.sort_by(|a, b| a.file_name().cmp(&b.file_name()));
    }
    for file in files {
        let name = dir.join(file.file_name().unwrap_or_default());
        if is_toml(&file) && !file.is_file() {
            // Opening a pipe would block.
            let what = format!("cannot read {}", name.display());
            return Err(ConfigError::new(what, "it is not a regular file, or a link to one", "remove it"));
        } else if is_toml(&file) {
            contents.sources.push(read_file(&file, &name)?);
        } else if MISTAKEN_EXTENSIONS.iter().any(|extension| has_extension(&file, extension)) {
            contents.warnings.push(format!("{} is ignored, because its name does not end in .toml", name.display()));
        }
    }
    Ok(contents)
}

/// Lists the entries of `dir` by name, without subdirectories and hidden files, such as those of editors.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.take(ENTRIES_MAX + 1).collect::<io::Result<Vec<_>>>()?;
    if entries.len() > ENTRIES_MAX {
        return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
    }
    let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut files: Vec<PathBuf> = visible.map(fs::DirEntry::path).filter(|path| !path.is_dir()).collect();
    files.sort();
    Ok(files)
}

fn is_toml(file: &Path) -> bool {
    has_extension(file, "toml")
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|it| it.eq_ignore_ascii_case(extension))
}

/// Reads the file at `path`. Messages call it `shown`.
fn read_file(path: &Path, shown: &Path) -> Result<Source, ConfigError> {
    let what = format!("cannot read {}", shown.display());
    let bytes_len = fs::metadata(path).map_err(|error| unreadable(shown, &error))?.len();
    if bytes_len > CONFIG_BYTES_MAX {
        let why = format!("it has {bytes_len} bytes, and at most {CONFIG_BYTES_MAX} are allowed");
        return Err(ConfigError::new(what, why, "is this the right file?"));
    }
    let bytes = fs::read(path).map_err(|error| unreadable(shown, &error))?;
    let text = text::decode(&bytes).map_err(|why| ConfigError::new(what, why, text::Malformed::REMEDY))?.into_owned();
    Ok(Source { name: shown.display().to_string(), text })
}

fn unreadable(path: &Path, error: &io::Error) -> ConfigError {
    ConfigError::new(format!("cannot read {}", path.display()), error, "check the path given with --config")
}
