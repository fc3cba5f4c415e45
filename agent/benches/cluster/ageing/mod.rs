//! Measures the costs that could grow with the age of a cluster, each on a new agent.
//!
//! The arguments select parts: the name of a table, `idle-consumers` or `idle-groups`.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `QUORATE_AGEING_FILL_S` | the time after which a table is measured even if it is not full yet | 120 |
//! | `QUORATE_AGEING_IDLE_S` | how long the growth of the log is measured | 60 |

mod agent;
mod idle;
mod rows;
mod tables;

use crate::settings::select;
use rows::TABLES;

pub(crate) fn run(args: &[String]) {
    let parts: Vec<_> = TABLES.iter().map(|table| table.name).chain(["idle-consumers", "idle-groups"]).collect();
    for part in select(&parts, args) {
        match TABLES.iter().find(|table| table.name == part) {
            Some(table) => tables::measure(table),
            None if part == "idle-consumers" => idle::consumers(),
            None => idle::groups(),
        }
    }
}
