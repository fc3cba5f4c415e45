//! Measures locks, watches and a large store on a cluster of three agent processes.
//!
//! The parts are `lock`, `watch` and `million`, and each starts its own cluster. `quorate bench --workload` measures the
//! throughput of puts and gets.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_KEYS_HANDOVERS` | the number of hand-overs of the lock | 1,000 |
//! | `QUORATE_KEYS_WATCHERS` | the number of watchers, at most 1,024 | 1,000 |
//! | `QUORATE_KEYS_APPEND_MS` | the length of each measurement of the append rate | 2,000 |
//! | `QUORATE_KEYS_COUNT` | the number of keys in the large store | 1,000,000 |

mod lock;
mod million;
mod watch;

use crate::fleet::{Fleet, RUNTIME};
use crate::settings::{select, setting};
use std::time::Duration;

pub(crate) fn run(args: &[String]) {
    for part in select(&["lock", "watch", "million"], args) {
        let mut fleet = Fleet::of_three();
        let leader = fleet.leader();
        match part {
            "lock" => RUNTIME.block_on(lock::measure(&fleet, &leader, setting("QUORATE_KEYS_HANDOVERS", 1_000, 1))),
            "watch" => {
                let append_time = Duration::from_millis(setting("QUORATE_KEYS_APPEND_MS", 2_000, 20));
                let count = setting("QUORATE_KEYS_WATCHERS", 1_000, 4);
                RUNTIME.block_on(watch::measure(&fleet, &leader, count, append_time));
            }
            _ => million::measure(&mut fleet, setting("QUORATE_KEYS_COUNT", 1_000_000, 200)),
        }
    }
}
