//! The guard fails on each kind of breaking change to a small crate, and passes compatible ones.

use std::path::{Path, PathBuf};

use crate::{breaks, paths};

const SAMPLE: &str = "
    pub use inner::{Literal, apply};
    pub use inner::shown as renamed;
    mod inner {
        pub use apply::apply;
        mod apply { pub fn apply(count: u8) {} }
        pub mod shown { pub const LIMIT: u8 = 1; }
        #[derive(Clone)] pub struct Literal { pub a: u8, /*literal*/ }
    }
    impl Literal { pub fn new() -> std::io::Result<u8> {} /*method*/ }
    pub struct Tuple(pub u8, /*tuple*/);
    pub struct Guarded { pub a: u8, b: u8, /*guarded*/ }
    #[non_exhaustive] pub struct Open { pub a: u8, /*open*/ }
    pub enum Closed { A, B { a: u8, /*variant*/ }, /*closed*/ }
    #[non_exhaustive] pub enum Growing { A { a: u8, /*growing variant*/ }, /*growing*/ }
    pub trait Disk { fn read(&self); /*trait*/ }
    #[doc(hidden)] pub struct Hidden;
    #[cfg(test)] pub struct Fake;
";

/// Lists crates, which are given by name and source.
fn list(crates: &[(&str, &str)]) -> String {
    let roots: Vec<_> = crates.iter().map(|it| (it.0.to_owned(), PathBuf::from(it.0))).collect();
    let read = |file: &Path| Some(crates.iter().find(|it| file == Path::new(it.0))?.1.to_owned());
    paths::list(&roots, &read)
}

fn breaks_of(old: &str, new: &str) -> String {
    assert!(SAMPLE.contains(old), "{old}");
    breaks(&list(&[("a", SAMPLE)]), &list(&[("a", &SAMPLE.replace(old, new))])).join("\n")
}

#[test]
fn breaking_changes_to_released_items_fail() {
    for (old, new, report) in [
        (
            "/*literal*/",
            "pub b: u8",
            r#"a::Literal had {"(1 fields)"}, and now has {"(2 fields)", ".b:u8"}"#,
        ),
        ("/*literal*/", "b: u8", "a::Literal had"),
        ("/*tuple*/", "pub u8", "a::Tuple had"),
        ("/*closed*/", "C", r#"a::Closed had {"(2 variants)"}, and now has {"(3 variants)", "C"}"#),
        ("/*variant*/", "b: u8", "a::Closed had"),
        ("/*growing variant*/", "b: u8", "a::Growing had"),
        ("/*trait*/", "fn write(&self);", "a::Disk had"),
        ("pub enum Closed", "#[non_exhaustive] pub enum Closed", "a::Closed had"),
        ("Guarded { pub a", "Guarded { a", "a::Guarded had"),
        ("Open { pub a: u8", "Open { pub a: u16", "a::Open had"),
        ("#[derive(Clone)]", "", "a::Literal had"),
        ("pub fn new", "fn new", "a::Literal had"),
        ("count: u8", "count: u16", "a::apply had"),
        ("{Literal, apply}", "Literal", "a::apply is gone"),
        ("pub const", "pub(crate) const", "a::renamed::LIMIT is gone"),
        ("pub struct Tuple", "#[doc(hidden)] pub struct Tuple", "a::Tuple is gone"),
    ] {
        let found = breaks_of(old, new);
        assert!(found.starts_with(report), "{old} to {new}: {found}");
    }
}

#[test]
fn compatible_changes_to_released_items_pass() {
    for (old, new) in [
        ("/*guarded*/", "pub c: u8"),
        ("/*open*/", "pub b: u8"),
        ("/*growing*/", "B"),
        ("/*method*/", "pub fn other() {}"),
        ("/*trait*/", "fn write(&self) {}"),
        ("count: u8", "mut number: u8,"),
        ("std::io::Result", "io::Result"),
        ("struct Hidden", "struct Other"),
        ("struct Fake", "struct Other"),
    ] {
        assert_eq!(breaks_of(old, new), "", "{old} to {new}");
    }
}

#[test]
fn a_released_module_is_followed_into_another_crate() {
    let module = "pub mod when { pub struct Span { pub a: u8 } }";
    let export = "pub use b::when;";
    let before = list(&[("a", module)]);
    let moved = list(&[("b", module), ("a", export)]);
    assert_eq!(breaks(&before, &moved), [""; 0]);
    assert_eq!(breaks(&moved, &list(&[("b", module), ("a", "")])).len(), 2);
    let grown = list(&[("b", &module.replace("u8", "u8, pub b: u8")), ("a", export)]);
    assert!(breaks(&before, &grown)[0].starts_with("a::when::Span had"));
}

#[test]
fn a_released_raft_command_may_grow_but_not_shrink() {
    let commands = |variants: &str| {
        let module = format!("pub mod command {{ pub enum Command {{ {variants} }} }}");
        list(&[("tristream_state", &format!("pub mod metadata {{ {module} }}"))])
    };
    let small = commands("A { a: u8 }");
    let large = commands("A { a: u8, b: u8 }, B");
    assert_eq!(breaks(&small, &large), [""; 0]);
    assert_eq!(breaks(&large, &small).len(), 1);
}
