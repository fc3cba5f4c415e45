//! `quorate explain`: describes the code of a diagnosis or of an error, and what to do about it.
//!
//! It works offline, without contacting an agent.

mod errors;

use super::output::{CliError, Exit, Ui};
use clap::Args;
use errors::ErrorCode;
use quorate_protocol::diagnosis::{self, Cause};
use quorate_protocol::limits::printable;
use serde::Serialize;

/// Arguments of `quorate explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// The code, such as E0130 or no_quorum; without a code, all are listed
    code: Option<String>,
}

#[derive(Serialize)]
struct CodesObject {
    v: u32,
    codes: Vec<CodeObject>,
    errors: Vec<ErrorObject>,
}

#[derive(Serialize)]
struct ErrorObject {
    code: &'static str,
    exit_code: Option<u8>,
    title: &'static str,
}

impl From<ErrorCode> for ErrorObject {
    fn from(error: ErrorCode) -> Self {
        Self { code: error.code, exit_code: error.exit.map(|exit| exit as u8), title: error.title }
    }
}

#[derive(Serialize)]
struct CodeObject {
    code: String,
    severity: diagnosis::Severity,
    title: &'static str,
}

#[derive(Serialize)]
struct PageObject<T> {
    v: u32,
    #[serde(flatten)]
    subject: T,
    page: String,
}

/// Prints the page for a code, or lists all codes.
pub(crate) fn run(args: &ExplainArgs, ui: &Ui) -> Result<(), CliError> {
    let Some(text) = &args.code else { return list(ui) };
    if let Some(error) = ErrorCode::of(text) {
        let page = error.page();
        if ui.is_json() {
            return ui.json(&PageObject { v: 1, subject: ErrorObject::from(error), page });
        }
        return ui.line(&page);
    }
    let Some(cause) = Cause::of(text) else {
        let near = diagnosis::nearest(text)
            .map_or_else(String::new, |near| format!(" (the nearest is {}: {})", near.code(), near.title()));
        let message = format!("there is no code {}{near}", printable(text));
        return Err(CliError::new(Exit::NotFound, message, "`quorate explain` lists all codes"));
    };
    let lines = diagnosis::page(cause);
    if ui.is_json() {
        let (code, severity, title) = (cause.code(), cause.severity(), cause.title());
        return ui.json(&PageObject { v: 1, subject: CodeObject { code, severity, title }, page: lines.join("\n") });
    }
    lines.iter().try_for_each(|line| ui.line(line))
}

fn list(ui: &Ui) -> Result<(), CliError> {
    let mut all: Vec<Cause> = Cause::all().collect();
    all.sort_by_key(|cause| cause.code());
    if ui.is_json() {
        let code = |cause: &Cause| CodeObject { code: cause.code(), severity: cause.severity(), title: cause.title() };
        let errors = ErrorCode::all().map(ErrorObject::from).collect();
        return ui.json(&CodesObject { v: 1, codes: all.iter().map(code).collect(), errors });
    }
    for cause in all {
        ui.line(&format!("{}  {:<8}  {}", cause.code(), cause.severity().to_string(), cause.title()))?;
    }
    ErrorCode::all().try_for_each(|error| ui.line(&format!("{:<15}  {}", error.code, error.title)))
}
