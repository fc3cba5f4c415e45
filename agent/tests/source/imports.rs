//! Checks the dependency rules: no crate has an import cycle between files, each top-level module depends
//! only on lower layers, and only the methods of `Node` take the whole `Node` mutably.
//!
//! Importing a re-exported name counts as an import of the file that defines it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use syn::visit::{self, Visit};

const CRATES: [&str; 14] = [
    "agent",
    "agent/cli",
    "agent/client",
    "agent/gateway",
    "agent/node",
    "agent/primitives",
    "agent/protocol",
    "agent/server",
    "agent/view",
    "certs",
    "examples/compare",
    "membership",
    "raft",
    "transport",
];

/// The top-level modules of a crate by layer, lowest first. A module may depend only on modules in lower layers. The
/// compiler enforces the layers between crates.
const LAYERS: [(&str, &[&str]); 5] = [
    (
        "agent/protocol",
        &[
            "capacity codec duration hints history levels limits listing log producer_epoch quorum quotes redaction spelling units api/failure api/log_id api/measures api/progress api/tail",
            "address consumers tag_list",
            "append_options retention services shared_facts api/machine api/reason",
            "compaction",
            "diagnostics events kv record streams topics api/ages api/pins",
            "access",
            "api",
            "cluster_size",
            "diagnosis offsets wire",
        ],
    ),
    (
        "agent/node",
        &["id_for_tests", "bootstrap sizes", "machine", "checkpoint compaction", "entry node", "start wire", "sim"],
    ),
    ("agent/client", &["id_map mutex named_file", "resolver", "trust", "client", "state"]),
    ("agent/gateway", &["accept", "json", "gateway"]),
    ("agent/server", &["config", "descriptor", "server", "backup"]),
];

/// A module's path from the crate root.
type Module = Vec<String>;

#[derive(Default)]
struct CrateIndex {
    /// The source file of each module.
    files: BTreeMap<Module, PathBuf>,
    /// The names that each module defines.
    defines: BTreeMap<Module, BTreeSet<String>>,
    /// The names that each module imports, with their paths. Glob imports are in `globs`.
    imports: BTreeMap<Module, BTreeMap<String, Module>>,
    globs: BTreeMap<Module, Vec<Module>>,
    /// Every path that occurs in the code, with the module in which it occurs.
    paths: Vec<(Module, Vec<String>)>,
}

impl CrateIndex {
    fn read(src: &Path) -> Self {
        let mut index = Self::default();
        let root = if src.join("lib.rs").exists() { "lib.rs" } else { "main.rs" };
        index.parse_file(Vec::new(), &src.join(root), src);
        index
    }

    /// Parses one file. `folder` is the directory of its submodules.
    fn parse_file(&mut self, module: Module, path: &Path, folder: &Path) {
        let text = std::fs::read_to_string(path).unwrap();
        let file = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        self.add_items(&module, path, folder, &file.items);
    }

    fn add_items(&mut self, module: &Module, path: &Path, folder: &Path, items: &[syn::Item]) {
        self.files.insert(module.clone(), path.to_owned());
        for item in items.iter().filter(|item| !is_excluded(attributes(item))) {
            match item {
                syn::Item::Mod(inner) => {
                    let name = inner.ident.to_string();
                    let inside: Module = module.iter().cloned().chain([name.clone()]).collect();
                    self.defines.entry(module.clone()).or_default().insert(name.clone());
                    match (&inner.content, path_attribute(&inner.attrs)) {
                        (Some((_, items)), _) => self.add_items(&inside, path, &folder.join(&name), items),
                        (None, Some(relative)) => {
                            let path = path.with_file_name(relative);
                            self.parse_file(inside, &path, path.parent().unwrap());
                        }
                        (None, None) => {
                            let flat = folder.join(format!("{name}.rs"));
                            let own = folder.join(&name);
                            let path = if flat.exists() { flat } else { own.join("mod.rs") };
                            self.parse_file(inside, &path, &own);
                        }
                    }
                    continue;
                }
                syn::Item::Use(import) => {
                    self.import(module, Vec::new(), &import.tree);
                    continue;
                }
                syn::Item::Macro(definition) => {
                    let name = definition.ident.as_ref().map(ToString::to_string);
                    self.defines.entry(module.clone()).or_default().extend(name);
                }
                _ => self.defines.entry(module.clone()).or_default().extend(name_of(item)),
            }
            let mut collector = PathCollector(Vec::new());
            collector.visit_item(item);
            self.paths.extend(collector.0.into_iter().map(|path| (module.clone(), path)));
        }
    }

