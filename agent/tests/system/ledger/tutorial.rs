//! Compares the tutorial with the example.

const TUTORIAL: &str = include_str!("../../../../docs/ledger.md");
const SOURCES: [&str; 5] = [
    include_str!("../../../../examples/ledger/machine.rs"),
    include_str!("../../../../examples/ledger/machine_tests.rs"),
    include_str!("../../../../examples/ledger/service.rs"),
    include_str!("../../../../examples/ledger/view.rs"),
    include_str!("../../../../examples/ledger/view.toml"),
];

#[test]
fn tutorial_quotes_the_example() {
    let unindented = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    for language in ["rust", "toml"] {
        let fence = format!("\n```{language}\n");
        let blocks = Vec::from_iter(TUTORIAL.split(&fence).skip(1).map(|rest| rest.split("\n```").next().unwrap()));
        assert!(!blocks.is_empty());
        for block in blocks {
            assert!(
                SOURCES.iter().any(|source| unindented(source).contains(&unindented(block))),
                "not found:\n{block}"
            );
        }
    }
}
