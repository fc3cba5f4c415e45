#!/usr/bin/env python3
"""Turns the internal crates into modules of the crate `quorate`, in a scratch copy of the repository.

    .ci/mount_crates.py COPY

cargo-semver-checks reports a re-export from another crate as removed. In the copy, every item is local.
"""

import json
import re
import sys
import tomllib
from pathlib import Path
from typing import Any

INTERNAL = ["protocol", "node", "client", "view", "server"]
INTERNAL_PATH = re.compile(rf"\b(quorate_(?:{'|'.join(INTERNAL)})::)")
# An exported macro stays at the root of the crate.
OWN_PATH = re.compile(r"\bcrate::(?!log_target)")


def is_internal(package: str) -> bool:
    return package.removeprefix("quorate-").rstrip("?") in INTERNAL


def rewrite_paths(sources: Path, root: str) -> None:
    """Makes the paths in `sources` valid for a crate whose root has become the module `root`."""
    for file in sources.rglob("*.rs"):
        text = OWN_PATH.sub(root, file.read_text())
        text = re.sub(r"(?<!crate::)" + INTERNAL_PATH.pattern, r"crate::\1", text)
        file.write_text(text)


def merged_manifest(manifests: list[dict[str, Any]]) -> str:
    """Returns the features and dependencies of all `manifests` as TOML. No dependency is optional."""
    features: dict[str, set[str]] = {}
    dependencies: dict[str, set[str]] = {}
    for manifest in manifests:
        for name, enabled in manifest.get("features", {}).items():
            kept = [one for one in enabled if not one.startswith("dep:")]
            kept = [one.replace("?", "") for one in kept if "/" not in one or not is_internal(one.split("/")[0])]
            features.setdefault(name, set()).update(kept)
        for table in [manifest, *manifest.get("target", {}).values()]:
            for name, dependency in table["dependencies"].items():
                if not (name.startswith("quorate-") and is_internal(name)):
                    dependencies.setdefault(name, set()).update(dependency.get("features", []))
    features["default"].update(features.keys() - manifests[0]["features"].keys())
    lines = ["[features]", *(f"{name} = {json.dumps(sorted(enabled))}" for name, enabled in features.items())]
    lines.append("[dependencies]")
    for name, used in dependencies.items():
        lines.append(f"{name} = {{ workspace = true, features = {json.dumps(sorted(used))} }}")
    return "\n".join(lines) + "\n"


def main() -> None:
    agent = Path(sys.argv[1]) / "agent"
    rewrite_paths(agent / "src", "crate::")
    with (agent / "src/lib.rs").open("a") as root:
        for name in INTERNAL:
            rewrite_paths(agent / name / "src", f"crate::quorate_{name}::")
            root.write(f'#[path = "../{name}/src/lib.rs"]\nmod quorate_{name};\n')

    files = [agent / "Cargo.toml", *(agent / name / "Cargo.toml" for name in INTERNAL)]
    package = files[0].read_text().partition("\n[features]\n")[0]
    files[0].write_text(f"{package}\n{merged_manifest([tomllib.loads(file.read_text()) for file in files])}")


if __name__ == "__main__":
    main()
