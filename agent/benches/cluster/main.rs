//! The benchmarks that start real processes. They are one program, so that they are compiled and linked once.
//!
//! ```text
//! cargo bench --profile dist -p quorate --bench cluster -- [NAME [ARGUMENT...]]
//! ```
//!
//! Without a name, all of them run. `--list` prints the names, and the module of each describes its arguments.
//! `QUORATE_TEST_BINARY` selects another binary for the agents, and `TMPDIR` the directory for their data.
//!
//! With `cargo test` in place of `cargo bench`, the sizes are tiny. Such a brief run only shows that a benchmark works:
//! its figures mean nothing, and its headings name the full sizes.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../../tests/harness/mod.rs"]
mod harness;

mod fleet;
mod samples;
mod settings;

mod access;
mod ageing;
mod gossip;
mod heal;
mod keys;
mod leader;
mod machines;
mod read;
mod scale;
mod startup;
mod tail;
mod views;

use std::env;
use std::process::{Command, exit};

/// Runs a benchmark with the arguments that follow its name.
type Benchmark = fn(&[String]);

/// The longest ones come first, because `.ci/benchmarks` runs several at a time in this order.
const BENCHMARKS: [(&str, Benchmark); 12] = [
    ("scale", scale::run),
    ("heal", heal::run),
    ("gossip", gossip::run),
    ("ageing", ageing::run),
    ("leader", leader::run),
    ("keys", keys::run),
    ("machines", machines::run),
    ("views", views::run),
    ("access", access::run),
    ("read", read::run),
    ("startup", startup::run),
    ("tail", tail::run),
];

fn main() {
    let args: Vec<String> = env::args().skip(1).filter(|arg| arg != settings::FULL_RUN_FLAG).collect();
    let names = BENCHMARKS.map(|(name, _)| name);
    match args.split_first() {
        Some((flag, _)) if flag == "--list" => println!("{}", names.join("\n")),
        Some((name, args)) => match BENCHMARKS.iter().find(|(known, _)| known == name) {
            Some((_, run)) => run(args),
            None => settings::refuse(&format!("there is no benchmark {name:?}; choose from {}", names.join(", "))),
        },
        // Each gets its own process, because some start this program again in other namespaces.
        None => {
            for name in names {
                println!("\n== {name}");
                let status = Command::new(env::current_exe().unwrap()).arg(name).args(env::args().skip(1)).status();
                if !status.unwrap().success() {
                    exit(1);
                }
            }
        }
    }
}
