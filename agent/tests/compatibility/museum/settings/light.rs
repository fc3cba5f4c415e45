//! Checks the configuration keys and environment variables for light agents and the datacenter.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use quorate::config::Config;
use std::fs;

#[test]
fn config_keys_and_env_vars_take_effect() {
    let text = include_str!("light.toml");
    assert_eq!(Config::parse(text, "light.toml").unwrap().datacenter.as_deref(), Some("berlin"));
    let mut cluster = Cluster::of(1);
    let dir = cluster.path("conf.d");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("light.toml"), text).unwrap();
    let seed = cluster.addr("n1").to_string();
    cluster.start("web1", &["--join", &seed, "--config", dir.to_str().unwrap()]);
    let mut agent = cluster.agent_command("web2", "127.0.0.1:0", &["--join", &seed]);
    agent.env("QUORATE_LIGHT", "true");
    cluster.spawn("web2", agent).unwrap();
    cluster.wait_member("n1", "both light agents", |all| all.iter().filter(|member| member.is_light()).count() == 2);

    for (datacenter, code) in [("berlin", 0), ("not valid", 78)] {
        let mut agent = cluster.agent_command("n2", "127.0.0.1:0", &["--check", "--bootstrap", "--consul", "0"]);
        assert_eq!(CommandOutput::run(agent.env("QUORATE_DATACENTER", datacenter)).code, code, "{datacenter}");
    }
}
