//! Finds the public paths of crates in their sources, and follows re-exports to the items that they
//! name.
//!
//! An item is identified by the path of its definition. Macros are not expanded, and glob imports
//! are not followed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use syn::{Attribute, Item, UseTree};

use crate::facts::{self, has, is_built, is_public};
use crate::{RAFT_COMMANDS, WIRE};

/// Ends the search for a name whose import begins with the same name, as in `use apply::apply`.
const IMPORTS_MAX: usize = 10;

type Segments = Vec<String>;
type Items = BTreeSet<String>;

enum Target {
    Item(String),
    Import(Segments),
}

/// One meaning of a name. A module and a function may share a name.
struct Binding {
    target: Target,
    is_public: bool,
}

/// The parsed sources of some crates.
#[derive(Default)]
struct Crates {
    /// The names in each module.
    modules: BTreeMap<String, BTreeMap<String, Vec<Binding>>>,
    facts: BTreeMap<String, BTreeSet<String>>,
    private: Items,
    /// The `impl` blocks, with their modules.
    blocks: Vec<(String, syn::ItemImpl)>,
}

/// Lists the public paths of the crates, which are given by name and root file.
///
/// A line is `PATH | FACT | FACT`, or `PATH = EARLIER_PATH` for a further path of the same item or
/// module.
pub(crate) fn list(roots: &[(String, PathBuf)], read: &dyn Fn(&Path) -> Option<String>) -> String {
    let mut crates = Crates::default();
    for (name, root) in roots {
        let items = parse(root, read).unwrap_or_else(|| panic!("no {}", root.display()));
        crates.add_module(name, items, root, &root.with_file_name(""), read);
    }
    crates.add_blocks();
    let mut listed = BTreeMap::new();
    let mut lines = String::new();
    for (name, _) in roots {
        crates.list(name, Items::from([name.clone()]), &mut listed, &mut lines);
    }
    lines
}

fn parse(file: &Path, read: &dyn Fn(&Path) -> Option<String>) -> Option<Vec<Item>> {
    let parsed = syn::parse_file(&read(file)?);
    Some(parsed.unwrap_or_else(|error| panic!("{}: {error}", file.display())).items)
}

fn segments(path: &syn::Path) -> Segments {
    path.segments.iter().map(|it| it.ident.to_string()).collect()
}

/// The names that a `use` declares, with their paths.
fn imports(tree: &UseTree, prefix: &[String]) -> Vec<(String, Segments)> {
    let extended = |name: &syn::Ident| {
        let last = (name != "self" || prefix.is_empty()).then(|| name.to_string());
        prefix.iter().cloned().chain(last).collect::<Segments>()
    };
    match tree {
        UseTree::Path(it) => imports(&it.tree, &extended(&it.ident)),
        UseTree::Group(it) => it.items.iter().flat_map(|tree| imports(tree, prefix)).collect(),
        UseTree::Rename(it) => vec![(it.rename.to_string(), extended(&it.ident))],
        UseTree::Name(it) => {
            let path = extended(&it.ident);
            vec![(path[path.len() - 1].clone(), path)]
        }
        UseTree::Glob(_) => Vec::new(),
    }
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|it| it.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(path), .. }) => Some(path.value()),
        _ => None,
    }
}

fn crate_of(module: &str) -> &str {
    module.split_once("::").map_or(module, |(name, _)| name)
}

impl Crates {
    fn bind(&mut self, module: &str, name: String, target: Target, is_public: bool) {
        let names = self.modules.entry(module.to_owned()).or_default();
        names.entry(name).or_default().push(Binding { target, is_public });
    }

    /// Adds the items of a module, which are in `file`. The files of its submodules are in `dir`.
    fn add_module(
        &mut self,
        module: &str,
        items: Vec<Item>,
        file: &Path,
        dir: &Path,
        read: &dyn Fn(&Path) -> Option<String>,
    ) {
        self.modules.entry(module.to_owned()).or_default();
        for item in items {
            self.add_item(module, &item);
            let Item::Mod(child) = item else { continue };
            let path = format!("{module}::{}", child.ident);
            let dir = dir.join(child.ident.to_string());
            if !is_built(&child.attrs) || path == WIRE {
                continue;
            }
            if let Some((_, items)) = child.content {
                self.add_module(&path, items, file, &dir, read);
                continue;
            }
            let files = match path_attribute(&child.attrs) {
                Some(name) => vec![file.with_file_name(name)],
                None => vec![dir.with_extension("rs"), dir.join("mod.rs")],
            };
            let found = files.iter().find_map(|file| Some((file, parse(file, read)?)));
            let (file, items) = found.unwrap_or_else(|| panic!("{path} is not in {files:?}"));
            self.add_module(&path, items, file, &dir, read);
        }
    }

