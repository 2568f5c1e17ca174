//! Extracts the paths that Rust source uses, and the import graph of a folder.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The graph's name for a folder's own `mod.rs` or `lib.rs`.
pub(crate) const PARENT: &str = "mod";

/// For each pair of importing and imported module, one import as an example.
pub(crate) type Graph = BTreeMap<(String, String), String>;

/// Returns every path and identifier in the code, with `use` trees expanded.
pub(crate) fn paths(source: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    collect(source.parse().unwrap(), &[], &mut found);
    found
}

fn collect(stream: TokenStream, prefix: &[String], found: &mut Vec<Vec<String>>) {
    let mut path: Vec<String> = Vec::new();
    let mut colons = 0;
    for tree in stream {
        let preceding_colons = std::mem::take(&mut colons);
        match tree {
            TokenTree::Punct(punct) if punct.as_char() == ':' => colons = preceding_colons + 1,
            TokenTree::Group(group)
                if preceding_colons == 2 && group.delimiter() == Delimiter::Brace =>
            {
                collect(group.stream(), &std::mem::take(&mut path), found);
            }
            // A visibility such as `pub(in crate::a)` imports nothing.
            TokenTree::Group(_) if path == ["pub"] => path.clear(),
            TokenTree::Group(body) if found.last().is_some_and(|last| last == &["mod"]) => {
                // In an inline module, the first `super` is the file's own module.
                let start = found.len();
                collect(body.stream(), &[], found);
                for inner in found[start..].iter_mut().filter(|inner| inner[0] == "super") {
                    inner[0] = "self".into();
                }
            }
            _ if preceding_colons == 2 => path.push(tree.to_string()),
            TokenTree::Ident(_)
                if path.last().is_some_and(|last| last == "as") && !prefix.is_empty() =>
            {
                path.clear()
            }
            _ => {
                found.extend((!path.is_empty()).then(|| std::mem::take(&mut path)));
                match tree {
                    TokenTree::Ident(name) => path = [prefix, &[name.to_string()]].concat(),
                    TokenTree::Group(group) => collect(group.stream(), &[], found),
                    _ => {}
                }
            }
        }
    }
    found.extend((!path.is_empty()).then_some(path));
}

/// Returns the module path of a file or folder within its crate.
fn module_of(path: &str) -> Vec<String> {
    // A crate's root is `benches`, or two folders deep, as `src/raft` and `storage/src` are.
    let root_depth = if path.starts_with("benches") { 1 } else { 2 };
    let names = path.trim_end_matches(".rs").split('/').skip(root_depth);
    names.filter(|name| !["mod", "lib"].contains(name)).map(String::from).collect()
}

/// Makes a path that is used in `module` absolute. Returns `None` for other crates' paths.
fn resolve(module: &[String], path: &[String], modules: &[Vec<String>]) -> Option<Vec<String>> {
    let is_child = modules.contains(&[module, &path[..1]].concat());
    if path.len() < 2 || !(is_child || ["crate", "super", "self"].contains(&&*path[0])) {
        return None;
    }
    let mut absolute = module.to_vec();
    for name in path {
        match &**name {
            "crate" => absolute.clear(),
            "super" => drop(absolute.pop()),
            "self" => {}
            _ => absolute.push(name.clone()),
        }
    }
    Some(absolute)
}

/// Returns the imports between the direct children of `dir`. A path through a re-export of
/// `mod.rs` counts as an import of [`PARENT`]. The re-exports of deprecated names do not count.
pub(crate) fn graph(dir: &str, files: &[(String, String)]) -> Graph {
    let parent = module_of(dir);
    let modules: Vec<_> = files.iter().map(|(file, _)| module_of(file)).collect();
    let children: BTreeSet<_> = modules.iter().filter_map(|path| path.get(parent.len())).collect();
    let child_of = |path: &[String]| {
        let name = path.strip_prefix(&parent[..])?.first();
        Some(name.filter(|name| children.contains(name)).map_or(PARENT, |name| name).to_owned())
    };
    let (mut graph, aliases) = (Graph::new(), "deprecated".to_owned());
    for ((file, source), module) in files.iter().zip(&modules) {
        let from = child_of(module).unwrap();
        for path in paths(source) {
            let to = resolve(module, &path, &modules).and_then(|path| child_of(&path));
            // Deprecated aliases are outside the layers. Clippy reports any use of them.
            if let Some(to) = to.filter(|to| *to != from && ![&from, to].contains(&&aliases)) {
                graph.insert((from.clone(), to), format!("{file} uses {}", path.join("::")));
            }
        }
    }
    graph
}

#[test]
fn graph_finds_every_form_of_import() {
    let imported = |source: &str| {
        let files = [("src/k/x/a/b.rs", source), ("src/k/x/c.rs", "")];
        let graph = graph("src/k/x", &files.map(|(file, text)| (file.into(), text.into())));
        graph.into_keys().map(|(_, to)| to).collect::<Vec<_>>()
    };
    assert_eq!(imported("use crate::x::c::C;"), ["c"]);
    assert_eq!(imported("use crate::{y, x::{a, c as d}};"), ["c"]);
    assert_eq!(imported("fn f(x: u8) { m!(x as super::super::c::C) }"), ["c"]);
    assert_eq!(imported("use crate::x::Reexported;"), [PARENT]);
    assert_eq!(imported("use super::super::*;"), [PARENT]);
    assert_eq!(imported("mod m { use super::super::super::c; }"), ["c"]);
    assert!(imported("/// [crate::x::c]\npub(in crate::x) fn f(c: super::A) {}").is_empty());
}
