"""Prometheus discovers and scrapes services."""

from pathlib import Path

from local_agents import Fleet, wait_for

from . import changes, tools
from .cluster import Quorate
from .endpoint import Endpoint

API = Endpoint(9090, "/api/v1/")
CONFIGURATION = """
global:
  scrape_interval: 1s
scrape_configs:
  - job_name: services
    consul_sd_configs:
      - server: {agent}
        refresh_interval: 1s
    relabel_configs:
      - source_labels: [__meta_consul_health]
        regex: passing
        action: keep
      - source_labels: [__meta_consul_service_id]
        target_label: instance
      - source_labels: [__meta_consul_tags]
        target_label: tags
"""


def scraped(route: str) -> set[str]:
    targets = [it["labels"] for it in API.get("targets")["data"]["activeTargets"] if it["health"] == "up"]
    return {it["instance"] for it in targets if f"`/{route}`" in it["tags"]}


def check() -> None:
    with Fleet() as fleet:
        cluster = Quorate(fleet)
        Path(fleet.home, "prometheus.yml").write_text(CONFIGURATION.format(agent=cluster.agents["n1"].address))
        fleet.run("prometheus", [tools.find("prometheus"), f"--web.listen-address={API.address}"], cwd=fleet.home)
        wait_for("Prometheus serves", lambda: API.serves("targets"))
        changes.follow(cluster, {"Prometheus": scraped})
