//! Tests configuration as users actually write it: unexpanded paths, log level names from other programs, commas in
//! tags, and files from Windows editors. Each is either interpreted as intended or rejected with the reason.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use std::fs;
use std::path::Path;
use std::process::Command;

fn dev_agent(cluster: &Cluster, name: &str, args: &[&str]) -> Command {
    cluster.command(&[&["agent", "--dev", "--name", name, "--bind", "127.0.0.1:0"][..], args].concat())
}

/// No shell expands the tilde in `--data=~/q`, or the quotes and variables in a file for `docker run --env-file`. The
/// agent must not take them literally and create a directory named `~` or `"` in its working directory.
#[test]
fn path_settings_expand_tilde_strip_quotes_and_reject_shell_variables() {
    let mut cluster = Cluster::new();
    let (home, working_dir) = (cluster.path("home"), cluster.path("stand"));
    fs::create_dir(&home).unwrap();
    fs::create_dir(&working_dir).unwrap();
    let mut tilde = dev_agent(&cluster, "a", &["--data=~/q"]);
    tilde.env("HOME", &home).current_dir(&working_dir);
    cluster.spawn("a", tilde).unwrap();
    assert!(home.join("q/log").is_dir());
    // Offline tools such as `verify` expand `~` just as the agent does.
    cluster.stop("a");
    let mut verify = cluster.command(&["verify", "--data", "~/q"]);
    CommandOutput::run(verify.env("HOME", &home).current_dir(&working_dir)).ok();

    let quoted = cluster.path("volume");
    let mut docker = dev_agent(&cluster, "b", &[]);
    docker.env("QUORATE_DATA", format!("\"{}\"", quoted.display())).current_dir(&working_dir);
    cluster.spawn("b", docker).unwrap();
    assert!(quoted.join("log").is_dir());

    let file = cluster.path("q.toml");
    fs::write(&file, "data = \"$HOME/q\"\n").unwrap();
    let refused =
        CommandOutput::run(dev_agent(&cluster, "c", &["--config", file.to_str().unwrap()]).current_dir(&working_dir));
    assert!(refused.one_error(78).contains("variable"), "{}", refused.err);
    assert_eq!(fs::read_dir(&working_dir).unwrap().count(), 0);
}

#[test]
fn feature_level_max_below_13_is_refused_before_any_write() {
    let cluster = Cluster::new();
    let (data, file) = (cluster.path("data"), cluster.path("q.toml"));
    fs::write(&file, "feature_level_max = 12\n").unwrap();
    let agent = |args: &[&str]| dev_agent(&cluster, "a", &[&["--data", data.to_str().unwrap()], args].concat());
    let mut from_variable = agent(&[]);
    from_variable.env("QUORATE_FEATURE_LEVEL_MAX", "12");
    for mut agent in
        [agent(&["--feature-level-max", "12"]), from_variable, agent(&["--config", file.to_str().unwrap()])]
    {
        let refused = CommandOutput::run(&mut agent);
        assert!(refused.one_error(78).contains("at least 13, not 12"), "{}", refused.err);
        assert!(!data.exists());
    }
}

/// Log level names from syslog, Serf, Consul and Python are accepted. An unknown name is rejected, because it would
/// silence the log.
#[test]
fn log_level_aliases_are_accepted_and_typos_rejected() {
    let mut cluster = Cluster::new();
    let data = cluster.path("open");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let data = data.to_str().unwrap();
    for (i, level) in ["warning", "notice"].into_iter().enumerate() {
        let agent = dev_agent(&cluster, "a", &["--data", data, "--log", level]);
        cluster.spawn("a", agent).unwrap();
        // The warning about the directory's permissions shows that warnings are logged.
        cluster.stop("a");
        let warned = cluster.log("a").lines().filter(|line| line.contains(" WARN ") && line.contains("0755")).count();
        assert_eq!(warned, i + 1, "--log {level}: {}", cluster.log("a"));
    }
    // An empty level, as from `--log "$LEVEL"` with the variable unset, must not hide warnings.
    let agent = dev_agent(&cluster, "a", &["--data", data, "--log", ""]);
    cluster.spawn("a", agent).unwrap();
    cluster.wait_log("a", &[" INFO ", "listens on"]);
    cluster.stop("a");
    let refused = CommandOutput::run(&mut dev_agent(&cluster, "a", &["--data", data, "--log", "inof"]));
    assert!(refused.one_error(78).contains("did you mean info?"), "{}", refused.err);
}

