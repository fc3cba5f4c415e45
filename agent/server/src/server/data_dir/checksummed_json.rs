//! A JSON file with a version and a checksum: `{"v":1,"crc32c":N,"content":…}`. The checksum covers the bytes of `content`.

use super::files;
use crate::server::error::Error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::path::{Path, PathBuf};

/// Read limit for the file: many times the size of the largest service list.
const FILE_BYTES_MAX: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    v: u32,
    crc32c: u32,
    #[serde(borrow)]
    content: &'a RawValue,
}

/// A versioned, checksummed JSON file in the data directory.
#[derive(Debug)]
pub(in crate::server) struct ChecksummedFile {
    dir: PathBuf,
    name: &'static str,
}

impl ChecksummedFile {
    pub(in crate::server) fn new(dir: &Path, name: &'static str) -> Self {
        Self { dir: dir.to_owned(), name }
    }

    pub(in crate::server) fn path(&self) -> PathBuf {
        self.dir.join(self.name)
    }

    /// Reads the content. Returns the default value if the file does not exist, or an error message if it is unusable.
    pub(in crate::server) fn read<T: DeserializeOwned + Default>(&self) -> Result<T, String> {
        let Some(bytes) = self.read_bytes()? else { return Ok(T::default()) };
        decode(1, &bytes).ok_or_else(|| self.damaged())
    }

    pub(in crate::server) fn read_bytes(&self) -> Result<Option<Vec<u8>>, String> {
        files::read_up_to(&self.path(), FILE_BYTES_MAX).map_err(|error| error.to_string())
    }

    /// Returns the message for contents that cannot be decoded.
    pub(in crate::server) fn damaged(&self) -> String {
        format!("{} is damaged, or of a later version", self.path().display())
    }

    /// Replaces the file atomically and durably.
    pub(in crate::server) fn write(&self, content: &impl Serialize) -> Result<(), Error> {
        files::write(&self.dir, self.name, &encode(1, content)?)
    }
}

pub(in crate::server) fn encode(version: u32, content: &impl Serialize) -> Result<Vec<u8>, Error> {
    let invalid = |error: serde_json::Error| Error::Options(error.to_string());
    let content = serde_json::value::to_raw_value(content).map_err(invalid)?;
    let envelope = Envelope { v: version, crc32c: crc32c::crc32c(content.get().as_bytes()), content: &content };
    serde_json::to_vec(&envelope).map_err(invalid)
}

/// Returns `None` if the bytes are damaged, or have another version.
pub(in crate::server) fn decode<T: DeserializeOwned>(version: u32, bytes: &[u8]) -> Option<T> {
    let envelope = serde_json::from_slice::<Envelope<'_>>(bytes).ok();
    let envelope = envelope.filter(|it| it.v == version && it.crc32c == crc32c::crc32c(it.content.get().as_bytes()))?;
    serde_json::from_str(envelope.content.get()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksummed_file_detects_every_flipped_bit() {
        let dir = tempfile::tempdir().unwrap();
        let file = ChecksummedFile::new(dir.path(), "list.json");
        assert_eq!(file.read(), Ok(Vec::<u32>::new()));
        file.write(&[80, 443]).unwrap();
        assert_eq!(file.read(), Ok(vec![80, 443]));
        let good = std::fs::read(file.path()).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(file.path(), bad).unwrap();
            assert!(file.read::<Vec<u32>>().is_err(), "bit {bit}");
        }
    }
}
