//! Checks the build profiles in the workspace's manifest.

/// `dist` inherits the overrides of `release`, which would otherwise leave parts of a package unoptimised.
#[test]
fn dist_optimises_every_package_fully() {
    let profiles = profiles();
    let (release, dist) = (&profiles["release"], &profiles["dist"]);
    assert_eq!(dist["opt-level"].as_integer(), Some(3));
    for name in release["package"].as_table().unwrap().keys() {
        let level = [dist, release].into_iter().find_map(|profile| profile["package"].get(name)?.get("opt-level"));
        assert!(level.is_none_or(|level| level.as_integer() == Some(3)), "`dist` builds {name} at level {level:?}");
    }
}

/// Cargo resets `strip` for a package that has an override, which would leave 32 MB of symbols in the program.
#[test]
fn installed_and_packaged_programs_are_stripped() {
    let profiles = profiles();
    for name in ["release", "dist"] {
        assert_eq!(profiles[name]["package"]["quorate"].get("strip"), Some(&true.into()), "{name}");
    }
}

fn profiles() -> toml::Value {
    let manifest = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml")).unwrap();
    manifest.parse::<toml::Table>().unwrap()["profile"].clone()
}
