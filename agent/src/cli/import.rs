//! `quorate import`: appends the records of a file as `quorate export` writes it, each one once, however often it is run.
//!
//! The log itself counts how many records of the file it has: they stand under a name that is made of what is in the file.

use super::Global;
use super::find::{self, Whom};
use super::output::{CliError, Exit, Outcome, Ui, records, thousands};
use crate::codec::from_base64;
use crate::events::EVENTS_STREAM;
use crate::limits::{BATCH_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MAX_CEILING, STREAM_DEFAULT, check_id, printable};
use crate::record::{BATCH_HEADER_BYTES, Record};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Records and bytes that are handed over together.
const TOGETHER: usize = 512;
const TOGETHER_BYTES: usize = 256 << 10;
/// JSON may take six bytes for one.
const LINE_BYTES_MAX: usize = 6 * RECORD_BYTES_MAX_CEILING + (1 << 20);
/// Files that are given by mistake: their first bytes, what they are, and the next step.
const OTHER_FILES: [(&[u8], &str, &str); 4] = [
    (crate::backup::MAGIC, "the file is a backup", "use `quorate restore`"),
    (b"\x1f\x8b", "the file is compressed", "unpack it with `gunzip`"),
    (b"\xff\xfe", "the file is UTF-16 text", "convert it with `iconv -f UTF-16 -t UTF-8`"),
    (b"\xfe\xff", "the file is UTF-16 text", "convert it with `iconv -f UTF-16 -t UTF-8`"),
];

/// Its arguments.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A file that `quorate export` has written; - for standard input, which needs --id
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Count the records under this name instead of one that is made of the contents of the file
    #[arg(long, env = "QUORATE_ID", hide_env = true, value_name = "ID")]
    id: Option<String>,
    /// Only records of this stream. Without it, all but durable events, for which handlers would run again
    #[arg(long, env = "QUORATE_STREAM", hide_env = true, value_name = "STREAM")]
    stream: Option<String>,
}

#[derive(Serialize)]
struct ImportObject {
    v: u32,
    /// Records that this run has appended.
    records: u64,
    /// Records that earlier runs have appended.
    skipped: u64,
}

/// One line. What is not here, such as the old offset, the log gives anew.
#[derive(Deserialize)]
struct Line {
    stream: Option<String>,
    #[serde(default)]
    key: String,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Where a name repeats.
    headers_all: Option<Vec<(String, String)>>,
    correlation_id: Option<String>,
    causation_id: Option<String>,
    /// `null` is one, too.
    #[serde(default, deserialize_with = "there")]
    value: Option<Box<RawValue>>,
    value_b64: Option<String>,
}

fn there<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(from).map(Some)
}

