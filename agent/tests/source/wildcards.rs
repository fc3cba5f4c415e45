//! Checks that a new variant of an enum is reported wherever it must be handled, and cannot abort an agent.
//!
//! A `match` on a `#[non_exhaustive]` enum of another crate needs a wildcard arm. If it must cover all variants, it
//! denies `clippy::wildcard_enum_match_arm`. That lint ignores `#[doc(hidden)]` variants, and enums inside an `Option`
//! or a tuple, so these tests compare each such `match` with the enum's definition.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Pat};

const LINT: &str = "wildcard_enum_match_arm";
const ABORTING_MACROS: [&str; 2] = ["panic", "unreachable"];

/// Variants in the form `Enum::Variant`.
type Variants = BTreeSet<String>;

/// The enums and matches of some source files, without their tests.
#[derive(Default)]
struct Index {
    /// The variants of each `#[non_exhaustive]` enum.
    enums: Vec<Variants>,
    /// The location of each `match` that denies the lint, and the variants that it lists without a guard.
    matches: Vec<(String, Variants)>,
    /// The location of each wildcard arm that aborts.
    aborts: Vec<String>,
    file: String,
    function: String,
    /// Whether the lint is denied here. It does not extend to a `match` inside another one.
    is_denied: bool,
}

impl Index {
    fn add(&mut self, file: &str, source: &str) {
        self.file = file.to_owned();
        self.visit_file(&syn::parse_file(source).unwrap_or_else(|error| panic!("{file}: {error}")));
    }

    fn violations(&self) -> Vec<String> {
        let incomplete = self.matches.iter().filter(|(_, listed)| !self.enums.contains(listed));
        let incomplete = incomplete.map(|(location, listed)| {
            match self.enums.iter().find(|all| !listed.is_empty() && listed.is_subset(all)) {
                Some(all) => format!("{location} lacks {:?}", all - listed),
                None => format!("{location} must match a non-exhaustive enum directly"),
            }
        });
        incomplete.chain(self.aborts.iter().map(|location| format!("{location} aborts in a wildcard arm"))).collect()
    }

    fn with_attributes(&mut self, attributes: &[Attribute], visit: impl FnOnce(&mut Self)) {
        let outer = self.is_denied;
        self.is_denied |= has_attribute(attributes, "deny", LINT);
        visit(self);
        self.is_denied = outer;
    }
}

impl Visit<'_> for Index {
    fn visit_item_mod(&mut self, module: &syn::ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_enum(&mut self, item: &syn::ItemEnum) {
        if item.attrs.iter().any(|attribute| attribute.path().is_ident("non_exhaustive")) {
            self.enums.push(item.variants.iter().map(|variant| format!("{}::{}", item.ident, variant.ident)).collect());
        }
    }

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.function = function.sig.ident.to_string();
        self.with_attributes(&function.attrs, |index| visit::visit_item_fn(index, function));
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        self.function = function.sig.ident.to_string();
        self.with_attributes(&function.attrs, |index| visit::visit_impl_item_fn(index, function));
    }

    fn visit_local(&mut self, local: &syn::Local) {
        self.with_attributes(&local.attrs, |index| visit::visit_local(index, local));
    }

    fn visit_expr_match(&mut self, expression: &syn::ExprMatch) {
        let outer = std::mem::take(&mut self.is_denied);
        let unguarded = || expression.arms.iter().filter(|arm| !matches!(arm.pat, Pat::Guard(_)));
        if let Some(wildcard) = unguarded().find(|arm| is_wildcard(&arm.pat)) {
            let location = format!("{}: {}", self.file, self.function);
            if outer || has_attribute(&expression.attrs, "deny", LINT) {
                self.matches.push((location.clone(), unguarded().flat_map(|arm| variants(&arm.pat)).collect()));
            }
            self.aborts.extend(aborts(&wildcard.body).then_some(location));
        }
        visit::visit_expr_match(self, expression);
        self.is_denied = outer;
    }
}

