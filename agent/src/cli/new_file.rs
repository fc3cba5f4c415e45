//! A file that appears under its name only when it is whole; or standard output, for `-`.

use super::output::{CliError, Exit};
use crate::limits::printable;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// Bytes that are written together.
const BUFFER_BYTES: usize = 1 << 20;
/// So much may wait in the memory of the system. Were it gigabytes, whoever syncs on the same disk would wait for all of it.
const UNSYNCED_MAX: usize = 8 << 20;

/// See the module. What is not finished is removed.
pub(super) struct NewFile {
    to: BufWriter<Box<dyn Write + Send>>,
    /// The file, and the name that it gets.
    place: Option<(File, PathBuf)>,
    unsynced: usize,
    /// Writes the last part to the disk, while the next one comes.
    syncing: Option<JoinHandle<io::Result<()>>>,
}

impl NewFile {
    /// Begins it. A file that is there already stays as it is.
    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        if path == Path::new("-") {
            return Ok(Self {
                to: BufWriter::with_capacity(BUFFER_BYTES, Box::new(io::stdout())),
                place: None,
                unsynced: 0,
                syncing: None,
            });
        }
        let shown = printable(&path.display().to_string());
        if fs::symlink_metadata(path).is_ok() {
            return Err(CliError::new(
                Exit::Refused,
                format!("{shown} exists already"),
                "give another name, or remove it",
            ));
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let opened = options.open(partial(path)).and_then(|file| Ok((file.try_clone()?, file)));
        let (file, other) = opened.map_err(|e| {
            CliError::system(&format!("cannot write {shown}"), &e, "give a directory that you may write")
        })?;
        let to = BufWriter::with_capacity(BUFFER_BYTES, Box::new(other) as Box<dyn Write + Send>);
        Ok(Self { to, place: Some((file, path.to_path_buf())), unsynced: 0, syncing: None })
    }

    /// The last part is on the disk.
    fn part_synced(&mut self) -> io::Result<()> {
        match self.syncing.take().map(JoinHandle::join) {
            Some(Ok(synced)) => synced,
            Some(Err(_)) => Err(io::Error::other("the thread that syncs has ended")),
            None => Ok(()),
        }
    }

    /// All of it is on the disk when this returns. Gives where it can be read, before it has its name; nothing for standard output.
    pub(super) fn sync(&mut self) -> io::Result<Option<PathBuf>> {
        self.to.flush()?;
        self.part_synced()?;
        let Some((file, path)) = &self.place else { return Ok(None) };
        file.sync_all()?;
        uncache(file);
        Ok(Some(partial(path)))
    }

    /// The same, and it has its name.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.sync()?;
        if let Some((_, path)) = self.place.take() {
            fs::rename(partial(&path), &path)?;
            #[cfg(unix)]
            File::open(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?
                .sync_all()?;
        }
        Ok(())
    }
}

impl Write for NewFile {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let written = self.to.write(buf)?;
        self.unsynced += written;
        if self.unsynced >= UNSYNCED_MAX {
            self.unsynced = 0;
            if let Some((file, _)) = &self.place {
                let file = file.try_clone()?;
                self.part_synced()?;
                self.syncing = Some(std::thread::spawn(move || file.sync_data().map(|()| uncache(&file))));
            }
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.place {
            let _ = fs::remove_file(partial(path));
        }
    }
}

/// What is on the disk leaves the memory of the system: whoever checks the file reads the disk, and the log stays cached.
fn uncache(_file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(_file, 0, None, rustix::fs::Advice::DontNeed);
}

fn partial(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_appears_when_it_is_whole_and_replaces_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let mut file = NewFile::create(&path).unwrap();
        file.write_all(b"half").unwrap();
        drop(file);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let mut file = NewFile::create(&path).unwrap();
        file.write_all(b"all").unwrap();
        assert!(!path.exists());
        file.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"all");
        assert_eq!(NewFile::create(&path).err().map(|error| error.exit), Some(Exit::Refused));
    }
}
