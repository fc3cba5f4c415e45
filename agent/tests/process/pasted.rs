//! Every shell block of the manual, pasted into a shell as a whole.
//!
//! They name the usual port, so each has a network of its own, and one that changes the machine has its own copies of what it changes.
#![cfg(target_os = "linux")]

use crate::cluster::Cluster;
use crate::manual::{blocks, pages, root};
use crate::said::Said;
use rustix::process::geteuid;
use std::os::unix::fs::symlink;
use std::process::Command;

/// How a block is tried.
enum Tried {
    /// What is typed before it, because its page says so in words, and what must succeed after it.
    Pasted { before: &'static str, after: &'static str },
    /// Not here, and why.
    Elsewhere(&'static str),
}
use Tried::{Elsewhere, Pasted};

const ALONE: Tried = Pasted { before: "", after: "" };
const WITH_AGENT: Tried = Pasted { before: "quorate agent --dev & quorate append hello --stream orders", after: "" };
const BUILDS: Tried = Elsewhere("it builds the program");
const THREE_MACHINES: Tried = Elsewhere("it needs three machines: `.ci/three-machines` has them");
const CONTAINERS: Tried =
    Elsewhere("it needs a container engine: `containers.rs` runs the image and the pods in namespaces");

/// Each block by its page and its beginning.
const BLOCKS: [(&str, &str, Tried); 33] = [
    ("README.md", "cargo install", BUILDS),
    ("README.md", "quorate agent --dev &", ALONE),
    ("README.md", "quorate agent --dev --name a", ALONE),
    ("README.md", "quorate certs init", ALONE),
    ("README.md", "# on 10.73.0.1", THREE_MACHINES),
    ("README.md", "quorate --addr 10.73.0.2:7373", THREE_MACHINES),
    ("CONTRIBUTING.md", "cargo test", BUILDS),
    ("agent/README.md", "quorate agent --dev", ALONE),
    ("docs/backup.md", "quorate backup", WITH_AGENT),
    (
        "docs/backup.md",
        "quorate restore",
        Pasted {
            before: "quorate agent --dev & quorate append hello; quorate backup monday.backup; quorate backup tuesday.backup --since monday.backup",
            after: "quorate verify --data restored",
        },
    ),
    ("docs/cli.md", "quorate tail", WITH_AGENT),
    ("docs/consumers.md", "seq 1 5", WITH_AGENT),
    ("docs/reliable-appends.md", "quorate append --id", WITH_AGENT),
    ("docs/deploy.md", "quorate certs init", ALONE),
    ("docs/deploy.md", "cluster=$(openssl", ALONE),
    ("docs/deploy.md", "join=", Pasted { before: MACHINE, after: "quorate status | grep 10.73.0.2" }),
    ("docs/deploy.md", "docker build", CONTAINERS),
    ("docs/deploy.md", "for n in 0 1 2", CONTAINERS),
    ("docs/embedding.md", "quorate agent --dev", Pasted { before: "", after: "quorate append hello" }),
    ("docs/embedding.md", "cargo run", BUILDS),
    ("docs/events.md", "quorate event", WITH_AGENT),
    ("docs/events.md", "quorate query", Pasted { before: ANSWERS, after: "" }),
    ("docs/events.md", "quorate facts", WITH_AGENT),
    ("docs/monitoring.md", "quorate generate", ALONE),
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
    ("docs/performance.md", "quorate bench", Pasted { before: BRIEFLY, after: "" }),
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
    ("docs/services.md", "quorate services", Pasted { before: OFFERS, after: "" }),
    ("docs/troubleshooting.md", "quorate status", WITH_AGENT),
];

/// An agent with the tag that the page asks for.
const ANSWERS: &str = "quorate agent --dev --name dev --tag role=web-1 --event-handler 'query:load=uptime' & quorate members --wait leader";

/// An agent whose own port for health is the service that the page asks for.
const OFFERS: &str = "
quorate agent --dev --http 127.0.0.1:8080 --service web=:8080/livez &
until quorate services web; do sleep 0.1; done";

/// Measures for a moment only. A busy machine may acknowledge nothing meanwhile (6).
const BRIEFLY: &str = "
export QUORATE_DURATION=100ms QUORATE_WARM_UP=0s QUORATE_FLOOR=0s
set +e; trap '[ $? = 6 ] || exit 1' ERR
quorate agent --dev &";

/// Three agents on this machine for three hosts, and an `ssh` that restarts one.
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

/// A clone of the repository in which the program is built, a machine that may be changed, and a `systemctl` that starts what
/// the unit says, as whom it says, and returns when the agent listens.
const MACHINE: &str = r#"
unset QUORATE_RUNTIME_DIR XDG_RUNTIME_DIR
cp -a /etc etc; mkdir bin
mount --bind etc /etc; mount --bind bin /usr/local/bin; mount -t tmpfs none /var/lib; mount -t tmpfs none /run
mkdir -p target/release /etc/systemd/system
ln -s "$(command -v quorate)" target/release/quorate
cp -r "$ROOT/config.toml" "$ROOT/examples" .
quorate certs init --out pki; quorate certs issue agent n1 --out pki
systemctl() {
    [ "$1" = enable ] || return 0
    unit() { sed -n "s/^$1=//p" /etc/systemd/system/quorate.service; }
    install -d -m "$(unit StateDirectoryMode)" -o "$(unit User)" -g "$(unit Group)" "/var/lib/$(unit StateDirectory)" "/run/$(unit RuntimeDirectory)"
    (cd / && exec setpriv --reuid "$(unit User)" --regid "$(unit Group)" --clear-groups env -i $(unit ExecStart)) &
    quorate status
}"#;

/// A shell that has a network of its own; `None` if this machine gives none.
fn unshared(as_root: bool) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount"]).args(if as_root { &[][..] } else { &["--user", "--map-root-user"] });
    command
}

