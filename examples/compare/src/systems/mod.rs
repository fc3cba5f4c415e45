//! The systems under test: their programs, configurations and clients.

pub(crate) mod etcd;
pub(crate) mod nats;
pub(crate) mod quorate;
pub(crate) mod tls;

use crate::arguments::{Arguments, Kind};
use crate::process;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

/// A program to measure.
pub(crate) struct System {
    pub(crate) kind: Kind,
    pub(crate) label: String,
    pub(crate) program: PathBuf,
    pub(crate) version: String,
}

impl System {
    /// Returns the systems that `args` selects, after checking that their programs are suitable.
    pub(crate) async fn chosen(args: &Arguments) -> Result<Vec<Self>> {
        let baseline = args.baseline.as_ref().map(|(label, program)| (format!("Quorate {label}"), program));
        let mut systems = Vec::new();
        if args.systems.contains(&Kind::Quorate) {
            let hint = "run `cargo build --release`, or give the program with --quorate";
            systems.push(Self::probe(Kind::Quorate, "Quorate", &args.quorate).await.context(hint)?);
        }
        if let Some((label, program)) = baseline {
            systems.push(Self::probe(Kind::Quorate, &label, program).await.context("correct --baseline")?);
        }
        if args.systems.contains(&Kind::Nats) {
            let hint = "give a suitable NATS server with --nats, or omit it from --systems";
            systems.push(Self::probe(Kind::Nats, "NATS", &args.nats).await.context(hint)?);
        }
        if args.systems.contains(&Kind::Etcd) {
            let hint = "give a suitable etcd with --etcd, or omit it from --systems";
            systems.push(Self::probe(Kind::Etcd, "etcd", &args.etcd).await.context(hint)?);
        }
        Ok(systems)
    }

    async fn probe(kind: Kind, label: &str, program: &Path) -> Result<Self> {
        let text = process::output(process::command(program).arg("--version")).await?;
        let version = suitable_version(kind, &text).with_context(|| program.display().to_string())?;
        Ok(Self { kind, label: label.into(), program: program.into(), version })
    }
}

/// Extracts the version from the output of `--version`, and rejects programs that cannot be compared.
fn suitable_version(kind: Kind, text: &str) -> Result<String> {
    let (prefix, oldest, lack) = match kind {
        Kind::Quorate => ("quorate ", (0, 1), "is not a release"),
        Kind::Nats => ("nats-server: v", (2, 10), "cannot sync before it acknowledges (sync_interval: always)"),
        Kind::Etcd => ("etcd Version: ", (3, 4), "lacks flags that the benchmark uses"),
    };
    let line = text.lines().next().unwrap_or_default();
    let parsed = line.strip_prefix(prefix).and_then(|version| {
        let mut numbers = version.split('.').map(str::parse::<u32>);
        Some((version, (numbers.next()?.ok()?, numbers.next()?.ok()?)))
    });
    let (version, numbers) = parsed.with_context(|| format!("--version printed {line:?}, not \"{prefix}X.Y.Z\""))?;
    ensure!(numbers >= oldest, "version {version} {lack}; {}.{} or later is required", oldest.0, oldest.1);
    Ok(version.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nats_without_synchronous_writes_is_refused() {
        let error = suitable_version(Kind::Nats, "nats-server: v2.9.10\n").expect_err("2.9 is too old");
        assert!(error.to_string().contains("sync_interval"), "{error}");
        assert_eq!(suitable_version(Kind::Nats, "nats-server: v2.10.0\n").ok().as_deref(), Some("2.10.0"));
    }

    #[test]
    fn program_of_another_system_is_refused() {
        let text = "etcd Version: 3.5.1\nGit SHA: e8732fb5f\n";
        assert_eq!(suitable_version(Kind::Etcd, text).ok().as_deref(), Some("3.5.1"));
        assert!(suitable_version(Kind::Quorate, text).is_err());
    }
}
