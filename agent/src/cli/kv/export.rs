//! `quorate kv export`: writes keys losslessly as JSON lines.

use super::arguments::{Target, parse_prefix};
use super::report::{keys, read_error};
use crate::cli::new_file::{self, NewFile};
use crate::cli::output::{CliError, Exit, Ui};
use clap::Args;
use quorate_client::client::Kv;
use quorate_gateway::json::keys::KeyObject;
use quorate_gateway::json::record::ValueField;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// The file to create; - for standard output
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Only keys that start with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = parse_prefix)]
    prefix: String,
}

/// The JSON result of an export or import.
#[derive(Serialize)]
pub(super) struct CountObject {
    pub(super) v: u32,
    pub(super) keys: u64,
}

pub(super) async fn run(target: Target<'_>, args: &ExportArgs, ui: &Ui) -> Result<(), CliError> {
    let count = target.with_client(async |client| export(&client.kv(target.store), args, ui).await).await?;
    match (args.file == Path::new("-"), ui.is_json()) {
        (true, _) => ui.note(&keys(count)),
        (false, true) => ui.json(&CountObject { v: 1, keys: count })?,
        (false, false) => ui.line(&keys(count))?,
    }
    Ok(())
}

async fn export(kv: &Kv, args: &ExportArgs, ui: &Ui) -> Result<u64, CliError> {
    let file_error = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => error.into(),
        io::ErrorKind::AlreadyExists => new_file::already_exists_error(&args.file),
        _ => CliError::new(
            Exit::Error,
            format!("cannot write the keys ({error})"),
            "free up disk space, or give another file",
        ),
    };
    // Escaping for a terminal would change the bytes of values that are embedded as JSON.
    let is_terminal = args.file == Path::new("-") && io::stdout().is_terminal();
    let mut file = NewFile::create(&args.file)?;
    let keys = kv.list(&args.prefix).await.map_err(read_error)?.keys;
    for entry in &keys {
        let object = KeyObject::new(entry, ValueField::exact(&entry.value));
        if is_terminal {
            ui.json(&object)?;
        } else {
            let written = serde_json::to_writer(&mut file, &object).map_err(io::Error::from);
            written.and_then(|()| file.write_all(b"\n")).map_err(file_error)?;
        }
    }
    file.finish().map_err(file_error)?;
    Ok(keys.len() as u64)
}
