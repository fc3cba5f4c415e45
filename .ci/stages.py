"""Everything that must hold before a change is merged. Installs what it needs, and needs root.

    .ci/run             runs all stages
    .ci/run STAGE...    runs these stages, and the builds that they need
    .ci/run list        prints the stages and their commands

A stage that fails does not stop the others. The end lists the time of each stage and the failed tests.
"""

import os

from steps import IDLE, TARGET, Step, main

# The program that the tests have built. `.ci/release-check` covers the optimised one.
PROGRAM = TARGET / "debug/quorate"
EXAMPLES = TARGET / "debug/examples"
# Cargo locks its build directory, so the lints have their own.
CHECKS = f"export CARGO_TARGET_DIR={TARGET}/checks"
BUILT = ("tools", "build")

# The stages that depend on timing.
TESTS = [
    Step("build", ".ci/build-tests && sync"),
    Step("tests", "cargo test --workspace --no-fail-fast", needs=("build",), after=("tools",)),
    Step("system-tests", ".ci/full-tests processes", needs=BUILT),
    Step("three-machines", f".ci/three-machines {PROGRAM}", needs=BUILT),
    Step(
        "examples",
        f"""
        for example in three_cores embedded topics; do {EXAMPLES}/$example; done
        {EXAMPLES}/counter | grep "a reads 7"
        """,
        needs=("build",),
    ),
    Step("demo", f"{PROGRAM} demo", needs=("build",)),
]

# These mostly wait for processes, so they run beside the later tests. They lint the checks with other people's
# programs, and follow the manual with them. `.ci/release-check` runs those checks in full.
WAITING = [
    Step("console", f".ci/console {PROGRAM}", lane="web", needs=BUILT, after=("system-tests",)),
    Step("http", f".ci/http {PROGRAM} lint manual", lane="clients", needs=BUILT, after=("system-tests",)),
    Step("consul", f".ci/consul/run {PROGRAM} lint library", lane="clients", needs=BUILT, after=("system-tests",)),
    Step("kafka", f".ci/kafka/run {PROGRAM} --short lint pages", lane="clients", needs=BUILT, after=("system-tests",)),
]

# These do not depend on timing, and use the processor time that the others leave.
IDLING = [
    Step("format", "cargo fmt --all -- --check", lane=f"{IDLE}-lints", needs=("tools",)),
    Step("dependencies", ".ci/dependencies", lane=f"{IDLE}-lints"),
    Step("lints", ".ci/lints", lane=f"{IDLE}-lints", needs=("tools",), after=("build",)),
    Step("docs", f"{CHECKS} RUSTDOCFLAGS='-D warnings'\ncargo doc --workspace --no-deps", lane=f"{IDLE}-lints"),
    Step("scripts", ".ci/workflows && .ci/ruff", lane=f"{IDLE}-scripts", needs=("tools",)),
]

# The scripts would install some of their tools themselves, but they run side by side, and apt has a lock.
TOOLS = Step("tools", ".ci/tools && .ci/cargo-tool cargo-nextest", lane="tools")

# A check that lacks root or a tool fails, unless `.ci/allowed-skips` lists what it lacks.
os.environ["QUORATE_NO_SKIPS"] = "1"
main([TOOLS, *TESTS, *WAITING, *IDLING], TARGET / "ci", __doc__)