    fn import(&mut self, module: &Module, prefix: Vec<String>, tree: &syn::UseTree) {
        let with = |name: &syn::Ident| prefix.iter().cloned().chain([name.to_string()]).collect::<Vec<_>>();
        match tree {
            syn::UseTree::Path(path) => self.import(module, with(&path.ident), &path.tree),
            syn::UseTree::Group(group) => group.items.iter().for_each(|tree| self.import(module, prefix.clone(), tree)),
            syn::UseTree::Name(name) if name.ident == "self" => {
                let alias = prefix.last().cloned().unwrap_or_default();
                self.imports(module, alias, prefix);
            }
            syn::UseTree::Name(name) => self.imports(module, name.ident.to_string(), with(&name.ident)),
            syn::UseTree::Rename(name) => self.imports(module, name.rename.to_string(), with(&name.ident)),
            syn::UseTree::Glob(_) => self.globs.entry(module.clone()).or_default().push(prefix),
        }
    }

    fn imports(&mut self, module: &Module, alias: String, path: Vec<String>) {
        self.imports.entry(module.clone()).or_default().insert(alias, path);
    }

    /// Resolves `path` to the module that defines the item. Returns `None` for another crate's item or a local name.
    fn defining_module(&self, module: &Module, path: &[String], depth: usize) -> Option<Module> {
        let (first, rest) = path.split_first()?;
        // Stops the recursion on cyclic re-exports.
        if depth > 16 {
            return None;
        }
        let (mut at, rest) = match first.as_str() {
            "crate" => (Vec::new(), rest),
            "self" => (module.clone(), rest),
            "super" => {
                let up = path.iter().take_while(|part| *part == "super").count();
                (module[..module.len().checked_sub(up)?].to_vec(), &path[up..])
            }
            name => {
                if let Some(imported) = self.imports.get(module).and_then(|imports| imports.get(name)) {
                    let full_path: Vec<String> = imported.iter().chain(rest).cloned().collect();
                    return self
                        .defining_module(module, &full_path, depth + 1)
                        .filter(|_| imported.first() != path.first());
                }
                if !self.defines.get(module).is_some_and(|names| names.contains(name)) {
                    return None;
                }
                (module.clone(), path)
            }
        };
        for (position, part) in rest.iter().enumerate() {
            at.push(part.clone());
            if self.files.contains_key(&at) {
                continue;
            }
            at.pop();
            if self.defines.get(&at).is_some_and(|names| names.contains(part)) {
                return Some(at);
            }
            if let Some(imported) = self.imports.get(&at).and_then(|imports| imports.get(part)) {
                let full_path: Vec<String> = imported.iter().chain(&rest[position + 1..]).cloned().collect();
                return self.defining_module(&at, &full_path, depth + 1);
            }
            let globs = self.globs.get(&at).into_iter().flatten();
            return globs.clone().find_map(|glob| {
                let full_path: Vec<String> = glob.iter().cloned().chain([part.clone()]).collect();
                self.defining_module(&at, &full_path, depth + 1)
            });
        }
        // The path names a module, not an item. Its items are resolved where they are used.
        None
    }

    /// Returns the dependencies between files, with the names that cause each one.
    fn dependencies(&self) -> DependencyGraph<'_> {
        let mut dependencies = DependencyGraph::new();
        for (module, path) in &self.paths {
            let from = &*self.files[module];
            if let Some(to) = self.defining_module(module, path, 0).map(|to| &*self.files[&to]).filter(|to| *to != from)
            {
                let names = dependencies.entry(from).or_default().entry(to).or_default();
                names.extend(path.last().cloned());
            }
        }
        dependencies
    }
}

type DependencyGraph<'a> = BTreeMap<&'a Path, BTreeMap<&'a Path, BTreeSet<String>>>;

/// Collects every path in an item, including those in macro calls.
struct PathCollector(Vec<Vec<String>>);

