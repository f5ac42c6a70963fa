//! Describes an item as facts: short texts that a program may rely on, such as a field with its
//! type or a signature.
//!
//! Invariant: a change that breaks a program removes a fact. A list that must not grow has its
//! length as a fact. Types are named by the last segment of their paths and parameters are unnamed,
//! so that moving an item changes no fact.

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Fields, FnArg, ImplItem, Item, Signature, Token, TraitItem, Visibility};

/// Removes all but the last segment of every path.
struct Unqualify;

impl VisitMut for Unqualify {
    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        path.leading_colon = None;
        path.segments = path.segments.last().cloned().into_iter().collect();
        visit_mut::visit_path_mut(self, path);
    }

    fn visit_type_path_mut(&mut self, path: &mut syn::TypePath) {
        path.qself = None;
        visit_mut::visit_type_path_mut(self, path);
    }
}

/// The tokens, with spaces only between words and without trailing commas.
fn text(tokens: &impl ToTokens) -> String {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut text = String::new();
    for token in tokens.to_token_stream().to_string().split_whitespace() {
        if text.ends_with(is_word) && token.starts_with(is_word) {
            text.push(' ');
        }
        text.push_str(token);
    }
    text.replace(",)", ")").replace(",>", ">").trim_end_matches(',').to_owned()
}

/// Whether there is an attribute that begins with this text.
pub(crate) fn has(attributes: &[Attribute], start: &str) -> bool {
    attributes.iter().any(|it| text(&it.meta).starts_with(start))
}

/// Whether a release contains the item. Features are only for tests.
pub(crate) fn is_built(attributes: &[Attribute]) -> bool {
    !["cfg(test", "cfg(all(test", "cfg(feature"].iter().any(|start| has(attributes, start))
}

/// Whether other crates are meant to use the item.
pub(crate) fn is_public(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && !has(attributes, "doc(hidden)")
}

fn function(signature: &Signature) -> Vec<String> {
    let Signature { ident, generics, inputs, output, .. } = signature;
    let input = |input: &FnArg| match input {
        FnArg::Receiver(receiver) => text(&receiver.ty),
        FnArg::Typed(typed) => text(&typed.ty),
    };
    let inputs = inputs.iter().map(input).collect::<Vec<_>>().join(",");
    let kind = if signature.asyncness.is_some() { "async fn" } else { "fn" };
    let bounds = text(&generics.where_clause);
    let generics = text(generics);
    let output = text(output);
    let fact = format!("{kind} {ident}{generics}({inputs}){output} {bounds}");
    let constant = signature.constness.map(|_| format!("const {ident}"));
    [fact.trim_end().to_owned()].into_iter().chain(constant).collect()
}

/// The public fields, and their number if a literal can list them all. `variant` is empty for a
/// struct.
fn fields(variant: &str, fields: &Fields, may_grow: bool) -> Vec<String> {
    let mut facts = Vec::new();
    let mut is_literal = !may_grow;
    for (field, name) in fields.iter().zip(fields.members()).filter(|it| is_built(&it.0.attrs)) {
        if !variant.is_empty() || is_public(&field.vis, &field.attrs) {
            facts.push(format!("{variant}.{}:{}", text(&name), text(&field.ty)))
        } else {
            is_literal = false
        }
    }
    match fields {
        Fields::Unit if !variant.is_empty() && is_literal => facts.push(variant.to_owned()),
        _ if is_literal => facts.push(format!("{variant}({} fields)", facts.len())),
        _ if !variant.is_empty() => facts.push(format!("{variant}(..)")),
        _ => {}
    }
    facts
}

fn derived(attributes: &[Attribute]) -> Vec<String> {
    let lists = attributes.iter().filter(|it| it.path().is_ident("derive"));
    let parse = Punctuated::<syn::Path, Token![,]>::parse_terminated;
    let paths = lists.flat_map(|list| list.parse_args_with(parse).expect("a list of traits"));
    paths.filter_map(|path| Some(path.segments.last()?.ident.to_string())).collect()
}

fn of_enum(item: &syn::ItemEnum, is_command: bool) -> Vec<String> {
    let may_grow = |attributes| is_command || has(attributes, "non_exhaustive");
    let variants: Vec<_> = item.variants.iter().filter(|it| is_built(&it.attrs)).collect();
    let mut facts = vec![format!("enum{}", text(&item.generics))];
    facts.extend((!may_grow(&item.attrs)).then(|| format!("({} variants)", variants.len())));
    for variant in variants.iter().filter(|it| !has(&it.attrs, "doc(hidden)")) {
        facts.extend(fields(&variant.ident.to_string(), &variant.fields, may_grow(&variant.attrs)));
    }
    facts
}

fn of_trait(item: &syn::ItemTrait) -> Vec<String> {
    let mut facts = vec![format!("trait{}:{}", text(&item.generics), text(&item.supertraits))];
    let mut required = 0;
    for member in &item.items {
        let (attributes, is_required, described) = match member {
            TraitItem::Fn(it) => (&it.attrs, it.default.is_none(), function(&it.sig)),
            TraitItem::Const(it) => {
                let fact = format!("const {}:{}", it.ident, text(&it.ty));
                (&it.attrs, it.default.is_none(), vec![fact])
            }
            TraitItem::Type(it) => {
                (&it.attrs, true, vec![format!("type {}:{}", it.ident, text(&it.bounds))])
            }
            _ => continue,
        };
        required += usize::from(is_required && is_built(attributes));
        if is_built(attributes) && !has(attributes, "doc(hidden)") {
            facts.extend(described);
        }
    }
    facts.push(format!("({required} required)"));
    facts
}

/// The facts of an item. Those of an `impl` block belong to its type. A Raft command may gain
/// members.
pub(crate) fn of(item: &Item, is_command: bool) -> Vec<String> {
    let mut item = item.clone();
    Unqualify.visit_item_mut(&mut item);
    match &item {
        Item::Const(it) => vec![format!("const:{}", text(&it.ty))],
        Item::Static(it) => vec![format!("static:{}", text(&it.ty))],
        Item::Type(it) => vec![format!("type{}={}", text(&it.generics), text(&it.ty))],
        Item::Fn(it) => function(&it.sig),
        Item::Macro(_) => vec!["macro".to_owned()],
        Item::Trait(it) => of_trait(it),
        Item::Enum(it) => [of_enum(it, is_command), derived(&it.attrs)].concat(),
        Item::Struct(it) => {
            let fields = fields("", &it.fields, is_command || has(&it.attrs, "non_exhaustive"));
            [vec![format!("struct{}", text(&it.generics))], fields, derived(&it.attrs)].concat()
        }
        Item::Impl(syn::ItemImpl { trait_: Some((_, name, _)), .. }) => {
            [text(name)].into_iter().filter(|name| name != "Drop").collect()
        }
        Item::Impl(it) => it.items.iter().flat_map(of_member).collect(),
        _ => Vec::new(),
    }
}

fn of_member(member: &ImplItem) -> Vec<String> {
    match member {
        ImplItem::Fn(it) if is_built(&it.attrs) && is_public(&it.vis, &it.attrs) => {
            function(&it.sig)
        }
        ImplItem::Const(it) if is_built(&it.attrs) && is_public(&it.vis, &it.attrs) => {
            vec![format!("const {}:{}", it.ident, text(&it.ty))]
        }
        _ => Vec::new(),
    }
}
