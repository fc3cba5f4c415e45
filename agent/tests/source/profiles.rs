//! Checks the build profiles in the workspace's manifest.

/// `dist` inherits the overrides of `release`, which would otherwise leave parts of a package unoptimised.
#[test]
fn dist_optimises_every_package_fully() {
    let manifest = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    let (release, dist) = (&manifest["profile"]["release"], &manifest["profile"]["dist"]);
    assert_eq!(dist["opt-level"].as_integer(), Some(3));
    for name in release["package"].as_table().unwrap().keys() {
        let level = [dist, release].into_iter().find_map(|profile| profile["package"].get(name)?.get("opt-level"));
        assert!(level.is_none_or(|level| level.as_integer() == Some(3)), "`dist` builds {name} at level {level:?}");
    }
}
