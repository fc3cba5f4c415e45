//! `quorate generate`: produces shell completions, manual pages, a Grafana dashboard, Prometheus alert rules and the
//! OpenAPI document.

use super::output::{CliError, Ui};
use clap::Subcommand;
use clap_complete::Shell;
use quorate_protocol::limits::printable;
use std::path::PathBuf;

/// The kinds of file that can be generated.
#[derive(Debug, Subcommand)]
pub(crate) enum GenerateCommand {
    /// Completions for a shell, for example: quorate generate completions bash > /etc/bash_completion.d/quorate
    Completions {
        /// The shell to generate completions for
        #[arg(value_name = "SHELL")]
        shell: Shell,
    },
    /// A manual page for each command
    Man {
        /// Output directory, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// A dashboard for Grafana
    Grafana,
    /// Alert rules for Prometheus
    Alerts,
    /// The OpenAPI document of the HTTP API
    Openapi,
}

/// Writes the generated file to stdout, or the manual pages to their directory. `tree` describes all commands and
/// options.
pub(crate) fn run(command: &GenerateCommand, mut tree: clap::Command, ui: &Ui) -> Result<(), CliError> {
    match command {
        GenerateCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut tree, "quorate", &mut script);
            ui.data(&script)
        }
        GenerateCommand::Man { dir } => {
            let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(tree, dir));
            written.map_err(|error| {
                let what = format!("cannot write manual pages into {}", dir.display());
                CliError::system(&what, &error, "choose a directory that this user can write to")
            })?;
            ui.note(&format!("the pages are in {}", printable(&dir.display().to_string())));
            Ok(())
        }
        GenerateCommand::Grafana => ui.data(include_bytes!("grafana.json")),
        GenerateCommand::Alerts => ui.data(include_bytes!("alerts.yaml")),
        GenerateCommand::Openapi => ui.data(quorate_gateway::gateway::openapi::DOCUMENT.as_bytes()),
    }
}
