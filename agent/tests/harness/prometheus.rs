//! A real Prometheus that scrapes agents, and evaluates the generated alert rules with shorter delays.

use super::api::{Api, encoded};
use super::cluster::{Cluster, wait_until};
use super::program::Program;
use super::skip::skip;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Command;

/// The flags that make an agent serve its metrics on a free port.
pub(crate) const HTTP: [&str; 2] = ["--http", "127.0.0.1:0"];

/// Returns the address at which the running agent `name` serves its metrics.
pub(crate) fn metrics_addr(cluster: &Cluster, name: &str) -> SocketAddr {
    wait_until("the agent serves metrics", || {
        let log = cluster.log(name);
        let last_run = log.rsplit_once(") listens on ")?.1;
        last_run.split_once("metrics and health are served at http://")?.1.split_whitespace().next()?.parse().ok()
    })
}

pub(crate) struct Prometheus {
    api: Api,
    _program: Program,
}

impl Prometheus {
    /// Scrapes the running agents every second. Each alert fires once its condition has held for `delay`. Calls [`skip`]
    /// and returns `None` if Prometheus is not installed.
    pub(crate) fn start(cluster: &Cluster, delay: &str) -> Option<Self> {
        if Command::new("prometheus").arg("--version").output().is_err() {
            skip("prometheus");
            return None;
        }
        let shorten = |line: &str| match line.split_once("  for: ") {
            Some((indent, _)) => format!("{indent}  for: {delay}\n"),
            None => format!("{line}\n"),
        };
        let rules: String = cluster.run(&["generate", "alerts"]).ok().lines().map(shorten).collect();
        fs::write(cluster.path("alerts.yaml"), rules).unwrap();
        let targets: Vec<_> = cluster.running().iter().map(|name| metrics_addr(cluster, name).to_string()).collect();
        let config = serde_json::json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{ "job_name": "log", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(cluster.path("prometheus.yml"), config.to_string()).unwrap();
        let (mut command, log) = (Command::new("prometheus"), cluster.path("prometheus.log"));
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:0"]);
        let program = Program::start(command.current_dir(cluster.path("")).stderr(File::create(&log).unwrap()));
        let addr = wait_until("Prometheus listens", || {
            let log = fs::read_to_string(&log).unwrap();
            log.split_once("\"Listening on\" address=")?.1.split_once('\n')?.0.parse().ok()
        });
        Some(Self { api: Api::new(addr, None), _program: program })
    }

    /// Returns the values of `label` in the result of `query`. There are none while Prometheus is starting.
    pub(crate) fn labels(&self, query: &str, label: &str) -> BTreeSet<String> {
        let reply = self.api.get(&format!("/api/v1/query?query={}", encoded(query)));
        if reply.status == 503 {
            return BTreeSet::new();
        }
        let result = reply.ok();
        let series = result["data"]["result"].as_array().unwrap().iter();
        series.map(|series| series["metric"][label].as_str().unwrap_or_default().to_owned()).collect()
    }
}
