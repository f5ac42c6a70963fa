//! The modules of some crates depend in one direction.
//!
//! A table in the header of a parent module lists its children, lowest first. A module may import
//! from its own row and from earlier ones, and no files may import each other in a circle.

use std::collections::{BTreeMap, BTreeSet};

use super::{code, sources};

/// The name under which a crate's root is listed.
const ROOT: &str = "lib";

/// The modules of one crate, without their tests.
struct Crate {
    texts: BTreeMap<String, String>,
}

impl Crate {
    fn read(directory: &str) -> Crate {
        let mut texts = BTreeMap::new();
        for file in sources("rs") {
            let Some(path) = file.path.strip_prefix(directory) else { continue };
            let module = path.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
            if module.split("::").any(|name| name == "tests" || name == "testing") {
                continue;
            }

            let end = file.text.find("#[cfg(test)]\nmod tests {").unwrap_or(file.text.len());
            texts.insert(module, file.text[..end].to_owned());
        }
        Crate { texts }
    }

    /// For each module, the others that its code names by a path from `crate`, `super` or `self`.
    fn imports(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut imports = BTreeMap::new();
        for (module, text) in &self.texts {
            let paths = paths_in(module, &code(text));
            let mut used: BTreeSet<&str> = paths.iter().map(|path| self.owner(path)).collect();
            used.remove(module.as_str());
            imports.insert(module.as_str(), used);
        }
        imports
    }

    /// The same without the imports between a module and its ancestors, which share their types.
    fn imports_across(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut imports = self.imports();
        for (module, used) in &mut imports {
            used.retain(|other| !is_within(module, other) && !is_within(other, module));
        }
        imports
    }

    /// The module in which a path ends.
    fn owner(&self, path: &str) -> &str {
        let owners = self.texts.keys().filter(|module| is_within(path, module));
        owners
            .filter(|module| *module != ROOT)
            .max_by_key(|module| module.len())
            .map_or(ROOT, String::as_str)
    }

    /// The row of each module in the table of `parent`. The modules are in this `column`.
    fn rows(&self, parent: &str, column: usize) -> BTreeMap<String, usize> {
        let prefix = if parent == ROOT { String::new() } else { format!("{parent}::") };
        let lines = self.texts[parent].lines().filter(|line| line.starts_with("//! |"));

        let mut rows = BTreeMap::new();
        for (row, line) in lines.enumerate() {
            let cell = line.split('|').nth(column + 1).unwrap_or_default();
            for name in cell.split('`').skip(1).step_by(2) {
                rows.insert(format!("{prefix}{name}"), row);
            }
        }
        rows
    }

    fn assert_layers(&self, parent: &str, column: usize) {
        let rows = self.rows(parent, column);
        let row_of = |module: &str| {
            let listed = rows.iter().filter(|(name, _)| is_within(module, name));
            let nearest = listed.max_by_key(|(name, _)| name.len());
            *nearest.unwrap_or_else(|| panic!("add {module} to the table in {parent}")).1
        };
        let is_below_parent = |module: &str| module != parent && is_within(module, parent);

        let mut wrong = Vec::new();
        for (module, used) in self.imports_across() {
            if !is_below_parent(module) {
                continue;
            }

            let own_row = row_of(module);
            for other in used {
                if is_below_parent(other) && row_of(other) > own_row {
                    wrong.push(format!("{module} imports {other}, which is in a later row"));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}

/// Whether `path` is `module` itself or lies below it.
fn is_within(path: &str, module: &str) -> bool {
    let rest = path.strip_prefix(module);
    module == ROOT || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The paths in the code of `module` that begin with `crate`, `super` or `self`, each from the
/// crate's root.
fn paths_in(module: &str, code: &str) -> Vec<String> {
    let is_in_path = |character: char| character.is_alphanumeric() || "_:".contains(character);
    let mut paths = Vec::new();

    for keyword in ["crate::", "super::", "self::"] {
        for (start, _) in code.match_indices(keyword) {
            if code[..start].ends_with(is_in_path) {
                continue;
            }

            let text = &code[start..];
            let (path, rest) = text.split_at(text.find(|it| !is_in_path(it)).unwrap_or(text.len()));
            let list = rest.strip_prefix('{').and_then(|rest| rest.split_once("};"));
            let items = list.map_or("", |(items, _)| items.trim().trim_end_matches(','));
            for item in items.split(',') {
                paths.push(from_root(module, &format!("{path}{}", item.trim())));
            }
        }
    }
    paths
}

fn from_root(module: &str, path: &str) -> String {
    let mut names: Vec<&str> = module.split("::").filter(|name| *name != ROOT).collect();
    for name in path.split("::") {
        match name {
            "crate" => names.clear(),
            "super" => {
                names.pop();
            }
            "self" => {}
            name => names.push(name),
        }
    }
    names.join("::")
}

/// The modules that lie on a circle of imports, or between two circles.
fn circles<'a>(mut imports: BTreeMap<&'a str, BTreeSet<&'a str>>) -> Vec<&'a str> {
    loop {
        let left = imports.clone();
        imports.retain(|module, used| {
            let imports_one = used.iter().any(|other| left.contains_key(other));
            let is_imported = left.values().any(|theirs| theirs.contains(module));
            imports_one && is_imported
        });

        if imports.len() == left.len() {
            return imports.into_keys().collect();
        }
    }
}

#[test]
fn the_modules_of_chaos_depend_in_one_direction() {
    let chaos = Crate::read("tools/chaos/src/");
    chaos.assert_layers(ROOT, 1);
    assert_eq!(circles(chaos.imports()), [""; 0], "these import each other in a circle");
}

#[test]
fn the_modules_of_raft_depend_in_one_direction() {
    let raft = Crate::read("node/core/raft/src/");
    raft.assert_layers(ROOT, 0);
    assert_eq!(circles(raft.imports_across()), [""; 0], "these import each other in a circle");
}

#[test]
fn the_modules_of_router_and_services_depend_in_one_direction() {
    for directory in ["node/core/router/src/", "node/services/src/"] {
        let modules = Crate::read(directory);
        modules.assert_layers(ROOT, 0);
        assert_eq!(
            circles(modules.imports_across()),
            [""; 0],
            "these import each other in a circle"
        );
    }
}

#[test]
fn the_modules_of_operations_form_layers() {
    Crate::read("node/operations/src/").assert_layers(ROOT, 0);
}

#[test]
#[should_panic(expected = "low::inner imports high, which is in a later row")]
fn an_import_from_a_later_row_is_refused() {
    let texts = [
        (ROOT, "//! | `low` |\n//! | `high` |"),
        ("low", ""),
        ("low::inner", "use super::super::{Error, high::Type};"),
        ("high", "use crate::low;"),
    ];
    let texts = texts.map(|(module, text)| (module.to_owned(), text.to_owned()));
    Crate { texts: texts.into() }.assert_layers(ROOT, 0);
}
