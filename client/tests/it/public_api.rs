//! Lists the client's public API in `public-api.txt`, so that a change of it shows in review.
//!
//! Reads the sources with `syn`, so it needs no nightly compiler and takes a moment. Macros that generate public items
//! are listed as they are called. Invariant: a type is listed if and only if `lib.rs` exports its name or its module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::{Fields, ImplItem, Item, Type, UseTree, Visibility};

/// The crates whose types the client exports.
const CRATES: [&str; 3] = ["braid_client", "braid_stream", "braid_transport"];

/// Crate → the names that the client exports from it.
type Exports = BTreeMap<&'static str, BTreeSet<String>>;

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// The names that a `pub use` exports. `from`: the crate, once it is known.
fn exported(tree: &UseTree, from: Option<&'static str>, exports: &mut Exports) {
    match tree {
        UseTree::Path(path) => {
            let first = CRATES.into_iter().find(|name| path.ident == name).unwrap_or(CRATES[0]);
            exported(&path.tree, from.or(Some(first)), exports);
        }
        UseTree::Name(name) => {
            exports.entry(from.unwrap_or(CRATES[0])).or_default().insert(name.ident.to_string());
        }
        UseTree::Group(group) => group.items.iter().for_each(|item| exported(item, from, exports)),
        _ => panic!("name each export, so that it can be listed"),
    }
}

/// The items of all sources below `folder`, without test modules.
fn items(folder: &Path, found: &mut Vec<Item>) {
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            items(&path, found);
        } else if path.extension().is_some_and(|it| it == "rs") && !path.ends_with("tests.rs") {
            let items = syn::parse_file(&std::fs::read_to_string(path).unwrap()).unwrap().items;
            // A private type may have the name of an exported one.
            let private: BTreeSet<String> = types(&items, false).collect();
            found.extend(items.into_iter().flat_map(expand_error_derive).filter(|item| match item {
                Item::Impl(it) => !is_of(&it.self_ty, &private),
                _ => true,
            }));
        }
    }
}

/// Replaces `#[derive(thiserror::Error)]` with the impls that it stands for: users see no difference.
fn expand_error_derive(mut item: Item) -> Vec<Item> {
    let (attributes, name) = match &mut item {
        Item::Struct(one) => (&mut one.attrs, one.ident.to_string()),
        Item::Enum(one) => (&mut one.attrs, one.ident.to_string()),
        _ => return vec![item],
    };
    for attribute in attributes {
        if let syn::Meta::List(list) = &mut attribute.meta
            && let Some(others) = list.tokens.to_string().strip_suffix(", thiserror :: Error")
        {
            list.tokens = syn::parse_str(others).unwrap();
            let implement = |path: &str| syn::parse_str(&format!("impl {path} for {name} {{}}")).unwrap();
            return vec![item, implement("fmt::Display"), implement("std::error::Error")];
        }
    }
    vec![item]
}

/// The names of the types among `items` that are public, or of those that are not.
fn types(items: &[Item], public: bool) -> impl Iterator<Item = String> {
    items.iter().filter_map(move |item| match item {
        Item::Struct(it) if is_public(&it.vis) == public => Some(it.ident.to_string()),
        Item::Enum(it) if is_public(&it.vis) == public => Some(it.ident.to_string()),
        _ => None,
    })
}

/// What of an item is public. `None`: nothing, or its name is not exported.
fn public(mut item: Item, names: &BTreeSet<String>) -> Option<Item> {
    match &mut item {
        Item::Struct(it) => {
            if !is_public(&it.vis) || !names.contains(&it.ident.to_string()) {
                return None;
            }
            strip(&mut it.attrs);
            // Private fields only show that the struct can't be built by others.
            match &mut it.fields {
                Fields::Named(fields) => fields.named = fields.named.clone().into_iter().filter(shown).collect(),
                Fields::Unnamed(fields) => fields.unnamed = fields.unnamed.clone().into_iter().filter(shown).collect(),
                Fields::Unit => {}
            }
            it.fields.iter_mut().for_each(|field| strip(&mut field.attrs));
        }
        Item::Enum(it) => {
            if !is_public(&it.vis) || !names.contains(&it.ident.to_string()) {
                return None;
            }
            strip(&mut it.attrs);
            for variant in &mut it.variants {
                strip(&mut variant.attrs);
                variant.fields.iter_mut().for_each(|field| strip(&mut field.attrs));
            }
        }
        Item::Impl(it) => {
            if !is_of(&it.self_ty, names) {
                return None;
            }
            strip(&mut it.attrs);
            let is_trait = it.trait_.is_some();
            it.items.retain_mut(|item| match item {
                ImplItem::Fn(it) => {
                    strip(&mut it.attrs);
                    it.block.stmts.clear();
                    !is_trait && is_public(&it.vis)
                }
                ImplItem::Const(it) => {
                    strip(&mut it.attrs);
                    !is_trait && is_public(&it.vis)
                }
                _ => true, // associated types, and macros that generate functions
            });
            if it.items.is_empty() && !is_trait {
                return None;
            }
        }
        // It generates a type of the client.
        Item::Macro(it) if it.ident.is_none() && names.contains("Client") => {
            it.mac.tokens = syn::parse_str(&without_docs(it.mac.tokens.to_string())).unwrap();
        }
        _ => return None,
    }
    Some(item)
}

