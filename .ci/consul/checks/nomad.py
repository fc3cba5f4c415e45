"""Nomad deploys a job with a service, a check and a template."""

import sys
from collections import Counter
from pathlib import Path
from string import Template

from local_agents import Fleet, wait_for

from . import tools
from .cluster import Quorate
from .endpoint import Endpoint
from .expect import equal, eventually, step
from .recorder import Recorder

API = Endpoint(4646)
WEB = Endpoint(8080, "/")
CONFIGURATION = Template("""
bind_addr            = "127.0.0.1"
data_dir             = "$home/nomad"
log_level            = "INFO"
disable_update_check = true
consul {
  address          = "$agent"
  server_auto_join = false
  client_auto_join = false
}
client {
  network_interface = "lo"
  cpu_total_compute = 1000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,vault"
    "driver.allowlist"     = "raw_exec"
  }
}
""")
JOB = Template("""
job "web" {
  group "web" {
    update {
      min_healthy_time = "1s"
    }
    network {
      port "http" { static = $port }
    }
    service {
      name = "web"
      port = "http"
      tags = ["urlprefix-/web", "version=1"]
      meta { owner = "shop" }
      check {
        type     = "http"
        path     = "/page"
        interval = "1s"
        timeout  = "5s"
      }
    }
    task "server" {
      driver = "raw_exec"
      config {
        command = "$python"
        args    = ["-m", "http.server", "--bind", "127.0.0.1", "--directory", "local", "$port"]
      }
      template {
        data        = "{{ key `web/greeting` }}{{ range service `web` }} {{ .Port }}{{ end }}"
        destination = "local/page"
        change_mode = "noop"
      }
    }
  }
}
""")


def start(fleet: Fleet, agent: Endpoint) -> None:
    file = Path(fleet.home, "nomad.hcl")
    file.write_text(CONFIGURATION.substitute(home=fleet.home, agent=agent.address))
    # As root, Nomad would create cgroups and mounts. The PID namespace ends its tasks with it.
    confined = ["unshare", "--map-user=65534", "--map-group=65534", "--pid", "--kill-child", "--mount-proc"]
    fleet.run("nomad", [*confined, tools.find("nomad"), "agent", "-dev", f"-config={file}"])
    wait_for("Nomad serves", lambda: API.serves("nodes"))
    eventually("Nomad's nodes", lambda: [it["Status"] for it in API.get("nodes")], ["ready"])


def check() -> None:
    with Fleet() as fleet:
        agent = Quorate(fleet, 1).agents["n1"]
        recorder = Recorder(agent)
        start(fleet, recorder.endpoint)
        with step("a healthy deployment"):
            agent.put("kv/web/greeting", b"hello")
            job = API.put("jobs/parse", {"JobHCL": JOB.substitute(port=WEB.port, python=sys.executable)})
            API.put("jobs", {"Job": job})
            eventually("deployments", lambda: [it["Status"] for it in API.get("deployments")], ["successful"])
            eventually("the page", lambda: WEB.send("GET", "page").body, f"hello {WEB.port}")
        [entry] = agent.get("health/service/web?passing")
        equal("the tags", entry["Service"]["Tags"], ["urlprefix-/web", "version=1"])
        with step("rendering a changed key"):
            agent.put("kv/web/greeting", b"goodbye")
            eventually("the page", lambda: WEB.send("GET", "page").body, f"goodbye {WEB.port}")
        # The start of the second sync shows that the first is complete.
        with step("two periodic syncs"):
            sync = "GET /v1/agent/services"
            before = recorder.count(sync)
            wait_for("Nomad has synced twice", lambda: recorder.count(sync) >= before + 2, 120)
        with step("deregistration"):
            API.require("DELETE", "job/web")
            eventually("instances", lambda: agent.get("health/service/web"), [])
            equal("checks", [it for it in agent.get("agent/checks").values() if it["ServiceName"] == "web"], [])
        registered = Counter(recorder.registered())
        print(f"{registered.total()} registrations of {len(registered)} services and checks")
        equal("repeated registrations", {id: count for id, count in registered.items() if count > 1}, {})
        equal("registrations of the job's service", registered[entry["Service"]["ID"]], 1)
