//! The released `tristream` contains none of the planted bugs.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use tristream_cluster_tests::clusters::binary;
use tristream_simulation::Plant;

/// The names of the bugs, what they do, and parts of their code are in a binary that has them.
/// `--workspace` builds such a `tristream`, which must say so. CI repeats this test on the binary
/// that it packages.
#[test]
fn the_product_has_none_of_the_bugs() {
    let mut words: BTreeSet<String> = ["planted5table"].map(str::to_owned).into();
    for plant in Plant::all().filter(|plant| *plant != Plant::DisksLie) {
        words.extend([plant.to_string(), plant.about().to_owned()]);
    }
    let lab = found_in(Path::new(env!("CARGO_BIN_EXE_tristream-lab")), &words);
    assert_eq!(lab, words, "the lab lacks some: this test could not fail");
    let binary = binary::tristream().unwrap();
    let version = Command::new(&binary).arg("--version").output().unwrap().stdout;
    let version = String::from_utf8_lossy(&version);
    let found = found_in(&binary, &words);
    assert_eq!(!found.is_empty(), version.contains("planted"), "{version} has {found:?}");
}

/// Which of the words are in a file. `grep` searches a program of a hundred megabytes faster than
/// an unoptimised test.
fn found_in(file: &Path, words: &BTreeSet<String>) -> BTreeSet<String> {
    let patterns = words.iter().flat_map(|word| ["-e", word]);
    let output = Command::new("grep")
        .args(["--text", "--only-matching", "--fixed-strings"])
        .args(patterns)
        .arg(file)
        .output()
        .expect("grep starts");
    assert!(output.status.code().is_some_and(|code| code < 2), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// `cargo run` selects the default members. `cargo install`, the Dockerfile and `cargo x dist`
/// select the node.
#[test]
fn nothing_that_the_product_is_made_of_can_plant_a_bug() {
    let has_bugs = |selection: &[&str]| {
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let tree = Command::new(cargo)
            .args(["tree", "--offline", "--edges", "normal,build", "--prefix", "none"])
            .args(["--format", "{lib} {f}"])
            .args(selection)
            .current_dir(binary::workspace_root())
            .output()
            .expect("cargo starts");
        let text = String::from_utf8_lossy(&tree.stdout);
        let base = text.lines().find(|line| line.starts_with("tristream_base"));
        base.unwrap_or_else(|| panic!("{tree:?}")).contains("planted")
    };
    assert!(has_bugs(&["--workspace"]), "this test could not fail");
    assert!(!has_bugs(&[]));
    assert!(!has_bugs(&["--package", "tristream-node", "--all-features"]));
}