/// Pastes lines into a shell of its own; `None` if this machine gives it no network.
fn paste(text: &str) -> Option<Said> {
    let can = |as_root: &bool| {
        unshared(*as_root).args(["ip", "link", "set", "lo", "up"]).output().is_ok_and(|said| said.status.success())
    };
    let as_root = [true, false].into_iter().find(can)?;
    let cluster = Cluster::new();
    for name in ["program", "home", "tmp"] {
        std::fs::create_dir(cluster.path(name)).unwrap();
    }
    symlink(env!("CARGO_BIN_EXE_quorate"), cluster.path("program/quorate")).unwrap();
    // What the block keeps goes with the test.
    let text = text.replace("/tmp/", &format!("{}/", cluster.path("tmp").display()));
    // The block may have stopped its agents, and then there is nothing to kill.
    let script = format!(
        "trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\nip link set lo up\nset -e -o pipefail\n{text}\n"
    );
    let mut command = unshared(as_root);
    // It ends the agents too, if the shell hangs.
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
    // This machine may be busy: what waits may wait longer than a reader would.
    command.env("QUORATE_TIMEOUT", "50s").env("ROOT", root());
    Some(Said::by(&mut command))
}

/// Every command of a block works at once, though its agents were told to start a moment ago.
#[test]
fn every_block_works_pasted_as_a_whole_or_is_excepted_by_name() {
    let mut known: Vec<_> = BLOCKS.iter().collect();
    let mut all = Vec::new();
    for (page, text) in pages() {
        for block in blocks(&text) {
            let at = known.iter().position(|(of, begins, _)| *of == page && block.starts_with(begins));
            let at = at.unwrap_or_else(|| panic!("{page}: say in BLOCKS how this is tried:\n{block}"));
            all.push((page.clone(), block.to_owned(), &known.remove(at).2));
        }
    }
    assert!(
        known.is_empty(),
        "{:?} is on no page",
        known.iter().map(|(page, begins, _)| (page, begins)).collect::<Vec<_>>()
    );

    let has = |tool: &str| Command::new(tool).arg("--help").output().is_ok();
    for (page, block, tried) in all {
        let (before, after) = match tried {
            Pasted { before, after } => (before, after),
            Elsewhere(why) => {
                println!("{page}: not tried here, because {why}:\n{block}");
                continue;
            }
        };
        let lacks = ["openssl", "jq"].into_iter().find(|tool| block.contains(&format!("{tool} ")) && !has(tool));
        if let Some(lacks) = lacks.or((*before == MACHINE && !geteuid().is_root()).then_some("root")) {
            println!("{page}: not tried, because there is no {lacks} here:\n{block}");
            continue;
        }
        let Some(said) = paste(&format!("{before}\n{block}\n{after}")) else {
            return println!("{}", crate::network::NO_NETWORK);
        };
        println!("{page}: {:?}:\n{block}", said.took);
        assert_eq!(said.code, 0, "{page}:\n{block}\n{}\n{}", said.out, said.err);
    }
}

/// Of agents that start at once several find the usual port free, and one gets it. The others listen elsewhere.
#[test]
fn development_agents_that_start_at_once_get_a_port_each() {
    let block = "for n in a b c d; do quorate agent --dev --name $n & done\n\
                 for n in a b c d; do quorate append $n --agent $n; done";
    let Some(said) = paste(block) else { return println!("{}", crate::network::NO_NETWORK) };
    assert_eq!((said.code, &*said.out), (0, "0\n0\n0\n0\n"), "{}", said.err);
}
