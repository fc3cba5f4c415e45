//! Pins the Rust API that the release at commit `9d7fa16c` (version 0.1.1, feature level 9) added to the earlier ones.

mod items;
mod program;