fn has_attribute(attributes: &[Attribute], name: &str, argument: &str) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident(name) && list.tokens.to_string().contains(argument))
}

/// Returns whether `pattern` is `_` or a binding. An identifier with a capital letter is a variant, such as `None`.
fn is_wildcard(pattern: &Pat) -> bool {
    match pattern {
        Pat::Ident(name) => name.subpat.is_none() && !name.ident.to_string().starts_with(char::is_uppercase),
        _ => matches!(pattern, Pat::Wild(_)),
    }
}

/// Returns the variants at the top level of `pattern`.
fn variants(pattern: &Pat) -> Vec<String> {
    let path = match pattern {
        Pat::Or(or) => return or.cases.iter().flat_map(variants).collect(),
        Pat::Path(pattern) => &pattern.path,
        Pat::Struct(pattern) => &pattern.path,
        Pat::TupleStruct(pattern) => &pattern.path,
        _ => return Vec::new(),
    };
    let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
    vec![names[names.len().saturating_sub(2)..].join("::")]
}

fn aborts(body: &Expr) -> bool {
    let call = match body {
        Expr::Macro(call) => &call.mac,
        Expr::Block(body) => match body.block.stmts.last() {
            Some(syn::Stmt::Macro(call)) => &call.mac,
            Some(syn::Stmt::Expr(last, _)) => return aborts(last),
            _ => return false,
        },
        _ => return false,
    };
    ABORTING_MACROS.iter().any(|name| call.path.is_ident(name))
}

/// Returns the Rust files below `path`, except tests and the simulator's scenarios, which abort to report a failure.
pub(crate) fn production_files(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "benches" || name == "scenarios") {
        return Vec::new();
    }
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|entry| production_files(&entry.unwrap().path())).collect();
    }
    path.extension().filter(|extension| *extension == "rs").map(|_| path.to_owned()).into_iter().collect()
}

#[test]
fn wildcard_arms_hide_no_variant_and_do_not_abort() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut index = Index::default();
    for file in production_files(root) {
        let source = std::fs::read_to_string(&file).unwrap();
        if [LINT, "#[non_exhaustive]"].iter().chain(&ABORTING_MACROS).any(|word| source.contains(word)) {
            index.add(&file.strip_prefix(root).unwrap().display().to_string(), &source);
        }
    }
    assert!(index.matches.len() > 20, "the matches are found");
    // The simulator's workloads also abort to report a failure.
    index.aborts.retain(|location| !location.starts_with("node/src/sim/"));
    let violations = index.violations();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn missing_variants_and_aborts_are_detected() {
    let source = "
        #[non_exhaustive]
        enum E { A(u8), #[doc(hidden)] B }
        #[deny(clippy::wildcard_enum_match_arm)]
        fn complete() { match e { E::A(n) => match n { 0 => {} _ => {} }, E::B => {} _ => {} } }
        fn partial() { match e { E::A(_) => {} _ => {} } }
        fn hidden() { #[deny(clippy::wildcard_enum_match_arm)] match e { E::A(_) => {} _ => {} } }
        fn guarded() { #[deny(clippy::wildcard_enum_match_arm)] let _ = match e { E::A(_) => 0, E::B if b => 1, _ => 2 }; }
        #[deny(clippy::wildcard_enum_match_arm)]
        fn nested() { match e { Some(E::A(_) | E::B) => {} _ => {} } }
        fn aborting() { match e { E::B => {} other => unreachable!() } }
    ";
    let mut index = Index::default();
    index.add("file", source);
    let expected = [
        r#"file: hidden lacks {"E::B"}"#,
        r#"file: guarded lacks {"E::B"}"#,
        "file: nested must match a non-exhaustive enum directly",
        "file: aborting aborts in a wildcard arm",
    ];
    assert_eq!(index.violations(), expected);
}
