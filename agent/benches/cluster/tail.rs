//! Compares the per-record cost of `quorate tail` for text, JSON and value-only output.
//!
//! Run with `cargo bench -p quorate --bench tail`; `QUORATE_TAIL_RECORDS` sets the number of records (default 300,000).
//! The formats are interleaved so that background load on the machine affects all of them equally.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const FORMATS: [(&str, &[&str]); 3] =
    [("json", &["--format", "json"]), ("text", &[]), ("values alone", &["--print", "%value\\n"])];

fn main() {
    let records: u32 = std::env::var("QUORATE_TAIL_RECORDS").ok().and_then(|n| n.parse().ok()).unwrap_or(300_000);
    let dir = tempfile::tempdir().unwrap();
    let quorate = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.env("QUORATE_RUNTIME_DIR", dir.path().join("run")).env("TMPDIR", dir.path()).args(args);
        command.stdout(Stdio::null());
        command
    };
    let data = dir.path().join("data");
    let mut agent = quorate(&["agent", "--dev", "--bind", "127.0.0.1:0", "--data", data.to_str().unwrap()]);
    let mut agent = agent.stderr(Stdio::null()).spawn().unwrap();
    while !quorate(&["append", "first"]).stderr(Stdio::null()).status().unwrap().success() {
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut append = quorate(&["append", "-", "--key", "user-7"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufWriter::new(append.stdin.take().unwrap());
    for n in 0..records {
        writeln!(lines, "{{\"order\":{n},\"name\":\"Zoë\",\"items\":[\"apple\",\"pear\"],\"total\":42.5}}").unwrap();
    }
    drop(lines);
    assert!(append.wait().unwrap().success());

    let mut best = [Duration::MAX; FORMATS.len()];
    for _ in 0..ROUNDS {
        for ((_, args), best) in FORMATS.iter().zip(&mut best) {
            let started = Instant::now();
            assert!(quorate(&[&["tail"][..], args].concat()).status().unwrap().success());
            *best = started.elapsed().min(*best);
        }
    }
    let json = best[0];
    for ((name, _), best) in FORMATS.iter().zip(best) {
        let micros_per_record = best.as_secs_f64() * 1e6 / f64::from(records);
        println!(
            "{name:12}  {micros_per_record:.2} µs a record, {:.2} x json",
            best.as_secs_f64() / json.as_secs_f64()
        );
    }
    agent.kill().unwrap();
    agent.wait().unwrap();
}
