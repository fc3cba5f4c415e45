//! Compares the per-record cost of `quorate tail` for text, JSON and value-only output.
//!
//! `QUORATE_TAIL_RECORDS` sets the number of records (default 300,000).
//! The formats are interleaved so that background load on the machine affects all of them equally.

use crate::fleet::Fleet;
use crate::settings::{pick, setting};
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

const FORMATS: [(&str, &[&str]); 3] =
    [("json", &["--format", "json"]), ("text", &[]), ("values alone", &["--print", "%value\\n"])];

pub(crate) fn run(_: &[String]) {
    let records: u32 = setting("QUORATE_TAIL_RECORDS", 300_000, 100);
    let mut fleet = Fleet::new("");
    fleet.launch("n1");
    fleet.wait_group(1, 0);
    let quorate = |args: &[&str]| {
        let mut command = fleet.command_at("n1", args);
        command.stdout(Stdio::null());
        command
    };
    let mut append = quorate(&["append", "-", "--key", "user-7"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufWriter::new(append.stdin.take().unwrap());
    for n in 0..records {
        writeln!(lines, "{{\"order\":{n},\"name\":\"Zoë\",\"items\":[\"apple\",\"pear\"],\"total\":42.5}}").unwrap();
    }
    drop(lines);
    assert!(append.wait().unwrap().success());

    let mut best = [Duration::MAX; FORMATS.len()];
    for _ in 0..pick(5, 1) {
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
}
