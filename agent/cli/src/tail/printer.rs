//! Writes the records of `quorate tail` to stdout: as text, as JSON or in the format of `--print`.

use super::print::Template;
use crate::output::{CliError, Ui};
use crate::record::{RecordObject, line};
use quorate_client::client::Item;
use std::io::{self, IsTerminal};

pub(super) struct Printer<'a> {
    template: Option<&'a Template>,
    /// Whether a line of text begins with `SHARD/OFFSET` instead of the offset alone.
    shows_shard: bool,
    is_terminal: bool,
    buffer: Vec<u8>,
    ui: &'a Ui,
}

impl<'a> Printer<'a> {
    pub(super) fn new(template: Option<&'a Template>, shows_shard: bool, ui: &'a Ui) -> Self {
        Self { template, shows_shard, is_terminal: io::stdout().is_terminal(), buffer: Vec::new(), ui }
    }

    pub(super) fn print(&mut self, item: &Item) -> Result<(), CliError> {
        match self.template {
            Some(template) => {
                self.buffer.clear();
                template.fill(item, self.is_terminal, &mut self.buffer);
                self.ui.data(&self.buffer)
            }
            None if self.ui.is_json() => self.ui.json(&RecordObject::of(item)),
            None => {
                if self.shows_shard {
                    self.ui.data(format!("{}/", item.shard).as_bytes())?;
                }
                // Write the line as raw bytes. Writing it as text would scan it for colour codes. The line has none,
                // and the scan would dominate the run time.
                let mut line = line(item);
                line.push('\n');
                self.ui.data(line.as_bytes())
            }
        }
    }
}