/// Appends them.
pub(super) async fn run(global: &Global, args: &ImportArgs, ui: &Ui) -> Result<(), CliError> {
    let (mut from, name) = open(&args.file, args.id.as_deref())?;
    let stream = args.stream.clone();
    // Each stream of a file is counted on its own.
    let name = stream
        .as_ref()
        .map_or(name.clone(), |stream| format!("import.{:032x}", xxh3_128(format!("{name} {stream}").as_bytes())));
    let client = find::client(global, Whom::Any)?;
    let producer = client.producer(&name).await.map_err(find::error_of_wish)?;
    let before = producer.appended();
    if before > 0 {
        ui.note(&format!("the log has {} of this file already; going on from there", records(before)));
    }
    let mut writer = producer.into_writer();
    let (sender, mut batches) = mpsc::channel(4);
    let reading = tokio::task::spawn_blocking(move || {
        let (mut batch, mut bytes, mut number) = (Vec::new(), BATCH_HEADER_BYTES, 0);
        let read = read(&mut from, |record| {
            if stream.as_ref().map_or(record.stream == EVENTS_STREAM, |stream| record.stream != *stream) {
                return true;
            }
            number += 1;
            if number <= before {
                return true;
            }
            let len = record.encoded_len();
            let is_full = batch.len() == TOGETHER || bytes + len > TOGETHER_BYTES.min(BATCH_BYTES_MAX);
            let is_wanted = !is_full || batch.is_empty() || sender.blocking_send(std::mem::take(&mut batch)).is_ok();
            bytes = if batch.is_empty() { BATCH_HEADER_BYTES } else { bytes } + len;
            batch.push(record);
            is_wanted
        });
        // What was read before a line that is none goes out.
        let _ = batch.is_empty() || sender.blocking_send(batch).is_ok();
        read.map(|()| number)
    });
    let copy = async {
        while let Some(batch) = batches.recv().await {
            if writer.send(&batch).await.is_err() {
                break;
            }
        }
    };
    let is_interrupted = tokio::select! {
        () = copy => false,
        _ = tokio::signal::ctrl_c() => true,
    };
    drop(batches);
    let written = if is_interrupted { writer.stop().await } else { writer.finish().await };
    let again = "run the same command again: it goes on behind the records that stand in the log";
    let appended = match written {
        Ok(_) if is_interrupted => return Err(CliError::new(Exit::Interrupted, "interrupted", again)),
        Ok(appended) => appended,
        Err(stopped) => {
            let line = stopped.refused.map(|record| before + record + 1);
            let error = find::error(stopped.cause, true);
            let hint = if line.is_some() { error.hint } else { again.to_owned() };
            let message = line.map_or(error.message.clone(), |line| format!("record {line}: {}", error.message));
            return Err(CliError { message, hint, ..error });
        }
    };
    let found = reading.await.map_err(|error| CliError::new(Exit::Error, error.to_string(), again))?;
    let found = found.map_err(|error| match appended {
        0 => error,
        _ => CliError::new(
            error.exit,
            format!("{}; {} records before it were appended", error.message, thousands(appended)),
            format!("correct it and {again}"),
        ),
    })?;
    if found < before {
        let what = format!("the input has {found} records, and {before} were imported with this id");
        let hint = "give each file an id of its own: a file may grow, but not be replaced by another one";
        return Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied));
    }
    client.close().await;
    if ui.is_json() {
        return ui.json(&ImportObject { v: 1, records: appended, skipped: before });
    }
    let others = if before > 0 { format!(", {} before", thousands(before)) } else { String::new() };
    ui.line(&format!("{} appended{others}", records(appended)))
}

/// What is read, and the name under which its records are counted. A file is read once before anything is appended: so a line that is no
/// record is found in time, and can be corrected although the file is another one then.
fn open(path: &Path, id: Option<&str>) -> Result<(Box<dyn BufRead + Send>, String), CliError> {
    if let Some(id) = id {
        check_id("id", id)
            .map_err(|e| CliError::new(Exit::Usage, e.to_string(), "nothing was appended; correct it"))?;
    }
    let no_name = || {
        let what = "records that can be read only once need a name, by which the log counts them";
        CliError::new(Exit::Usage, what, "give one with --id, or give a file")
    };
    if path == Path::new("-") {
        return Ok((Box::new(BufReader::new(io::stdin())), id.ok_or_else(no_name)?.to_owned()));
    }
    let shown = printable(&path.display().to_string());
    let unread = |error: io::Error| CliError::system(&format!("cannot read {shown}"), &error, "nothing was appended");
    let mut file = File::open(path).map_err(unread)?;
    let kind = file.metadata().map_err(unread)?.file_type();
    if kind.is_dir() {
        return Err(unread(io::ErrorKind::IsADirectory.into()));
    }
    if !kind.is_file() {
        return Ok((Box::new(BufReader::new(file)), id.ok_or_else(no_name)?.to_owned()));
    }
    let mut hashed = Hashed { of: &file, hash: Xxh3::new() };
    read(&mut BufReader::with_capacity(1 << 20, &mut hashed), |_| true)
        .map_err(|error| CliError { message: format!("{shown}: {}", error.message), ..error })?;
    let name = id.map_or_else(|| format!("import.{:032x}", hashed.hash.digest128()), ToOwned::to_owned);
    file.rewind().map_err(unread)?;
    Ok((Box::new(BufReader::with_capacity(1 << 20, file)), name))
}

/// Bytes that pass are hashed.
struct Hashed<'a> {
    of: &'a File,
    hash: Xxh3,
}

impl Read for Hashed<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.of.read(into)?;
        self.hash.update(into.get(..read).unwrap_or_default());
        Ok(read)
    }
}

