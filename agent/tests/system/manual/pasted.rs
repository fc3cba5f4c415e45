//! Runs every shell block of the manual as if it were pasted into a shell.
//!
//! The blocks use the default port, so each runs in its own network namespace. A block that modifies the system gets
//! private copies of what it modifies.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use crate::harness::tested;
use crate::manual::references::{blocks, pages, root};
use std::os::unix::fs::symlink;
use std::process::Command;

/// How a shell block is tested.
enum BlockTest {
    /// Run the block. `before` is a shell script for the setup that the page describes only in prose. `after` is a
    /// script that must succeed after the block.
    Pasted { before: &'static str, after: &'static str },
    /// Skip the block, for the given reason.
    Skipped(&'static str),
}
use BlockTest::{Pasted, Skipped};

const NO_SETUP: BlockTest = Pasted { before: "", after: "" };
const WITH_AGENT: BlockTest =
    Pasted { before: "quorate agent --dev & quorate append hello --stream orders", after: "" };
const BUILDS: BlockTest = Skipped("it builds the program");
const THREE_MACHINES: BlockTest = Skipped("it needs three machines: `.ci/three-machines` has them");
const FLEET: BlockTest = Skipped("it needs several machines: `access/cluster_token` runs these commands");
const RESTORED_CLUSTER: BlockTest = Skipped("it needs a cluster with topics: `topics/recovery.rs` runs it");
const HTTP_CLIENTS: BlockTest = Skipped("`.ci/http` runs it, also over TLS and behind nginx");
const KAFKA_CLIENTS: BlockTest = Skipped("it needs kcat: `.ci/kafka/run` runs it");
const SYSTEMD: BlockTest = Skipped("it needs systemd: `.ci/package-check` runs it in containers");
const ENGINE: BlockTest = Skipped("it needs a container engine: `.ci/image` takes the same steps with Podman");
const CONTAINERS: BlockTest =
    Skipped("it needs a container engine: `containers.rs` runs the image and the pods in namespaces");

/// An agent with a Consul port, a definition file, and the output of `consul kv export`.
const CONSUL_FILES: &str = r#"quorate agent --dev --consul 8500 & quorate members --wait leader
mkdir consul.d; echo '{"service": {"name": "web", "port": 80, "check": {"ttl": "1h"}}}' > consul.d/web.json
echo '[{"key": "app/a", "flags": 0, "value": "eA=="}]' > keys.json"#;

/// Every shell block of the manual: its page, its first words, and how it is tested.
const BLOCKS: &[(&str, &str, BlockTest)] = &[
    ("README.md", "cargo install", BUILDS),
    ("README.md", "cargo run", BUILDS),
    ("README.md", "# on 10.73.0.2\nquorate members", THREE_MACHINES),
    ("docs/operations.md", "# on 10.73.0.4\nquorate agent", THREE_MACHINES),
    ("docs/backup.md", "# on 10.73.0.2\nquorate backup", THREE_MACHINES),
    ("docs/backup.md", "# on 10.73.0.2\nquorate restore", THREE_MACHINES),
    ("README.md", "quorate token generate", THREE_MACHINES),
    ("README.md", "# on 10.73.0.1\nquorate token", THREE_MACHINES),
    ("README.md", "quorate agent --dev --kafka", KAFKA_CLIENTS),
    ("CONTRIBUTING.md", "cargo test", BUILDS),
    ("agent/README.md", "quorate agent --dev", NO_SETUP),
    ("examples/compare/README.md", "cargo build", BUILDS),
    ("docs/access.md", "token=$(quorate token create client reports", Pasted { before: OWN_AUTHORITY, after: "" }),
    ("docs/access.md", "quorate ca names", Pasted { before: OWN_AUTHORITY, after: "" }),
    ("docs/access.md", "quorate certs issue api", Pasted { before: "quorate certs init --out pki", after: "" }),
    ("docs/access.md", "quorate access list", Pasted { before: REVOCATION_SETUP, after: "" }),
    ("docs/access.md", "token=$(quorate token create client billing", Pasted { before: OWN_AUTHORITY, after: "" }),
    ("docs/backup.md", "quorate backup", WITH_AGENT),
    (
        "docs/backup.md",
        "quorate restore",
        Pasted {
            before: "quorate agent --dev & quorate append hello; quorate backup monday.backup; quorate backup tuesday.backup --since monday.backup",
            after: "quorate verify --data restored",
        },
    ),
    ("docs/backup.md", "quorate backup monday", RESTORED_CLUSTER),
    ("docs/backup.md", "# on the first machine", RESTORED_CLUSTER),
    ("docs/cli.md", "quorate tail", WITH_AGENT),
    ("docs/compaction.md", "quorate topic", WITH_AGENT),
    ("docs/consumers.md", "seq 1 5", WITH_AGENT),
    ("docs/topics.md", "quorate topic", WITH_AGENT),
    (
        "docs/topics.md",
        "quorate export",
        Pasted { before: TOPIC_SETUP, after: "quorate tail --topic orders-24 --read linear | grep apples" },
    ),
    ("docs/tutorial.md", "quorate agent --dev &", NO_SETUP),
    ("docs/tutorial.md", "quorate agent --dev --api", HTTP_CLIENTS),
    ("docs/tutorial.md", "quorate agent --dev --name a", NO_SETUP),
    ("docs/views.md", "quorate append", WITH_AGENT),
    ("docs/views.md", "quorate view", Pasted { before: MAPPING_SETUP, after: "" }),
    ("docs/reliable-appends.md", "quorate append --id", WITH_AGENT),
    ("docs/cluster-tokens.md", "quorate token generate >", FLEET),
    ("docs/cluster-tokens.md", "quorate token generate --light", FLEET),
    ("docs/deploy.md", "quorate certs init", NO_SETUP),
    ("docs/deploy.md", "# on 10.73.0.1", THREE_MACHINES),
    ("docs/deploy.md", "quorate --addr 10.73.0.2:7373", THREE_MACHINES),
    ("docs/deploy.md", "cluster=$(openssl", NO_SETUP),
    ("docs/deploy.md", "apt install", SYSTEMD),
    ("docs/deploy.md", "tar ", SYSTEMD),
    ("docs/deploy.md", "quorate token generate", SYSTEMD),
    ("docs/deploy.md", "echo 'QUORATE_JOIN", SYSTEMD),
    ("docs/deploy.md", "quorate members", SYSTEMD),
    ("docs/deploy.md", "echo 'QUORATE_API", SYSTEMD),
    ("docs/deploy.md", "quorate ca names", SYSTEMD),
    ("docs/deploy.md", "curl --cacert /etc/shop", SYSTEMD),
    ("docs/deploy.md", "quorate backup", SYSTEMD),
    ("docs/deploy.md", "systemctl stop", SYSTEMD),
    ("docs/deploy.md", "quorate restore", SYSTEMD),
    ("docs/deploy.md", "docker build", CONTAINERS),
    ("docs/deploy.md", "docker run", ENGINE),
    ("docs/deploy.md", "docker run -d --name agent", CONTAINERS),
    ("docs/deploy.md", "cd examples/compose", CONTAINERS),
    ("docs/deploy.md", "docker compose kill", ENGINE),
    ("docs/deploy.md", "docker compose exec", CONTAINERS),
    ("docs/deploy.md", "kubectl exec", CONTAINERS),
    ("docs/deploy.md", "docker run --rm", CONTAINERS),
    ("docs/deploy.md", "for n in 2 1 0", CONTAINERS),
    ("docs/deploy.md", "for n in 4 3", CONTAINERS),
    ("docs/embedding.md", "quorate agent --dev", Pasted { before: "", after: "quorate append hello" }),
    ("docs/embedding.md", "cargo run", BUILDS),
    ("docs/events.md", "quorate event", WITH_AGENT),
    ("docs/events.md", "quorate query", Pasted { before: QUERY_SETUP, after: "" }),
    ("docs/events.md", "quorate facts", WITH_AGENT),
    ("docs/http.md", "quorate agent --dev", HTTP_CLIENTS),
    ("docs/http.md", "quorate token generate", HTTP_CLIENTS),
    ("docs/http.md", "for attempt", HTTP_CLIENTS),
    ("docs/http.md", "opened=", HTTP_CLIENTS),
    ("docs/http.md", "start=", HTTP_CLIENTS),
    ("docs/http.md", "post()", HTTP_CLIENTS),
    ("docs/http.md", "url=", HTTP_CLIENTS),
    ("docs/http.md", "post()", HTTP_CLIENTS),
    ("docs/http.md", "quorate topic", HTTP_CLIENTS),
    ("docs/consul.md", "quorate agent --dev", Pasted { before: "", after: "" }),
    (
        "docs/consul.md",
        "for file in",
        Pasted { before: CONSUL_FILES, after: "quorate services web --all; quorate kv get app/a" },
    ),
    ("docs/kafka.md", "quorate agent --dev", KAFKA_CLIENTS),
    ("docs/keys-and-locks.md", "revision=", WITH_AGENT),
    ("docs/keys-and-locks.md", "echo", WITH_AGENT),
    ("docs/keys-and-locks.md", "quorate lock", WITH_AGENT),
    ("docs/ledger.md", "cargo run", BUILDS),
    ("docs/monitoring.md", "quorate generate", NO_SETUP),
    ("docs/retention.md", "quorate log trim", WITH_AGENT),
    ("docs/retention.md", "quorate stream keep", WITH_AGENT),
    (
        "docs/operations.md",
        "for h in",
        Pasted { before: THREE_HOSTS, after: "[ \"$restarted\" = h1h2h3 ]; quorate status --check" },
    ),
    (
        "docs/operations.md",
        "quorate certs renew",
        Pasted {
            before: "quorate certs init --out pki; quorate certs issue agent n1 --out pki",
            after: "quorate certs verify pki",
        },
    ),
    ("docs/performance.md", "quorate bench", Pasted { before: SHORT_BENCH_SETUP, after: "true" }),
    (
        "docs/services.md",
        "quorate agent --dev",
        Pasted { before: "", after: "until quorate services --all | grep failing; do sleep 0.1; done" },
    ),
    (
        "docs/services.md",
        "quorate service add",
        Pasted { before: "quorate agent --dev &", after: "quorate services worker" },
    ),
    (
        "docs/services.md",
        "quorate grant shop",
        Pasted { before: OWN_AUTHORITY, after: "! quorate service add db 10.73.0.9:5432 --ttl 30s" },
    ),
    ("docs/services.md", "quorate services", Pasted { before: SERVICE_SETUP, after: "" }),
    ("docs/state-machines.md", "quorate append", WITH_AGENT),
    ("docs/state-machines.md", "quorate machine", WITH_AGENT),
    ("docs/troubleshooting.md", "quorate status", WITH_AGENT),
];

/// Setup that starts an agent with its own authority.
const OWN_AUTHORITY: &str = "quorate agent --init --name n1 --data data &";

/// Setup that creates the token that the page revokes.
const REVOCATION_SETUP: &str =
    "quorate agent --init --name n1 --data data & quorate token create client reports --role read";

/// Setup that starts an agent with the tag and query handler that the page expects.
const QUERY_SETUP: &str = "quorate agent --dev --name dev --tag role=web-1 --event-handler 'query:load=uptime' & quorate members --wait leader";

/// Setup that creates the page's first view, and saves its mapping.
const MAPPING_SETUP: &str = r#"
quorate agent --dev &
quorate append '{"customer": "ann", "total": 42}' --stream orders --type placed --key o-1
quorate view sqlite --url shop.db --name orders --stream orders --until-end
awk '/^```toml/ { on = 1; next } on && /^```/ { exit } on' "$ROOT/docs/views.md" > orders.toml"#;

/// Setup that creates a topic with one record.
const TOPIC_SETUP: &str = "
quorate agent --dev & quorate members --wait leader
until quorate topic create orders --shards 2; do sleep 0.1; done
quorate append --topic orders --key alice apples";

/// Setup that starts an agent whose own health endpoint acts as the service that the page expects.
const SERVICE_SETUP: &str = "
quorate agent --dev --http 127.0.0.1:8080 --service web=:8080/livez &
until quorate services web; do sleep 0.1; done";

/// Setup that shortens the benchmark. It tolerates exit code 6, because a loaded machine may acknowledge nothing in
/// that time. Another command must follow the block, or the script would exit with that code.
const SHORT_BENCH_SETUP: &str = "
export QUORATE_DURATION=100ms QUORATE_WARM_UP=0s QUORATE_FLOOR=0s
set +e; trap '[ $? = 6 ] || exit 1' ERR
quorate agent --dev &";

/// Setup that simulates three hosts with three local agents and a fake `ssh` that restarts one.
const THREE_HOSTS: &str = r#"
restarted= join=
start() { quorate agent --dev --name "$1" --data "/tmp/$1" $join & pid[${1#h}]=$!; }
start h1
quorate members --wait leader
join="--join 127.0.0.1:7373"
start h2; start h3
quorate members --wait voters=3
ssh() {
    [ "${*:2}" = "systemctl restart quorate" ]
    kill "${pid[${1#h}]}"; wait "${pid[${1#h}]}"
    start "$1"
    restarted+=$1
}"#;

/// Returns an `unshare` command that runs a program in new network and mount namespaces.
fn unshared(as_root: bool) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount"]).args(if as_root { &[][..] } else { &["--user", "--map-root-user"] });
    command
}

/// Runs `text` in an isolated shell. Returns `None` if the system does not allow network namespaces.
fn paste(text: &str) -> Option<CommandOutput> {
    let can_unshare = |as_root: &bool| {
        unshared(*as_root).args(["ip", "link", "set", "lo", "up"]).output().is_ok_and(|output| output.status.success())
    };
    let Some(as_root) = [true, false].into_iter().find(can_unshare) else {
        skip("ip and network namespaces");
        return None;
    };
    let cluster = Cluster::new();
    for name in ["program", "home", "tmp"] {
        std::fs::create_dir(cluster.path(name)).unwrap();
    }
    symlink(tested::program(), cluster.path("program/quorate")).unwrap();
    // Redirect `/tmp`, so that the block's files are removed with the test.
    let text = text.replace("/tmp/", &format!("{}/", cluster.path("tmp").display()));
    // Ignore errors from `kill`, because the block may have stopped its agents already.
    let script = format!(
        "trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\nip link set lo up\nset -e -o pipefail\n{text}\n"
    );
    let mut command = unshared(as_root);
    // If the shell hangs, `timeout` kills the agents too.
    command.args(["timeout", "--kill-after=5", "100", "bash", "-c", &script]).current_dir(cluster.path("home"));
    let template = cluster.command(&[]);
    for (key, value) in template.get_envs() {
        match value {
            Some(value) => command.env(key, value),
            None => command.env_remove(key),
        };
    }
    let path = std::env::var("PATH").unwrap_or_default();
    command.env("PATH", format!("{}:{path}", cluster.path("program").display())).env("HOME", cluster.path("home"));
    // Allow a longer timeout than the default, because this machine may be loaded.
    command.env("QUORATE_TIMEOUT", "50s").env("ROOT", root());
    Some(CommandOutput::run(&mut command))
}

/// Every command in a shell block of the manual succeeds on the first try, even if the agents that it needs were
/// launched only a moment earlier.
#[test]
fn every_shell_block_in_manual_runs_or_is_explicitly_skipped() {
    let mut known: Vec<_> = BLOCKS.iter().collect();
    let mut all = Vec::new();
    for (page, text) in pages() {
        for block in blocks(&text) {
            let at = known.iter().position(|(of, prefix, _)| *of == page && block.starts_with(prefix));
            let at =
                at.unwrap_or_else(|| panic!("{page}: add an entry to BLOCKS for how to test this block:\n{block}"));
            all.push((page.clone(), block.to_owned(), &known.remove(at).2));
        }
    }
    assert!(
        known.is_empty(),
        "{:?} is on no page",
        known.iter().map(|(page, prefix, _)| (page, prefix)).collect::<Vec<_>>()
    );

    let has = |tool: &str| Command::new(tool).arg("--help").output().is_ok();
    for (page, block, block_test) in all {
        let (before, after) = match block_test {
            Pasted { before, after } => (before, after),
            Skipped(reason) => {
                println!("{page}: not tried here, because {reason}:\n{block}");
                continue;
            }
        };
        let missing = ["openssl", "jq"].into_iter().find(|tool| block.contains(&format!("{tool} ")) && !has(tool));
        if let Some(missing) = missing {
            skip(missing);
            continue;
        }
        let Some(output) = paste(&format!("{before}\n{block}\n{after}")) else { return };
        println!("{page}: {:?}:\n{block}", output.took);
        assert_eq!(output.code, 0, "{page}:\n{block}\n{}\n{}", output.out, output.err);
    }
}

/// Agents that start simultaneously all see the default port as free, but only one can bind it. The others pick another
/// port.
#[test]
fn concurrently_started_dev_agents_each_get_own_port() {
    let block = "for n in a b c d; do quorate agent --dev --name $n & done\n\
                 for n in a b c d; do quorate append $n --agent $n; done";
    let Some(output) = paste(block) else { return };
    assert_eq!((output.code, &*output.out), (0, "0\n0\n0\n0\n"), "{}", output.err);
}
