//! Neither the packages nor the image take a binary that contains planted bugs.

use std::process::Command;

#[test]
fn a_test_build_is_not_shipped() {
    let binary = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/test-build.sh");
    let image = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/image");
    for command in [&[env!("CARGO_BIN_EXE_xtask"), "dist", "--program"][..], &[image]] {
        let output = Command::new(command[0]).args(&command[1..]).arg(binary).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success(), "{command:?}: {text}");
        assert!(text.contains("is a test build"), "{command:?}: {text}");
    }
}
