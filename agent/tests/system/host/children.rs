//! Tests child processes (event handlers, health checks and `consume --exec` commands) across shutdowns, reloads and
//! trims.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use crate::harness::skip::skip;
use quorate_certs::Role;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

#[track_caller]
fn wait_for_lines(file: &Path, count: usize) -> Vec<String> {
    wait_until(&format!("{} has {count} lines", file.display()), || {
        let text = fs::read_to_string(file).unwrap_or_default();
        (text.matches('\n').count() >= count).then(|| text.lines().map(str::to_owned).collect())
    })
}

fn is_running(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn reload_kills_only_changed_health_checks_and_shutdown_kills_all() {
    let mut cluster = Cluster::new();
    let (file, dir) = (cluster.path("agent.toml"), cluster.path(""));
    // Builds the configuration of a service whose health check passes on its first run and hangs on every later run.
    let service = |name: &str, more: &str| {
        let command = format!("cd {}; mkdir {name}.passed && exit; echo $$ >> {name}; exec sleep 600", dir.display());
        format!("[[service]]\nname = '{name}'\naddress = ':1'\nevery = '100ms'\ncommand = '{command}'\n{more}\n")
    };
    let long = "timeout = '10m'";
    fs::write(&file, ["tagged", "changed", "removed"].map(|name| service(name, long)).concat()).unwrap();
    cluster.start("n1", &["--bootstrap", "--config", file.to_str().unwrap()]);
    let [tagged, changed, removed] =
        ["tagged", "changed", "removed"].map(|name| wait_for_lines(&dir.join(name), 1).remove(0));
    fs::write(
        &file,
        service("tagged", &format!("{long}\ntags = {{ v = '2' }}")) + &service("changed", "timeout = '9m'"),
    )
    .unwrap();
    cluster.signal("n1", "HUP");
    let restarted_check = wait_for_lines(&dir.join("changed"), 2).remove(1);
    wait_until("the removed check has ended", || (!is_running(&removed)).then_some(()));
    assert!(is_running(&tagged) && !is_running(&changed));
    wait_until("both are still healthy", || {
        let healthy = cluster.run_via("n1", &["services", "--format", "json"]).json()["services"].clone();
        (healthy[0]["name"] == "changed" && healthy[1]["tags"]["v"] == "2").then_some(())
    });
    cluster.stop("n1");
    assert!(!is_running(&tagged) && !is_running(&restarted_check));
}

#[test]
fn handler_of_durable_event_reruns_if_interrupted_and_resumes_after_log_trim() {
    let mut cluster = Cluster::new();
    let (runs, go) = (cluster.path("runs"), cluster.path("go"));
    let handler = format!(
        "user,member-leave=echo $SERF_USER_EVENT$(cut -f1) >> {}; [ -e {} ] || exec sleep 600",
        runs.display(),
        go.display()
    );
    cluster.start("n1", &["--bootstrap"]);
    let args = ["--join", &cluster.addr("n1").to_string(), "--event-handler", &handler];
    cluster.start("n2", &args);
    cluster.wait_group(1, 1);
    wait_until("the handlers follow the log", || cluster.data("n2").join("handled.json").exists().then_some(()));
    let event = |cluster: &Cluster, name: &str| {
        cluster.run_via("n1", &["event", name, "--durable", "--timeout", "60s"]).ok().trim().to_owned()
    };
    event(&cluster, "bill");
    wait_for_lines(&runs, 1);
    cluster.stop("n2");
    cluster.wait_log("n2", &["was interrupted for user:bill"]);
    fs::write(&go, "").unwrap();
    cluster.restart("n2", &args);
    event(&cluster, "next");
    assert_eq!(wait_for_lines(&runs, 3), ["bill", "bill", "next"]);

    wait_until("its position is stored", || {
        let next = cluster.status("n1").ok()?.next;
        fs::read_to_string(cluster.data("n2").join("handled.json"))
            .ok()
            .filter(|text| text.contains(&format!("\"next\":{next}")))
    });
    cluster.stop("n2");
    cluster.restart("n2", &[]);
    event(&cluster, "trimmed");
    let retained_offset = event(&cluster, "kept");
    cluster.run_via("n1", &["log", "trim", "--before", &retained_offset, "--yes", "--timeout", "60s"]).ok();
    cluster.wait_status("n2", "the trim", |status| status.first.to_string() == retained_offset);
    cluster.stop("n2");
    cluster.restart("n2", &args);
    assert_eq!(wait_for_lines(&runs, 4)[3..], ["kept"]);
    cluster.wait_log("n2", &["handlers may have missed events of quorate/events"]);

    cluster.run_via("n2", &["leave", "--timeout", "60s"]).ok();
    assert_eq!(cluster.wait_exit("n2"), 0);
    assert_eq!(wait_for_lines(&runs, 0)[4..], ["n2"]);
}

#[test]
fn queries_report_failed_or_truncated_replies_and_handlers_run_when_shared_fact_changes() {
    let mut cluster = Cluster::new();
    let seen = cluster.path("seen");
    let facts = format!("fact:limits/*=echo $QUORATE_FACT_KEY $QUORATE_FACT_DELETED $(cat) >> {}", seen.display());
    cluster.start("n1", &["--bootstrap", "--event-handler", "query=seq 100000", "--event-handler", "deploy=./x.sh"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--event-handler", "query=echo half; exit 3", "--event-handler", &facts]);
    cluster.wait_log("n1", &["\"deploy\" is no type of event"]);
    cluster.wait_group(1, 1);
    let output = cluster.run_via("n1", &["query", "load", "--require", "1", "--timeout", "60s", "--format", "json"]);
    let objects: Vec<serde_json::Value> = output.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(
        output.code == 9 && objects[0]["truncated"] == true && output.err.contains("\"truncated\""),
        "{}",
        output.err
    );
    let failed = serde_json::json!([{ "from": "n2", "error": "exit status: 3", "payload": "half\n" }]);
    assert_eq!((&objects[1]["answered"], &objects[1]["failed"]), (&1.into(), &failed));
    let output = cluster.run_via("n1", &["query", "load", "--require", "2", "--timeout", "60s"]);
    assert!(output.code == 9 && output.err.contains("n2  half") && output.err.contains("1 of the 2"), "{}", output.err);

    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let admin = cluster.client_certs("admin", Role::Admin);
    let mut unread = cluster.command_via("n1", &admin, &["query", "load", "--require", "2", "--timeout", "60s"]);
    assert_eq!(Program::start(unread.stdout(closed).stderr(Stdio::null())).wait().code(), Some(9));

    let client = cluster.client("n1");
    let [mut all, mut named] = [&["*"][..], &["*", "fact"]].map(|kinds| cluster.block_on(client.watch(kinds)).unwrap());
    for (key, value) in [("other", "a\tb"), ("limits/rate", "5"), ("limits/rate", "5")] {
        cluster.run_via("n1", &["facts", "set", key, value]).ok();
    }
    assert_eq!(cluster.run_via("n1", &["facts", "get", "other"]).ok(), "a\tb\n");
    cluster.run_via("n1", &["facts", "delete", "limits/rate"]).ok();
    cluster.run_via("n1", &["facts", "get", "limits/rate"]).one_error(8);
    assert_eq!(wait_for_lines(&seen, 2), ["limits/rate false 5", "limits/rate true"]);
    cluster.run_via("n1", &["event", "end"]).ok();
    let count_facts = |watch: &mut quorate::client::Watch| {
        let kinds = std::iter::repeat_with(|| cluster.block_on(watch.next()).unwrap().unwrap().kind());
        kinds.take_while(|kind| *kind != "user").filter(|kind| *kind == "fact").count()
    };
    assert_eq!((count_facts(&mut all), count_facts(&mut named)), (0, 3));
}

#[test]
fn consume_lets_exec_command_clean_up_after_a_signal() {
    let cluster = Cluster::of(1);
    cluster.run_via("n1", &["append", "x", "--timeout", "60s"]).ok();
    let runs = cluster.path("runs");
    let exec = format!(
        "exec >> {}; trap 'sleep 0.1; echo cleaned; exit 0' TERM; echo begun; while :; do sleep 0.05; done",
        runs.display()
    );
    let admin = cluster.client_certs("admin", Role::Admin);
    let plain = cluster.command_via("n1", &admin, &["consume", "c", "-o", "start", "--exec", &exec]);
    // The command would ignore SIGHUP if the tests run under `nohup`.
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP").arg(plain.get_program()).args(plain.get_args());
    crate::harness::environment::copy(&plain, &mut command);
    for (signal, expected) in [(Signal::TERM, (Some(130), None)), (Signal::HUP, (None, Some(Signal::HUP.as_raw())))] {
        let consume = Program::start(&mut command);
        wait_for_lines(&runs, 1);
        consume.signal(signal);
        let status = consume.wait();
        assert_eq!((status.code(), status.signal()), expected);
        assert_eq!(wait_for_lines(&runs, 0), ["begun", "cleaned"]);
        fs::remove_file(&runs).unwrap();
    }
    assert!(
        cluster.run_via("n1", &["consume", "c", "-n", "1", "--timeout", "60s"]).ok().contains('x'),
        "the batch is not done"
    );
}

#[test]
fn agent_running_as_pid_1_reaps_orphans_and_handles_signals() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--pid", "--fork", "--kill-child"]);
        command
    };
    if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
        return skip("user namespaces");
    }
    let mut cluster = Cluster::new();
    let children = |pid: u32| -> Vec<u32> {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
        lists.collect::<String>().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
    };
    let (runs, file) = (cluster.path("runs"), cluster.path("agent.toml"));
    let check = format!("sleep 0.01 & [ $(wc -l < {0}) -ge 5 ] && exec sleep 600; echo >> {0}", runs.display());
    fs::write(&runs, "").unwrap();
    fs::write(
        &file,
        format!("[[service]]\nname = 'db'\naddress = ':1'\nevery = '100ms'\ntimeout = '10m'\ncommand = '{check}'"),
    )
    .unwrap();
    let agent = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap", "--config", file.to_str().unwrap()]);
    let mut command = unshare();
    command
        .arg(agent.get_program())
        .args(agent.get_args())
        .env("QUORATE_RUNTIME_DIR", cluster.path("run"))
        .stdin(Stdio::null());
    cluster.spawn_without_waiting("n1", command);
    wait_for_lines(&runs, 5);
    let first = children(cluster.pid("n1"))[0];
    wait_until("the orphans are reaped", || (children(first).len() == 1).then_some(()));
    kill_process(Pid::from_raw(first as i32).unwrap(), Signal::TERM).unwrap();
    assert_eq!(cluster.wait_exit("n1"), 0);
}