impl<'a> Visit<'a> for PathCollector {
    fn visit_path(&mut self, path: &'a syn::Path) {
        self.0.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &'a syn::Macro) {
        // Strip string literals, which are mostly documentation.
        let text = call.tokens.to_string().replace("\\\"", "").replace(" :: ", "::");
        let text: String = text.split('"').step_by(2).collect();
        let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let paths = text.split(|c| !is_part(c)).filter(|path| path.contains("::"));
        self.0.extend(paths.map(|path| path.split("::").filter(|part| !part.is_empty()).map(str::to_owned).collect()));
        visit::visit_macro(self, call);
    }
}

/// Whether the attributes mark an item as test-only or as a fallback for non-Unix systems.
fn is_excluded(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        syn::Meta::List(list) if list.path.is_ident("cfg") => {
            ["test", "not(unix)"].contains(&&*list.tokens.to_string().replace(' ', ""))
        }
        _ => false,
    })
}

/// Returns the value of the `#[path]` attribute, if there is one.
fn path_attribute(attributes: &[syn::Attribute]) -> Option<String> {
    attributes.iter().find_map(|attribute| {
        let path = attribute.meta.require_name_value().ok().filter(|meta| meta.path.is_ident("path"))?;
        let syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) = &path.value else { return None };
        Some(text.value())
    })
}

fn attributes(item: &syn::Item) -> &[syn::Attribute] {
    match item {
        syn::Item::Const(i) => &i.attrs,
        syn::Item::Enum(i) => &i.attrs,
        syn::Item::Fn(i) => &i.attrs,
        syn::Item::Impl(i) => &i.attrs,
        syn::Item::Mod(i) => &i.attrs,
        syn::Item::Static(i) => &i.attrs,
        syn::Item::Struct(i) => &i.attrs,
        syn::Item::Trait(i) => &i.attrs,
        syn::Item::Type(i) => &i.attrs,
        syn::Item::Use(i) => &i.attrs,
        _ => &[],
    }
}

fn name_of(item: &syn::Item) -> Option<String> {
    let name = match item {
        syn::Item::Const(i) => &i.ident,
        syn::Item::Enum(i) => &i.ident,
        syn::Item::Fn(i) => &i.sig.ident,
        syn::Item::Static(i) => &i.ident,
        syn::Item::Struct(i) => &i.ident,
        syn::Item::Trait(i) => &i.ident,
        syn::Item::Type(i) => &i.ident,
        _ => return None,
    };
    Some(name.to_string())
}

/// Returns each set of files that form a dependency cycle (the strongly connected components).
fn cycles<'a>(dependencies: &DependencyGraph<'a>) -> BTreeSet<BTreeSet<&'a Path>> {
    let files: Vec<&Path> = dependencies.keys().copied().collect();
    let index_of = |file: &Path| files.binary_search(&file).ok();
    let next: Vec<Vec<usize>> =
        dependencies.values().map(|to| to.keys().filter_map(|to| index_of(to)).collect()).collect();
    let reached = |from: usize| {
        let (mut seen, mut open) = (vec![false; files.len()], vec![from]);
        while let Some(at) = open.pop() {
            open.extend(next[at].iter().copied().filter(|to| !std::mem::replace(&mut seen[*to], true)));
        }
        seen
    };
    let reached: Vec<Vec<bool>> = (0..files.len()).map(reached).collect();
    let cycle = |from: usize| -> BTreeSet<&'a Path> {
        (0..files.len()).filter(|to| reached[from][*to] && reached[*to][from]).map(|to| files[to]).collect()
    };
    (0..files.len()).map(cycle).filter(|cycle| !cycle.is_empty()).collect()
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src")
}

/// The parsed modules and imports of each crate, shared by all tests.
static INDEXES: LazyLock<BTreeMap<&str, CrateIndex>> =
    LazyLock::new(|| CRATES.into_iter().map(|name| (name, CrateIndex::read(&source(name)))).collect());

#[test]
fn source_files_have_no_import_cycles() {
    let mut violations = Vec::new();
    for name in CRATES {
        let src = source(name);
        let dependencies = INDEXES[name].dependencies();
        // The two files of the primitives import nothing from their crate.
        assert!(dependencies.len() > 3 || name == "agent/primitives", "the imports of {name} are read");
        let short = |path: &Path| path.strip_prefix(&src).unwrap().display().to_string();
        for cycle in cycles(&dependencies) {
            violations.push(String::new());
            for from in &cycle {
                for (to, names) in dependencies[from].iter().filter(|(to, _)| cycle.contains(*to)) {
                    violations.push(format!("{name}: {} takes {names:?} of {}", short(from), short(to)));
                }
            }
        }
    }
    assert!(violations.is_empty(), "these files depend on each other:{}", violations.join("\n"));
}

