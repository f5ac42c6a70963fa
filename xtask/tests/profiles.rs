//! The binary that is shipped has none of the shortcuts of a newcomer's first build.

use toml::Table;

#[test]
fn dist_optimizes_every_crate_fully() {
    let manifest: Table = toml::from_str(include_str!("../../Cargo.toml")).unwrap();
    let [dist, release] = ["dist", "release"].map(|name| &manifest["profile"][name]);
    assert_eq!(dist["inherits"].as_str(), Some("release"));
    let exceptions = [dist, release].map(|profile| profile["package"].as_table().unwrap());
    for name in exceptions.iter().flat_map(|table| table.keys()) {
        let own = exceptions.iter().find_map(|table| table.get(name)?.get("opt-level"));
        let level = own.unwrap_or(&dist["opt-level"]).as_integer();
        assert_eq!(level, Some(3), "add `{name}.opt-level = 3` to [profile.dist.package]");
    }
}
