//! Tests `agent --check`, and the notice about a refused reload.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use std::fs;

#[test]
fn check_finds_mistakes_beside_the_running_agent() {
    let cluster = Cluster::of(1);
    let file = cluster.path("q.toml");
    let check = |text: &str| {
        fs::write(&file, text).unwrap();
        let args = ["--check", "--config", file.to_str().unwrap()];
        CommandOutput::run(&mut cluster.agent_command("n1", &cluster.addr("n1").to_string(), &args))
    };
    assert_eq!(check("").ok(), "the configuration is valid\n");
    for (text, why) in [
        ("logg = 'info'", "did you mean log?"),
        ("name = 'n2'", "is not this agent's name"),
        ("api = '0.0.0.0:7381'", "needs a certificate"),
        ("api = 7381\napi_certs = 'absent'", "absent"),
        ("api = 7381\nhttp = '127.0.0.1:7381'", "the same port"),
    ] {
        assert!(check(text).one_error(78).contains(why), "{text}");
    }
    let service = check("[[service]]\nname = 'web'\naddress = ':1'\nhttps = '/'\nca_file = '/absent'");
    assert!(service.code == 0 && service.err.contains("cannot read /absent"), "{}", service.err);

    let other = Cluster::new();
    let mut mixed = cluster.command(&["agent", "--check"]);
    mixed.arg("--certs").arg(other.certs("n1")).arg("--data").arg(cluster.data("n1"));
    assert!(CommandOutput::run(&mut mixed).one_error(78).contains("but the certificate belongs to cluster"));
}

#[test]
fn check_of_a_first_start_creates_nothing() {
    let cluster = Cluster::new();
    let data = cluster.path("new");
    let check = ["agent", "--check", "--name", "n1", "--data", data.to_str().unwrap()];
    for (flag, code, text) in [
        ("--init", 0, "has no log"),
        ("--dev", 0, "has no log"),
        ("--bootstrap", 78, "--certs is missing"),
        ("--token-file=absent", 78, "--join is missing"),
        ("--token-file=absent --expect=3", 78, "absent"),
    ] {
        let output = cluster.run(&[&check[..], &Vec::from_iter(flag.split(' '))].concat());
        assert!(output.code == code && output.err.contains(text), "{flag}: {}", output.err);
        assert!(!data.exists(), "{flag}");
    }
}

#[test]
fn refused_reload_is_a_notice_until_a_reload_succeeds() {
    let mut cluster = Cluster::new();
    let file = cluster.path("q.toml");
    fs::write(&file, "").unwrap();
    cluster.start("n1", &["--bootstrap", "--config", file.to_str().unwrap()]);
    cluster.start("n2", &["--join", &cluster.addr("n1").to_string()]);
    let reload = |notices: usize| {
        cluster.signal("n1", "HUP");
        for agent in ["n1", "n2"] {
            let report = wait_until(&format!("the doctor at {agent} shows {notices} notices"), || {
                Some(cluster.run_via(agent, &["doctor"]).out).filter(|out| out.matches("[E0158]").count() == notices)
            });
            assert!(!report.contains("hunter2"), "{report}");
        }
        assert_eq!(cluster.run_via("n1", &["status"]).out.contains("E0158"), notices > 0);
        wait_until("n1 is healthy", || (cluster.run_via("n1", &["status", "--check"]).code == 0).then_some(()));
    };
    for path in [file, cluster.certs("n1").join("cert.pem")] {
        let valid = fs::read(&path).unwrap();
        fs::write(&path, "[[handler]]\ncommand = login hunter2").unwrap();
        reload(1);
        fs::write(&path, valid).unwrap();
        reload(0);
    }
}
