//! Tests backup and restore, export and import, and recovery from a single data directory.

mod import;
mod new_members;
mod online;
mod order;
mod recover;
mod restore;
mod restored;
mod under_load;
