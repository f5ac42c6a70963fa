//! The top-level directories are layers: a crate depends only on those of its own directory, and of
//! lower ones.

use super::core::forbidden;
use super::{Source, sources};

/// The lowest comes first.
pub(super) const LAYERS: [&str; 6] =
    ["proto", "client", "tools", "worker", "node", "cluster-tests"];

fn layer(manifest: &Source) -> Option<usize> {
    let (directory, _) = manifest.path.split_once('/')?;
    LAYERS.iter().position(|layer| *layer == directory)
}

/// The name of the crate, without its prefix.
fn name(manifest: &Source) -> Option<&str> {
    manifest
        .text
        .lines()
        .find_map(|line| line.strip_prefix("name = \"tristream-")?.strip_suffix('"'))
}

/// Each dependency, also of tests, on a crate in a higher layer.
fn upward_dependencies(manifests: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for manifest in manifests {
        let not_higher = manifests.iter().filter(|other| layer(other) <= layer(manifest));
        let allowed = Vec::from_iter(not_higher.filter_map(name));

        let mut wrong = forbidden(&manifest.text, &allowed);
        wrong.retain(|used| manifests.iter().any(|other| name(other) == Some(used)));
        found.extend(wrong.iter().map(|used| format!("{} depends on {used}", manifest.path)));
    }
    found
}

fn manifests() -> Vec<Source> {
    let mut files = sources("toml");
    files.retain(|file| file.path.ends_with("Cargo.toml") && layer(file).is_some());
    files
}

#[test]
fn no_crate_depends_on_a_higher_directory() {
    assert_eq!(upward_dependencies(&manifests()), [""; 0]);
}

#[test]
fn a_dependency_against_the_layers_is_refused() {
    let mut manifests = manifests();
    let tool = manifests.iter_mut().find(|file| file.path == "tools/cli/Cargo.toml").unwrap();
    tool.text += "tristream-jobs.workspace = true\n";

    assert_eq!(upward_dependencies(&manifests), ["tools/cli/Cargo.toml depends on jobs"]);
}