/// Whether a type has one of these names.
fn is_of(one: &Type, names: &BTreeSet<String>) -> bool {
    let Type::Path(one) = one else { return false };
    one.path.segments.last().is_some_and(|last| names.contains(&last.ident.to_string()))
}

fn shown(field: &syn::Field) -> bool {
    is_public(&field.vis)
}

/// Removes documentation: it changes without a change of the API.
fn strip(attributes: &mut Vec<syn::Attribute>) {
    attributes.retain(|attribute| ["derive", "non_exhaustive"].iter().any(|kept| attribute.path().is_ident(kept)));
}

/// The documentation among an item's attributes.
fn documentation(attributes: &[syn::Attribute]) -> String {
    let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
        syn::Meta::NameValue(syn::MetaNameValue { value: syn::Expr::Lit(text), path, .. }) if path.is_ident("doc") => {
            let syn::Lit::Str(text) = &text.lit else { return None };
            Some(text.value())
        }
        _ => None,
    });
    lines.collect()
}

/// Users drop futures, for example with `select!`. They have to know what happens then.
#[test]
fn every_async_function_says_whether_it_is_cancel_safe() {
    let names = &exports()[CRATES[0]];
    let mut found = Vec::new();
    items(&root().join("src"), &mut found);
    let (mut told, mut silent) = (0, Vec::new());
    for item in found {
        let Item::Impl(block) = item else { continue };
        if !is_of(&block.self_ty, names) {
            continue;
        }
        for item in block.items {
            let ImplItem::Fn(it) = item else { continue };
            if !is_public(&it.vis) || it.sig.asyncness.is_none() {
                continue;
            }
            if documentation(&it.attrs).contains("ancel-safe") {
                told += 1;
            } else {
                silent.push(it.sig.ident.to_string());
            }
        }
    }
    assert!(told > 40 && silent.is_empty(), "{told} say it, these don't: {silent:?}");
}

/// Removes the documentation in a macro's tokens.
fn without_docs(mut tokens: String) -> String {
    while let Some(at) = tokens.find("[doc = ") {
        let start = tokens[..at].rfind('#').expect("an attribute begins with it");
        let end = at + tokens[at..].find("\"]").expect("an attribute ends") + 2;
        tokens.replace_range(start..end, "");
    }
    tokens
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn exports() -> Exports {
    let library = syn::parse_file(&std::fs::read_to_string(root().join("src/lib.rs")).unwrap()).unwrap();
    let mut exports = Exports::new();
    for item in &library.items {
        match item {
            Item::Use(it) if is_public(&it.vis) => exported(&it.tree, None, &mut exports),
            Item::Mod(it) if is_public(&it.vis) => {
                let module = root().join("src").join(format!("{}.rs", it.ident));
                let module = syn::parse_file(&std::fs::read_to_string(module).unwrap()).unwrap();
                exports.entry(CRATES[0]).or_default().extend(types(&module.items, true));
            }
            _ => {}
        }
    }
    exports
}

fn listing() -> String {
    let mut text = "# The public API of braid-client. client/tests/it/public_api.rs writes this file.\n".to_owned();
    for (name, names) in exports() {
        let mut found = Vec::new();
        let folder = name.replace("braid_", if name == CRATES[0] { "../" } else { "../core/" });
        items(&root().join(folder).join("src"), &mut found);
        let items = found.into_iter().filter_map(|item| public(item, &names)).collect();
        let listed = prettyplease::unparse(&syn::File { shebang: None, frontmatter: None, attrs: Vec::new(), items });
        let listed = listed.replace(" {}\n", ";\n").replace("(mut self", "(self").replace("  mut self", "  self");
        text += &format!("\n# {name}: {}\n\n{listed}", Vec::from_iter(names).join(", "));
    }
    text
}

#[test]
fn the_listed_api_is_current() {
    let path = root().join("public-api.txt");
    let now = listing();
    if std::env::var_os("WRITE_PUBLIC_API").is_some() {
        std::fs::write(&path, &now).unwrap();
    }
    let listed = std::fs::read_to_string(&path).unwrap_or_default();
    let changed = now.lines().zip(listed.lines()).find(|(now, listed)| now != listed);
    assert!(
        now == listed,
        "the client's public API has changed, first here: {changed:?}\nTo list it: \
         WRITE_PUBLIC_API=1 ./scripts/test -p braid-client the_listed_api_is_current"
    );
}
