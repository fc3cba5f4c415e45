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
SYSTEM_TEST = "cargo nextest run --workspace --test system"
# A shallow clone has no history to build the released program from.
HAS_RELEASE = '[ -n "${QUORATE_OLD_BINARY:-}" ] || git cat-file -e "$(.ci/released list | tail -n 1)^{commit}"'
BUILT = ("tools", "build")

# The stages that depend on timing.
TESTS = [
    Step("build", ".ci/build-tests && sync"),
    Step("tests", "cargo test --workspace --no-fail-fast", needs=("build",), after=("tools",)),
    Step("system-tests", ".ci/full-tests processes", needs=BUILT),
    Step("three-machines", f".ci/three-machines {PROGRAM}", needs=BUILT),
    Step(
        "packages",
        f"""
        packages=$(mktemp -d) && trap 'rm -rf "$packages"' EXIT
        .ci/package {PROGRAM} "$packages"
        .ci/package-check "$packages"
        """,
        needs=BUILT,
    ),
    Step(
        "examples",
        f"""
        for example in three_cores embedded topics; do {EXAMPLES}/$example; done
        {EXAMPLES}/counter | grep "a reads 7"
        """,
        needs=("build",),
    ),
    Step("demo", f"{PROGRAM} demo", needs=("build",)),
    Step("etcd", f".ci/etcd-import {PROGRAM}", needs=BUILT),
    Step("kafka", f".ci/kafka/run {PROGRAM} --short", needs=BUILT),
    Step("consul", f".ci/consul/run {PROGRAM} lint library", needs=BUILT),
    Step("services", f".ci/services {PROGRAM}", needs=BUILT),
    Step(
        "upgrade",
        f"if {HAS_RELEASE}; then .ci/upgrade; else .ci/skip 'the Git history'; fi",
        needs=(*BUILT, "released"),
    ),
    Step(
        "failover",
        f".ci/failover {PROGRAM} --sync 300 --round-trip 500 --seconds 3 --trials 1",
        needs=BUILT,
        after=("console",),
    ),
]

# These mostly wait for processes, so they run beside the later tests.
WAITING = [
    Step("http", f".ci/http {PROGRAM}", lane="web", needs=BUILT, after=("packages",)),
    Step("console", f".ci/console {PROGRAM}", lane="web", needs=BUILT, after=("packages",)),
    Step("handlers", f".ci/serf-handlers {PROGRAM}", lane="web", needs=BUILT, after=("upgrade",)),
    Step("pauses", f"QUORATE_PAUSE=60s {SYSTEM_TEST} agents_stop", lane="slow", needs=BUILT, after=("system-tests",)),
    Step("clocks", f"{SYSTEM_TEST} --run-ignored only any_number_of_wrong_clocks", lane="slow", needs=BUILT),
    Step("hostile", f".ci/hostile/run {PROGRAM} --short", lane="slow", needs=BUILT, after=("upgrade", "console")),
]

# These do not depend on timing, and use the processor time that the others leave.
IDLING = [
    Step("format", "cargo fmt --all -- --check", lane=f"{IDLE}-lints", needs=("tools",)),
    Step("dependencies", ".ci/dependencies", lane=f"{IDLE}-lints"),
    Step("lints", ".ci/lints", lane=f"{IDLE}-lints", needs=("tools",), after=("build",)),
    Step(
        "features",
        f"""
        {CHECKS}
        .ci/features default
        cargo package --workspace --no-verify --allow-dirty --quiet
        """,
        lane=f"{IDLE}-lints",
    ),
    Step("docs", f"{CHECKS} RUSTDOCFLAGS='-D warnings'\ncargo doc --workspace --no-deps", lane=f"{IDLE}-lints"),
    Step("released", f"if {HAS_RELEASE}; then .ci/released; fi", lane=f"{IDLE}-tests", after=("build",)),
    Step("simulations", ".ci/full-tests simulations", lane=f"{IDLE}-tests", needs=BUILT),
    Step("manifests", ".ci/manifest", lane=f"{IDLE}-tests", needs=("tools",)),
    Step("scripts", ".ci/workflows && .ci/ruff", lane=f"{IDLE}-tests", needs=("tools",)),
    Step("certificates", ".ci/zoo", lane=f"{IDLE}-tests", needs=BUILT),
    Step("tls-clients", f".ci/tls-clients {PROGRAM}", lane=f"{IDLE}-tests", needs=BUILT),
    Step("alert-rules", f".ci/monitoring-rules {PROGRAM}", lane=f"{IDLE}-tests", needs=BUILT),
]

# The scripts would install some of their tools themselves, but they run side by side, and apt has a lock.
TOOLS = Step("tools", ".ci/tools && .ci/cargo-tool cargo-nextest", lane="tools")

# A check that lacks root or a tool fails, unless `.ci/allowed-skips` lists what it lacks.
os.environ["QUORATE_NO_SKIPS"] = "1"
main([TOOLS, *TESTS, *WAITING, *IDLING], TARGET / "ci", __doc__)