#[test]
fn modules_depend_only_on_lower_layers() {
    LAYERS.into_iter().for_each(|(name, layers)| check_layers(name, layers));
}

fn check_layers(name: &str, layers: &[&str]) {
    let src = source(name);
    let layer = |path: &Path| {
        // A file's layer is that of its longest path prefix listed in `LAYERS`. A part of a folder, such as
        // `append_options`, can therefore have its own layer.
        path.strip_prefix(&src).unwrap().with_extension("").ancestors().find_map(|prefix| {
            let top_module = prefix.to_string_lossy().into_owned();
            layers
                .iter()
                .position(|modules| modules.split(' ').any(|module| module == top_module))
                .map(|layer| (layer, top_module))
        })
    };
    for (from, all) in INDEXES[name].dependencies() {
        for to in all.into_keys() {
            if let (Some((above, top_module)), Some((below, other))) = (layer(from), layer(to)) {
                let is_down = below < above || top_module == other;
                assert!(is_down, "{} depends on {}", from.display(), to.display());
            }
        }
    }
}

/// The RPC dispatcher (`server/rpc`) must work with any transport, so it may see only a request source and a response
/// sink, not QUIC types.
#[test]
fn dispatcher_does_not_import_the_transport() {
    // Modules that may import the transport: the two adapters, and those that call other agents.
    const EXEMPT: [&str; 6] = ["quic", "local", "peers", "diagnostics", "relay", "relay_pool"];
    let server = &INDEXES["agent/server"];
    let imported = server.imports.iter().flat_map(|(module, names)| names.values().map(move |path| (module, path)));
    let globbed = server.globs.iter().flat_map(|(module, paths)| paths.iter().map(move |path| (module, path)));
    let written = server.paths.iter().map(|(module, path)| (module, path));
    let importers: BTreeSet<&str> = imported
        .chain(globbed)
        .chain(written)
        .filter(|(_, path)| path.first().is_some_and(|name| name == "quorate_transport" || name.starts_with("quinn")))
        .filter_map(|(module, _)| match module.as_slice() {
            [server, rpc, rest @ ..] if server == "server" && rpc == "rpc" => {
                Some(rest.first().map_or("mod", String::as_str))
            }
            _ => None,
        })
        .collect();
    assert_eq!(importers, BTreeSet::from(EXEMPT), "these modules of server/rpc import the transport");
}

/// Each component of the node owns its state. `Node` routes between them, and no component takes `&mut Node`.
#[test]
fn node_components_do_not_take_whole_node_mutably() {
    let mut owners = BTreeSet::new();
    for (_, path) in INDEXES["agent/node"]
        .files
        .iter()
        .filter(|(module, _)| module.first().is_some_and(|top_module| top_module == "node"))
    {
        let text = std::fs::read_to_string(path).unwrap();
        if text.contains("impl Node {") {
            owners.insert(path);
        } else {
            assert!(!text.contains("&mut Node"), "{} takes `&mut Node`", path.display());
        }
    }
    assert!((1..=3).contains(&owners.len()), "{owners:?} contain `impl Node`");
}

/// Operators filter logs by targets such as `quorate::server`, which only the macros of `quorate_protocol::log` set.
#[test]
fn internal_crates_do_not_call_the_macros_of_tracing() {
    for name in ["agent/cli", "agent/client", "agent/gateway", "agent/server", "agent/view"] {
        let index = &INDEXES[name];
        let imported = index.imports.iter().flat_map(|(module, names)| names.values().map(move |path| (module, path)));
        for (module, path) in imported.chain(index.paths.iter().map(|(module, path)| (module, path))) {
            let is_macro = |item: &str| ["error", "warn", "info", "debug", "trace", "event"].contains(&item);
            let is_direct = matches!(path.as_slice(), [first, item] if first == "tracing" && is_macro(item));
            assert!(!is_direct, "{} uses {}", index.files[module].display(), path.join("::"));
        }
    }
}
