//! The replicated stream in `node/core` can be read without the services around it.

use super::sources;

/// Our other crates that the core may use: the vocabulary, and plumbing that knows no service.
const LIBRARIES: [&str; 5] = ["boxed", "faults", "http", "proto", "security"];

/// Our crates that a manifest names as dependencies of any kind, unless they are `allowed`.
pub(super) fn forbidden<'a>(manifest: &'a str, allowed: &[&str]) -> Vec<&'a str> {
    let settings = manifest.lines().filter(|line| !line.starts_with("name ="));
    let words = settings.flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && it != '-'));
    let ours = words.filter_map(|word| word.strip_prefix("tristream-"));
    ours.filter(|name| !allowed.contains(name)).collect()
}

#[test]
fn the_core_depends_on_no_service() {
    let mut manifests = sources("toml");
    manifests.retain(|file| file.path.starts_with("node/core/"));
    assert!(!manifests.is_empty());

    let core = manifests.iter().filter_map(|file| file.path.split('/').nth(2));
    let allowed = Vec::from_iter(core.chain(LIBRARIES));
    for file in &manifests {
        assert_eq!(forbidden(&file.text, &allowed), [""; 0], "{} depends on these", file.path);
    }
}

#[test]
fn a_dependency_on_a_service_is_found_in_any_spelling() {
    let manifest = r#"name = "tristream-router"
tristream-log.workspace = true
tristream-tables.workspace = true
renamed = { package = "tristream-queues" }
[dev-dependencies.tristream-services]"#;
    assert_eq!(forbidden(manifest, &["log"]), ["tables", "queues", "services"]);
}