/// A comma in a tag value is escaped as `\,`, both when tagging an agent and in the `--tag` filter of `members`. A
/// command that inherits the agent's own `QUORATE_TAG` variable does not apply it as a filter.
#[test]
fn commas_in_tags_can_be_escaped_and_inherited_tag_variable_does_not_filter_members() {
    let mut cluster = Cluster::new();
    let tags = r"zone=a,note=one\, two";
    let mut first = dev_agent(&cluster, "a", &[]);
    first.env("QUORATE_TAG", tags);
    cluster.spawn("a", first).unwrap();
    let second = dev_agent(&cluster, "b", &["--join", &cluster.addr("a").to_string(), "--tag", "zone=b"]);
    cluster.spawn("b", second).unwrap();
    cluster.run(&["members", "--wait", "alive=2", "--timeout", "50s"]).ok();

    let member_names = |output: &CommandOutput| {
        let all = output.json()["members"].as_array().unwrap().clone();
        all.iter().map(|member| member["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let run_members = |args: &[&str], variable: Option<&str>| {
        let mut command = cluster.command(&[&["members", "--format", "json"][..], args].concat());
        CommandOutput::run(command.envs(variable.map(|value| ("QUORATE_TAG", value))))
    };
    assert_eq!(member_names(&run_members(&["--tag", r"note=one\, two"], None)), ["a"]);
    assert_eq!(member_names(&run_members(&["--tag", tags], None)), ["a"]);
    assert_eq!(member_names(&run_members(&[], Some(tags))), ["a", "b"], "as `docker exec` runs it");
    assert_eq!(member_names(&run_members(&["--tag", tags], Some(tags))), ["a"], "what is typed chooses");
    assert_eq!(member_names(&run_members(&[], Some("zone=b"))), ["b"], "another value is no agent's");
}

/// `docker run --env-file` leaves the quotes in variable values, and commands run with `docker exec` inherit these
/// variables. Both the agent and such commands must accept the quoted values.
#[test]
fn quoted_docker_env_file_variables_are_accepted() {
    let mut cluster = Cluster::new();
    let data = cluster.path("volume");
    let (certs, volume) = (format!("\"{}\"", cluster.certs("n1").display()), format!("'{}'", data.display()));
    let addr = cluster.reserve_addr();
    let (bind, join) = (format!("\"{addr}\""), format!("\"{addr}, {addr},\""));
    let variables = [
        ("QUORATE_BIND", &*bind),
        ("QUORATE_NAME", "\"n1\""),
        ("QUORATE_CERTS", &*certs),
        ("QUORATE_DATA", &*volume),
        ("QUORATE_JOIN", &*join),
        ("QUORATE_BOOTSTRAP", " 'true'"),
        ("QUORATE_EXPECT", "\"\""),
        ("QUORATE_LOG", "\"notice\""),
        ("QUORATE_LOG_FORMAT", "\"TEXT\""),
        ("QUORATE_PROFILE", "LAN "),
        ("QUORATE_TAG", "\"zone=a\""),
        ("QUORATE_FORMAT", "\"json\""),
        ("QUORATE_TIMEOUT", "\"50s\""),
    ];
    let mut agent = cluster.command(&["agent"]);
    agent.envs(variables);
    cluster.spawn("n1", agent).unwrap();
    assert!(data.join("log").is_dir());
    let run = |args: &[&str]| CommandOutput::run(cluster.command(args).envs(variables));
    assert_eq!(run(&["append", "x"]).json()["first"], 0);
    assert_eq!(run(&["members"]).json()["members"][0]["tags"]["zone"], "a");
    assert_eq!(run(&["doctor"]).json()["agent"], "n1");
}

#[test]
fn config_file_may_be_utf16_but_not_malformed() {
    let mut cluster = Cluster::new();
    let text = "# für alle\r\nname = \"a\"\r\ndev = true\r\nbind = \"127.0.0.1:0\"\r\n";
    let file = cluster.path("q.toml");
    let agent = |cluster: &Cluster, file: &Path| cluster.command(&["agent", "--config", file.to_str().unwrap()]);
    let latin: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
    let utf16: Vec<u8> = "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    fs::write(&file, latin).unwrap();
    let refused = CommandOutput::run(&mut agent(&cluster, &file));
    assert!(refused.one_error(78).contains("line 1 is not UTF-8") && refused.err.contains("iconv"), "{}", refused.err);
    fs::write(&file, utf16).unwrap();
    let command = agent(&cluster, &file);
    cluster.spawn("a", command).unwrap();
}

/// Settings without effect cause a warning at the start and on SIGHUP. Flags, equal values and settings that the file
/// omits cause none, and no warning shows a value.
#[test]
fn agent_logs_data_directory_and_warns_about_settings_without_effect() {
    let mut cluster = Cluster::new();
    let (file, data) = (cluster.path("q.toml"), cluster.path("used"));
    let settings = "name = 'b'\ndata = 'unused'\nlog = 'info'\ngossip_profile = 'lan'\nexpect = 0\n";
    fs::write(&file, format!("{settings}[tags]\nrack = 'r1'\napi = 'secret'\n")).unwrap();
    let mut agent = dev_agent(&cluster, "a", &["--config", file.to_str().unwrap()]);
    agent.env("QUORATE_DATA", &data).env("QUORATE_LOG", "info,h2=off").env("QUORATE_PROFILE", "local");
    agent.env("QUORATE_NAME", "c").env("QUORATE_EXPECT", "0").env("QUORATE_SHARD_REPLICAS_MAX", "8");
    agent.env("QUORATE_TOKN", "secret").env("QUORATE_JOIN", "");
    cluster.spawn("a", agent).unwrap();
    cluster.wait_log("a", &["listens on"]);
    let log = cluster.log("a");
    for expected in [
        &format!("the data directory is {}", data.display()),
        "QUORATE_DATA overrides `data`",
        "QUORATE_LOG overrides `log`",
        "QUORATE_PROFILE overrides `profile`",
        "QUORATE_TOKN is ignored; did you mean QUORATE_TOKEN?",
        "the tag `api` is named like a setting",
    ] {
        assert!(log.contains(expected), "{expected}: {log}");
    }
    assert!(log.matches("WARN quorate::cli::agent").count() == 5 && !log.contains("secret"), "{log}");

    let service = "[[service]]\nname = 'web'\naddress = ':80'\nttl = '1h'\n[service.tags]\nkafka = '9092'\n";
    fs::write(&file, format!("{settings}heartbeat_ms = 60\n{service}")).unwrap();
    cluster.signal("a", "HUP");
    cluster.wait_log("a", &["SIGHUP: the log level stays"]);
    let log = cluster.log("a");
    assert!(log.contains("the tag `kafka` is named like a setting"), "{log}");
    let pending = log.lines().filter(|line| line.contains("only after a restart"));
    assert_eq!(pending.filter_map(|line| line.split('`').nth(1)).collect::<Vec<_>>(), ["heartbeat_ms"]);
}
