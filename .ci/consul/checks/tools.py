"""Finds the programs that the cases run, and installs the missing ones."""

import functools
import os
import shutil
import subprocess

from local_agents import ROOT

VERSIONS = {"consul": "1.7.3", "nomad": "1.11.3", "prometheus": "2.34.0", "traefik": "3.7.1"}


@functools.cache
def find(name: str) -> str:
    """Returns the path of a tool, or of the latest release of Quorate for `released`."""
    if name == "released":
        return subprocess.check_output([f"{ROOT}/.ci/released"], text=True).strip()
    path = shutil.which(name)
    # Debian builds Prometheus without Consul's client.
    if path and (name != "prometheus" or subprocess.call(["grep", "-qF", "hashicorp/consul/api", path]) == 0):
        return path
    prefix = f"{os.environ['CONSUL_TOOLS']}/{name}-{VERSIONS[name]}"
    path = f"{prefix}/bin/{name}"
    if not os.path.exists(path):
        if not shutil.which("micromamba"):
            raise SystemExit(f"put {name} on PATH, or micromamba to have it installed")
        package = ["--override-channels", "-c", "conda-forge", f"{name}={VERSIONS[name]}"]
        subprocess.run(["micromamba", "create", "-q", "-y", "-p", prefix, *package], check=True)
    return path


def version(name: str) -> str:
    argument = "version" if name == "traefik" else "--version"
    output = subprocess.check_output([find(name), argument], text=True, stderr=subprocess.STDOUT)
    return f"{name}: {output.splitlines()[0]}"