/// Gives each record, until nobody wants them any more or a line is none.
fn read(from: &mut impl BufRead, mut give: impl FnMut(Record) -> bool) -> Result<(), CliError> {
    let mut line = Vec::new();
    for number in 1_u64.. {
        line.clear();
        let refused = |why: &str| {
            let what = format!("line {number} is no record ({why})");
            CliError::new(Exit::Error, what, "give a file that `quorate export` has written")
                .outcome(Outcome::NotApplied)
        };
        let read = from.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line);
        if read.map_err(|error| refused(&error.to_string()))? == 0 {
            return Ok(());
        }
        if let Some((_, what, hint)) = OTHER_FILES.iter().find(|(start, ..)| number == 1 && line.starts_with(start)) {
            return Err(CliError { hint: (*hint).into(), ..refused(what) });
        }
        if line.len() == LINE_BYTES_MAX {
            return Err(refused("it is too long"));
        }
        // Some editors write a mark before the first line.
        let text = if number == 1 { line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&line) } else { &line };
        if text.trim_ascii().is_empty() {
            continue;
        }
        let record = serde_json::from_slice::<Line>(text).map_err(|error| error.to_string()).and_then(record_of);
        if !give(record.map_err(|why| refused(&why))?) {
            return Ok(());
        }
    }
    Ok(())
}

fn record_of(line: Line) -> Result<Record, String> {
    let value = match (line.value, line.value_b64) {
        (Some(value), None) if value.get().starts_with('"') => {
            serde_json::from_str::<String>(value.get()).map_err(|error| error.to_string())?.into_bytes()
        }
        (Some(value), None) => String::from(Box::<str>::from(value)).into_bytes(),
        (None, Some(text)) => from_base64(&text).ok_or("its value_b64 is no Base64")?,
        (None, None) => return Err("it has no value".into()),
        (Some(_), Some(_)) => return Err("it has two values".into()),
    };
    let record = Record {
        stream: line.stream.unwrap_or_else(|| STREAM_DEFAULT.into()),
        key: line.key,
        kind: line.kind,
        headers: line.headers_all.unwrap_or_else(|| line.headers.into_iter().collect()),
        correlation: line.correlation_id.unwrap_or_default(),
        causation: line.causation_id.unwrap_or_default(),
        value: value.into(),
    };
    record.check(RECORD_BYTES_MAX_CEILING).map_err(|illegal| illegal.to_string())?;
    if record.headers.len() >= HEADERS_MAX {
        return Err(format!("it has {HEADERS_MAX} headers, and an import needs one for itself"));
    }
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::record::RecordObject;
    use crate::client::Item;
    use crate::record::Stored;

    fn records(text: &[u8]) -> Result<Vec<Record>, CliError> {
        let mut all = Vec::new();
        read(&mut &text[..], |record| {
            all.push(record);
            true
        })?;
        Ok(all)
    }

    #[test]
    fn what_is_exported_comes_back_to_the_last_byte() {
        let values: [&[u8]; 12] = [
            b"",
            b"text",
            b"1.50",
            b"42",
            b"null",
            b"{\"a\": [1.0, -0]}",
            b" {\"a\":\n 1}\r\n",
            b"\"quoted\"",
            b"\xff\xfe\x00",
            b"\xff",
            "\u{feff}\u{2028}\0".as_bytes(),
            b"true ",
        ];
        let (mut wanted, mut lines) = (Vec::new(), b"\xef\xbb\xbf".to_vec());
        for (n, value) in values.into_iter().enumerate() {
            let headers = [("b", "1"), ("a", "2"), ("b", "3")].map(|(n, v)| (n.to_owned(), v.to_owned()));
            let record = Record {
                stream: "orders".into(),
                key: "k".into(),
                headers: headers[..n % 4].to_vec(),
                causation: "c".into(),
                value: value.to_vec().into(),
                ..Record::default()
            };
            let stored = Stored { seq: 7, record: record.clone() };
            let item = Item { offset: 42, term: 3, time: 0, lamport: 97, shard: 0, producer: None, stored };
            serde_json::to_writer(&mut lines, &RecordObject::exact(&item)).unwrap();
            lines.extend(b"\r\n\n");
            wanted.push(record);
        }
        assert_eq!(records(&lines).unwrap(), wanted);
    }

    #[test]
    fn a_line_that_is_no_record_is_named() {
        for (text, why) in [
            ("{\"value\":1}\nhello", "line 2 is no record"),
            ("{\"value\":1", "line 1"),
            ("{\"stream\":\"a\"}", "it has no value"),
            ("{\"value_b64\":\"a\"}", "no Base64"),
            ("{\"value\":1,\"stream\":\"no spaces\"}", "stream"),
        ] {
            let said = records(text.as_bytes()).unwrap_err().message;
            assert!(said.contains(why), "{said}");
        }
    }
}
