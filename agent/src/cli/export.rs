//! `quorate export`: records as lines of JSON, without the loss of a byte.

use super::new_file::NewFile;
use super::output::{self, CliError, Exit, Ui, now};
use super::record::RecordObject;
use super::{Global, find};
use crate::api::TailFrom;
use crate::limits::Illegal;
use crate::offsets::{self, Place};
use clap::Args;
use find::Whom;
use serde::Serialize;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Its arguments.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file to make; - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Where to begin, as for `quorate tail`: an offset, A:B, or a time such as @-1h
    #[arg(short, long, env = "QUORATE_OFFSET", hide_env = true, value_name = "PLACE", default_value = "start",
        allow_hyphen_values = true, value_parser = place)]
    offset: Place,
    /// Only records of this stream
    #[arg(long, env = "QUORATE_STREAM", hide_env = true, value_name = "STREAM", value_parser = stream)]
    stream: Option<String>,
}

fn place(text: &str) -> Result<Place, offsets::OffsetError> {
    offsets::parse(text, now())
}

fn stream(text: &str) -> Result<String, Illegal> {
    crate::limits::check_stream(text).map(|()| text.to_owned())
}

#[derive(Serialize)]
struct ExportObject {
    v: u32,
    records: u64,
}

/// Writes them.
pub(super) async fn run(global: &Global, args: &ExportArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, Whom::Any)?;
    let Place { start, until } = args.offset;
    let mut tail = client.tail(TailFrom { start, until, stream: args.stream.clone(), ..TailFrom::default() });
    let mut file = NewFile::create(&args.file)?;
    let mut records = 0;
    while let Some(item) = tail.next().await.transpose().map_err(|error| find::error(error, false))? {
        serde_json::to_writer(&mut file, &RecordObject::exact(&item))
            .map_err(std::io::Error::from)
            .map_err(unwritten)?;
        file.write_all(b"\n").map_err(unwritten)?;
        records += 1;
    }
    file.finish().map_err(unwritten)?;
    let said = output::records(records);
    match (args.file == Path::new("-"), ui.is_json()) {
        (true, _) => ui.note(&said),
        (false, true) => ui.json(&ExportObject { v: 1, records })?,
        (false, false) => ui.line(&said)?,
    }
    Ok(())
}

fn unwritten(error: std::io::Error) -> CliError {
    // Whoever read has seen enough.
    let exit = if error.kind() == std::io::ErrorKind::BrokenPipe { Exit::Ok } else { Exit::Error };
    CliError::new(exit, format!("cannot write the records ({error})"), "make room, or give another file")
}
