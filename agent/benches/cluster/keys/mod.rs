//! Measures locks, watches and a large store on a cluster of three agent processes.
//!
//! Run with `cargo bench -p quorate --bench keys`, or select parts with `-- lock`, `-- watch` or `-- million`. Each part
//! starts its own cluster. `quorate bench --workload` measures the throughput of puts and gets.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_BENCH_PROGRAM` | the binary that the agents run | this build's |
//! | `QUORATE_KEYS_DIR` | where the agents store their data | a temporary directory |
//! | `QUORATE_KEYS_HANDOVERS` | the number of hand-overs of the lock | 1,000 |
//! | `QUORATE_KEYS_WATCHERS` | the number of watchers, at most 1,024 | 1,000 |
//! | `QUORATE_KEYS_APPEND_MS` | the length of each measurement of the append rate | 2,000 |
//! | `QUORATE_KEYS_COUNT` | the number of keys in the large store | 1,000,000 |

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod fleet;
mod lock;
mod million;
mod samples;
mod watch;

use fleet::Fleet;

const PARTS: [&str; 3] = ["lock", "watch", "million"];

fn main() {
    let selected: Vec<_> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    if let Some(unknown) = selected.iter().find(|part| !PARTS.contains(&part.as_str())) {
        eprintln!("there is no part {unknown:?}; choose from {}", PARTS.join(", "));
        std::process::exit(2);
    }
    let is_selected = |part: &str| selected.is_empty() || selected.iter().any(|selected| selected == part);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        if is_selected("lock") {
            lock::measure(&Fleet::new().await, setting("HANDOVERS", 1_000)).await;
        }
        if is_selected("watch") {
            let append_time = std::time::Duration::from_millis(setting("APPEND_MS", 2_000) as u64);
            watch::measure(&Fleet::new().await, setting("WATCHERS", 1_000), append_time).await;
        }
        if is_selected("million") {
            million::measure(&mut Fleet::new().await, setting("COUNT", 1_000_000)).await;
        }
    });
}

fn setting(name: &str, default: usize) -> usize {
    let name = format!("QUORATE_KEYS_{name}");
    let Ok(text) = std::env::var(&name) else { return default };
    text.parse().ok().filter(|n| *n > 0).unwrap_or_else(|| panic!("{name} must be a positive number, not {text:?}"))
}
