//! Reads libpq's service file and password file.

use super::url::Settings;
use quorate_client::named_file;
use quorate_primitives::text;
use quorate_protocol::limits::shown;
use std::env::{home_dir, var_os};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The directories of the system's service file on Debian and on Red Hat.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/etc/postgresql-common", "/etc"];

/// Returns the path of a file in the user's home directory, if that file exists.
pub(super) fn in_home(name: &str) -> Option<PathBuf> {
    home_dir().map(|home| home.join(name)).filter(|path| named_file::metadata(path).is_ok())
}

/// Returns the lines of a file without its comments. A file that cannot be read has none.
fn lines(path: &Path) -> Vec<String> {
    let bytes = named_file::access(path, std::fs::read).unwrap_or_default();
    // libpq accepts these files in any encoding, and they may have lines for other programs.
    text::decode_lossy(&bytes).lines().filter(|line| !line.trim_start().starts_with('#')).map(Into::into).collect()
}

/// Returns the settings of the service `name`, from the user's file or else from the system's.
pub(super) fn service(name: &str) -> Result<Settings, String> {
    let own = var_os("PGSERVICEFILE").map(PathBuf::from).or_else(|| in_home(".pg_service.conf"));
    let directories = var_os("PGSYSCONFDIR").map_or(SYSTEM_DIRECTORIES.map(Into::into).into(), |named| vec![named]);
    let mut denied = None;
    for path in own.into_iter().chain(directories.iter().map(|directory| Path::new(directory).join("pg_service.conf")))
    {
        if let Some(why) = named_file::open(&path).err().filter(|why| why.kind() == ErrorKind::PermissionDenied) {
            denied = Some(format!("cannot read {} ({why})", path.display()));
        }
        let lines = lines(&path);
        let mut lines = lines.iter().map(|line| line.trim()).filter(|line| !line.is_empty());
        if lines.any(|line| line.starts_with(&format!("[{name}]"))) {
            let pairs = lines.take_while(|line| !line.starts_with('[')).map(|line| line.split_once('='));
            let settings = pairs.map(|pair| pair.map(|(key, value)| (key.trim().into(), value.trim().into())));
            let settings: Option<Settings> = settings.collect();
            return settings.ok_or_else(|| format!("a line of the service {} has no =", shown(name)));
        }
    }
    let places = "PGSERVICEFILE, ~/.pg_service.conf or the system's file";
    Err(denied.unwrap_or_else(|| format!("the service {} is not in {places}", shown(name))))
}

/// Returns whether libpq would ignore a password file, because other users have access to it.
pub(super) fn is_exposed(path: &Path) -> bool {
    #[cfg(unix)]
    return named_file::metadata(path)
        .is_ok_and(|metadata| std::os::unix::fs::MetadataExt::mode(&metadata) & 0o077 != 0);
    #[cfg(not(unix))]
    false
}

/// Returns the password in the first line of a password file that matches the host, port, database and user in `wanted`.
pub(super) fn password(path: &Path, wanted: [&str; 4]) -> Option<String> {
    lines(path).iter().find_map(|line| {
        let (mut fields, mut chars) = (vec![String::new()], line.chars());
        while let Some(next) = chars.next() {
            match next {
                ':' => fields.push(String::new()),
                '\\' => fields.last_mut()?.push(chars.next().unwrap_or(next)),
                _ => fields.last_mut()?.push(next),
            }
        }
        let matches = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
        fields.into_iter().nth(wanted.len()).filter(|_| matches)
    })
}
