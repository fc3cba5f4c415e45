#!/usr/bin/env python3
"""Turns the internal crates into modules of the crate `quorate`, in a scratch copy of the repository.

    .ci/mount_crates.py COPY

cargo-semver-checks reports a re-export from another crate as removed. In the copy, every item is local.
"""

import json
import re
import sys
import tomllib
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import Any

# An exported macro stays at the root of the crate.
OWN_PATH = re.compile(r"\bcrate::(?!log_target)")

Manifest = dict[str, Any]


def read_manifest(crate: Path) -> Manifest:
    return tomllib.loads((crate / "Cargo.toml").read_text())


def dependencies_of(manifest: Manifest) -> Iterator[tuple[str, Manifest]]:
    """Yields the name and the table of each dependency, for all targets."""
    for table in [manifest, *manifest.get("target", {}).values()]:
        yield from table.get("dependencies", {}).items()


def internal_crates(agent: Path) -> dict[str, Path]:
    """Returns the directories below `agent` of the crates that `quorate` depends on, also indirectly, by name."""
    candidates = {read_manifest(file.parent)["package"]["name"]: file.parent for file in agent.glob("*/Cargo.toml")}
    internal, pending = {}, [agent]
    while pending:
        for name, _ in dependencies_of(read_manifest(pending.pop())):
            if name in candidates:
                internal[name] = candidates.pop(name)
                pending.append(internal[name])
    return dict(sorted(internal.items()))


def rewrite_paths(sources: Path, root: str, modules: Iterable[str]) -> None:
    """Makes the paths in `sources` valid once their crate is the module `root` and the internal ones are `modules`."""
    internal_path = re.compile(rf"(?<!crate::)\b((?:{'|'.join(modules)})::)")
    for file in sources.rglob("*.rs"):
        file.write_text(internal_path.sub(r"crate::\1", OWN_PATH.sub(root, file.read_text())))


def merged_manifest(manifests: list[Manifest], internal: Container[str]) -> str:
    """Returns the features and the external dependencies of all `manifests` as TOML. No dependency is optional."""
    features: dict[str, set[str]] = {}
    dependencies: dict[str, set[str]] = {}
    for manifest in manifests:
        for name, enabled in manifest.get("features", {}).items():
            kept = [one.replace("?", "") for one in enabled if not one.startswith("dep:")]
            features.setdefault(name, set()).update(one for one in kept if one.split("/")[0] not in internal)
        for name, dependency in dependencies_of(manifest):
            if name not in internal:
                dependencies.setdefault(name, set()).update(dependency.get("features", []))
    features["default"].update(features.keys() - manifests[0]["features"].keys())
    lines = ["[features]", *(f"{name} = {json.dumps(sorted(enabled))}" for name, enabled in features.items())]
    lines.append("[dependencies]")
    for name, used in dependencies.items():
        lines.append(f"{name} = {{ workspace = true, features = {json.dumps(sorted(used))} }}")
    return "\n".join(lines) + "\n"


def main() -> None:
    agent = Path(sys.argv[1]) / "agent"
    internal = internal_crates(agent)
    if not internal:
        sys.exit(f"error: {agent} has no internal crates")
    modules = {name.replace("-", "_"): crate for name, crate in internal.items()}
    rewrite_paths(agent / "src", "crate::", modules)
    with (agent / "src/lib.rs").open("a") as root:
        for module, crate in modules.items():
            rewrite_paths(crate / "src", f"crate::{module}::", modules)
            root.write(f'#[path = "../{crate.name}/src/lib.rs"]\nmod {module};\n')

    merged = merged_manifest([read_manifest(crate) for crate in [agent, *internal.values()]], internal)
    package = (agent / "Cargo.toml").read_text().partition("\n[features]\n")[0]
    (agent / "Cargo.toml").write_text(f"{package}\n{merged}")


if __name__ == "__main__":
    main()