    fn add_item(&mut self, module: &str, item: &Item) {
        let public = syn::Visibility::Public(Default::default());
        let mut module = module;
        let mut suffix = "";
        let (name, visibility, attributes) = match item {
            Item::Const(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Enum(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Mod(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Static(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Struct(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Trait(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Type(it) => (&it.ident, &it.vis, &it.attrs),
            Item::Fn(it) => {
                suffix = "()";
                (&it.sig.ident, &it.vis, &it.attrs)
            }
            Item::Macro(syn::ItemMacro { ident: Some(name), attrs, .. })
                if has(attrs, "macro_export") =>
            {
                module = crate_of(module);
                suffix = "!";
                (name, &public, attrs)
            }
            Item::Use(it) if is_built(&it.attrs) => {
                for (name, path) in imports(&it.tree, &[]) {
                    self.bind(module, name, Target::Import(path), is_public(&it.vis, &it.attrs));
                }
                return;
            }
            Item::Impl(it) if is_built(&it.attrs) && !has(&it.attrs, "doc(hidden)") => {
                return self.blocks.push((module.to_owned(), it.clone()));
            }
            _ => return,
        };

        if !is_built(attributes) {
            return;
        }

        let id = format!("{module}::{name}{suffix}");
        let is_public = is_public(visibility, attributes);
        if is_public {
            let facts = facts::of(item, RAFT_COMMANDS.contains(&id.as_str()));
            self.facts.entry(id.clone()).or_default().extend(facts);
        } else {
            self.private.insert(id.clone());
        }
        self.bind(module, name.to_string(), Target::Item(id), is_public);
    }

    /// Gives each type the facts of its `impl` blocks, except those that implement a private trait.
    fn add_blocks(&mut self) {
        for (module, block) in std::mem::take(&mut self.blocks) {
            let syn::Type::Path(own) = &*block.self_ty else { continue };
            let resolve = |path| self.resolve(&module, &segments(path), IMPORTS_MAX);
            if block.trait_.as_ref().is_some_and(|it| !resolve(&it.1).is_disjoint(&self.private)) {
                continue;
            }
            let ids = resolve(&own.path);
            let facts = facts::of(&Item::Impl(block.clone()), false);
            for id in ids {
                self.facts.entry(id).or_default().extend(facts.clone());
            }
        }
    }

    /// The items that a path names in a module. An unknown name is taken for an item that a macro
    /// defines there.
    fn resolve(&self, module: &str, path: &[String], imports_left: usize) -> Items {
        let Some((name, prefix)) = path.split_last() else {
            return Items::from([module.to_owned()]);
        };
        let mut items = Items::new();
        for scope in self.resolve(module, prefix, imports_left) {
            let Some(names) = self.modules.get(&scope) else { continue };
            match (name.as_str(), names.get(name)) {
                ("self", _) => items.extend([scope]),
                ("crate", _) => items.extend([crate_of(&scope).to_owned()]),
                ("super", _) => items.extend(scope.rsplit_once("::").map(|it| it.0.to_owned())),
                _ if prefix.is_empty() && self.modules.contains_key(name) => {
                    items.insert(name.clone());
                }
                (_, Some(bindings)) => {
                    items.extend(
                        bindings.iter().flat_map(|it| self.follow(&scope, it, imports_left)),
                    );
                }
                (_, None) => items.extend([format!("{scope}::{name}")]),
            }
        }
        items
    }

    fn follow(&self, module: &str, binding: &Binding, imports_left: usize) -> Items {
        match &binding.target {
            Target::Item(id) => Items::from([id.clone()]),
            Target::Import(_) if imports_left == 0 => Items::new(),
            Target::Import(path) => self.resolve(module, path, imports_left - 1),
        }
    }

    fn list(
        &self,
        path: &str,
        items: Items,
        listed: &mut BTreeMap<Items, String>,
        lines: &mut String,
    ) {
        if let Some(earlier) = listed.get(&items)
            && !items.is_empty()
        {
            return lines.push_str(&format!("{path} = {earlier}\n"));
        }
        listed.insert(items.clone(), path.to_owned());
        let facts = items.iter().filter_map(|id| self.facts.get(id)).flatten();
        lines.push_str(&facts.fold(path.to_owned(), |line, fact| line + " | " + fact));
        lines.push('\n');
        for (module, names) in items.iter().filter_map(|id| self.modules.get_key_value(id)) {
            for (name, bindings) in names {
                let public: Vec<&Binding> = bindings.iter().filter(|it| it.is_public).collect();
                let found: Items =
                    public.iter().flat_map(|it| self.follow(module, it, IMPORTS_MAX)).collect();
                // An item of a third-party crate is not found, and has only its path.
                let is_hidden = !found.is_empty() && found.is_subset(&self.private);
                if !public.is_empty() && !is_hidden {
                    self.list(&format!("{path}::{name}"), &found - &self.private, listed, lines);
                }
            }
        }
    }
}
