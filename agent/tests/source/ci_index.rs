//! Checks the table in `CONTRIBUTING.md` that describes each entry of `.ci`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Untracked directories that the scripts create.
const CACHES: [&str; 2] = ["__pycache__", "node_modules"];

#[test]
fn contributing_lists_exactly_the_entries_of_ci() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("CONTRIBUTING.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("The scripts in `.ci`")).unwrap();
    let first_cells = section.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let listed: BTreeSet<String> = first_cells.map(|(name, _)| name.to_owned()).collect();

    let entries = fs::read_dir(root.join(".ci")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let present: BTreeSet<String> =
        names.filter(|name| !name.starts_with('.') && !CACHES.contains(&name.as_str())).collect();

    let differences: Vec<_> = present.symmetric_difference(&listed).collect();
    assert!(differences.is_empty(), "add or remove the rows of {differences:?} in CONTRIBUTING.md");
}
