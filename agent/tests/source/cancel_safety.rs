//! Every public async method documents what happens when its future is dropped. `system/library/cancelling.rs` tests the behaviour.

use crate::files::rust_files;
use std::path::Path;
use syn::visit::Visit;

const HEADING: &str = "# Cancel safety";
/// The sources that have async functions in their public API.
const SOURCES: [&str; 5] =
    ["client/src/client", "client/src/state", "server/src/server", "view/src", "../transport/src"];

/// The name of each public async function in a file, and whether its docs have a non-empty "Cancel safety" section.
#[derive(Default)]
struct Functions(Vec<(String, bool)>);

impl Functions {
    fn of(source: &str) -> Vec<(String, bool)> {
        let mut functions = Self::default();
        functions.visit_file(&syn::parse_file(source).unwrap());
        functions.0
    }

    fn add(&mut self, visibility: &syn::Visibility, signature: &syn::Signature, attributes: &[syn::Attribute]) {
        // A hidden function is public only for the other internal crates.
        let is_hidden = attributes.iter().any(is_doc_hidden);
        if matches!(visibility, syn::Visibility::Public(_)) && signature.asyncness.is_some() && !is_hidden {
            let mut lines = attributes.iter().filter_map(doc_line).skip_while(|line| line != HEADING).skip(1);
            let has_text = lines.find(|line| !line.is_empty()).is_some_and(|line| !line.starts_with('#'));
            self.0.push((signature.ident.to_string(), has_text));
        }
    }
}

impl Visit<'_> for Functions {
    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        self.add(&function.vis, &function.sig, &function.attrs);
    }

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.add(&function.vis, &function.sig, &function.attrs);
    }
}

fn is_doc_hidden(attribute: &syn::Attribute) -> bool {
    attribute.meta.require_list().is_ok_and(|list| list.path.is_ident("doc") && list.tokens.to_string() == "hidden")
}

fn doc_line(attribute: &syn::Attribute) -> Option<String> {
    let doc = attribute.meta.require_name_value().ok().filter(|meta| meta.path.is_ident("doc"))?;
    let syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) = &doc.value else { return None };
    Some(text.value().trim().to_owned())
}

#[test]
fn public_async_methods_document_cancel_safety() {
    let mut missing = Vec::new();
    for source in SOURCES {
        let mut count = 0;
        for file in rust_files(Path::new(env!("CARGO_MANIFEST_DIR")).join(source)) {
            for (name, is_documented) in Functions::of(&std::fs::read_to_string(&file).unwrap()) {
                count += 1;
                missing.extend((!is_documented).then(|| format!("{}: {name}", file.display())));
            }
        }
        assert!(count > 0, "{source} has no public async function");
    }
    assert!(missing.is_empty(), "these lack a section `{HEADING}`:\n{}", missing.join("\n"));
}

#[test]
fn missing_or_empty_cancel_safety_section_is_detected() {
    let source = "impl A {
        /// # Cancel safety
        /// Cancel safe.
        pub async fn documented() {}
        /// # Cancel safety
        ///
        /// # Errors
        pub async fn empty() {}
        /// Cancel safe.
        pub async fn missing() {}
        pub(crate) async fn private() {}
        #[doc(hidden)]
        pub async fn internal() {}
    }";
    let expected = [("documented", true), ("empty", false), ("missing", false)];
    assert_eq!(Functions::of(source), expected.map(|(name, is_documented)| (name.to_owned(), is_documented)));
}
