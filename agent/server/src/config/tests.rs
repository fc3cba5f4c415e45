//! Tests for the parsing and validation of `config.toml`.

use super::*;
use std::fs;

fn parse_error(text: &str) -> String {
    Config::parse(text, "q.toml").unwrap_err().to_string()
}

#[test]
fn sample_config_lists_every_key_and_equals_defaults() {
    let sample = include_str!("../../../../config.toml");
    assert_eq!(Config::parse(sample, "config.toml").unwrap(), Config::default());
    let settings =
        sample.lines().filter_map(|line| line.strip_prefix('#')).filter(|line| line.starts_with(char::is_alphabetic));
    let settings: Vec<&str> = settings.collect();
    assert_eq!(keys::set_in(&settings.join("\n")), keys::all().collect::<Vec<_>>());
    Config::parse(&settings.join("\n"), "config.toml").unwrap();
    for line in settings {
        let alone = Config::parse(line, "config.toml").unwrap();
        assert_eq!(alone != Config::default(), line.ends_with("# example"), "{line}");
        assert_eq!(Config::parse(&format!("{sample}{line}\n"), "config.toml"), Ok(alone), "appended: {line}");
    }
    assert_eq!(Config::parse(&format!("{sample}[tags]\nrack = 'r1'"), "config.toml").unwrap().tags["rack"], "r1");
}

#[test]
fn setting_below_table_is_rejected_with_advice_to_move_it() {
    let service = "[[service]]\nname = 'web'\naddress = ':80'";
    for table in ["[tags] # mine\na = 'b'\n", "[[handler]]\r\non = '*'\r\ncommand = 'true'\r", service] {
        for setting in ["heartbeat_ms = 60", "init = true", "join = ['a:1']"] {
            let message = parse_error(&format!("{table}\n{setting}\n"));
            assert!(message.contains("line 4") && message.ends_with("above the first table"), "{message}");
        }
    }
    assert!(parse_error(&format!("{service}\nhttp = /health")).contains("quotes"));
    assert!(parse_error(&format!("{service}\nhttp = '127.0.0.1:7380'")).contains("is no path"));
}

#[test]
fn unknown_key_error_names_file_line_and_closest_key() {
    let message = parse_error("bootstrap = true\nadvertize = \"h:1\"\n");
    assert_eq!(message, "q.toml line 2 (there is no key \"advertize\"); did you mean advertise?");
    assert!(parse_error("log-format = \"json\"").contains("did you mean log_format?"));
    assert!(parse_error("completely_else = 1").contains("valid keys are advertise, api"));
    assert!(parse_error("\"\\u001b[2J\" = 1").contains("\\u{1b}[2J"));
}

#[test]
fn type_and_syntax_errors_report_line_number() {
    for (text, line) in [("\nbind = 3", "line 2"), ("bind = ", "line 1"), ("\n\n[tags\n", "line 3")] {
        let message = parse_error(text);
        assert!(message.contains(line), "{message}");
        assert!(!message.contains('\n'), "{message}");
    }
}

#[test]
fn values_at_limit_are_accepted_and_beyond_limit_rejected() {
    for (good, past) in [
        ("record_bytes_max = 1", "record_bytes_max = 0"),
        ("record_bytes_max = 4194304", "record_bytes_max = 4194305"),
        ("cert_ttl = \"10s\"", "cert_ttl = \"9s\""),
        ("heartbeat_ms = 5", "heartbeat_ms = 4"),
        ("election_timeout_ms_min = 150", "election_timeout_ms_min = 149"),
        ("election_timeout_ms_max = 251", "election_timeout_ms_max = 250"),
        ("election_timeout_ms_max = 60000", "election_timeout_ms_max = 60001"),
        ("voters_target = 7", "voters_target = 9"),
        ("scrub_mib_per_second = 4096", "scrub_mib_per_second = 4097"),
        ("scrub_mib_per_second = 0", "scrub_mib_per_second = -1"),
        ("voters_target = 1", "voters_target = 2"),
        ("disk_reserve_bytes = 0", "disk_reserve_bytes = -1"),
        ("shard_replicas_max = 4096", "shard_replicas_max = 4097"),
        ("shard_replicas_max = 0", "shard_replicas_max = -1"),
        ("feature_level_max = 13", "feature_level_max = 12"),
        ("disk_reserve_bytes = 1099511627776", "disk_reserve_bytes = 1099511627777"),
        ("name = \"a\"", "name = \"A\""),
        ("advertise = \"h:1\"", "advertise = \"h.example\""),
        ("advertise = \"10.0.0.0/32\"", "advertise = \"10.0.0.0/33\""),
        ("advertise = \"eth0\"\nbind = \"eth0:1\"", "advertise = \"eth0\"\nbind = \"eth0:0\""),
        ("advertise = \"1.2.3.4:1\"", "advertise = \"0.0.0.0:1\""),
        ("join = [\"[::1]:1\"]", "join = [\"::1:1\"]"),
        ("bind = \"[fe80::1%1]:1\"", "bind = \"[fe80::1]:1\""),
        ("log_format = \"JSON\"", "log_format = \"xml\""),
        ("profile = \"Wan\"", "profile = \"moon\""),
        ("tags = { a = \"1\" }", "tags = { \"a b\" = \"1\" }"),
    ] {
        assert!(Config::parse(good, "q").is_ok(), "{good}: {:?}", Config::parse(good, "q"));
        assert!(Config::parse(past, "q").is_err(), "{past}");
    }
}

#[test]
fn light_agent_cannot_create_a_cluster() {
    assert!(Config::parse("light = true\njoin = 'a:1'", "q.toml").unwrap().light);
    for (key, value) in [("init", "true"), ("bootstrap", "true"), ("expect", "3"), ("dev", "true")] {
        let message = parse_error(&format!("light = true\n{key} = {value}"));
        assert!(message.contains(&format!("line 1: light (it cannot be used together with --{key})")), "{message}");
    }
}

#[test]
fn loopback_advertise_with_remote_seed_is_rejected() {
    let config = |advertise: Option<&str>, bind: &str, seed: &str| Config {
        advertise: advertise.map(str::to_owned),
        bind: bind.parse().unwrap(),
        join: vec![seed.into()],
        ..Config::default()
    };
    for unreachable in [
        config(Some("127.0.0.1:1"), "[::]:1", "10.0.0.1:1"),
        config(Some("localhost:1"), "[::]:1", "db.example:1"),
        config(None, "[::1]:1", "10.0.0.1:1"),
    ] {
        let message = unreachable.reject_loopback_advertise().unwrap_err().to_string();
        assert!(message.contains("loopback"), "{message}");
    }
    for fine in [
        config(Some("127.0.0.1:1"), "[::]:1", "127.0.0.2:1"),
        config(None, "[::]:1", "10.0.0.1:1"),
        config(None, "127.0.0.1:1", "localhost:2"),
        config(None, "127.0.0.1:1", "LOCALHOST:2"),
    ] {
        assert_eq!(fine.reject_loopback_advertise(), Ok(()));
    }
}

#[test]
fn profile_accepts_legacy_gossip_profile_key() {
    assert_eq!(Config::default().profile, GossipProfile::Lan);
    for (word, profile) in [("local", GossipProfile::Local), ("lan", GossipProfile::Lan), ("wan", GossipProfile::Wan)] {
        for key in ["profile", "gossip_profile"] {
            assert_eq!(Config::parse(&format!("{key} = \"{word}\""), "q.toml").unwrap().profile, profile);
        }
    }
    assert!(parse_error("profile = \"moon\"").contains("q.toml line 1"), "{}", parse_error("profile = \"moon\""));
    assert!(parse_error("profil = \"lan\"").contains("did you mean profile?"));
}

const SERVICE: &str = "[[service]]\nname = 'web'\naddress = ':80'";
const HANDLER: &str = "[[handler]]\ncommand = 'true'";

#[test]
fn advised_line_is_accepted_and_has_the_intended_meaning() {
    let check = format!("{SERVICE}\n[[service.check]]\ntcp = ':81'");
    let meta = format!("{SERVICE}\n[service.meta]");
    for (before, mistake, meant) in [
        ("", "name = “n1”  # it's mine", "name = 'n1'"),
        ("", "name: n1", "name = 'n1'"),
        ("", "data = /var/lib/quorate", "data = '/var/lib/quorate'"),
        ("", "bind = 7000", "bind = '[::]:7000'"),
        ("", "bind = [::1]:7000", "bind = '[::1]:7000'"),
        ("", "join = [\"a:1\", b:1]", "join = ['a:1', 'b:1']"),
        ("", "expect = \"3\"", "expect = 3"),
        ("", "expect: 3", "expect = 3"),
        ("", "feature_level_max = '13'", "feature_level_max = 13"),
        ("", "election_timeout_ms_max = 2s", "election_timeout_ms_max = 2000"),
        ("", "cert_ttl = 90", "cert_ttl = '90d'"),
        ("", "bootstrap = yes", "bootstrap = true"),
        ("", "dev: False", "dev = false"),
        ("", "tags = 'rack=a, zone=b'", "tags = { rack = 'a', zone = 'b' }"),
        ("[tags]", "version = 1.10", "version = '1.10'"),
        ("", "log = debug // for now", "log = 'debug'"),
        ("[[handler]]", "command = [ -e /a ]", "command = '[ -e /a ]'"),
        ("[[handler]]", "command = echo a#b # c", "command = 'echo a#b'"),
        (HANDLER, "timeout = 90", "timeout = '90s'"),
        (HANDLER, "parallel = yes", "parallel = true"),
        (HANDLER, "on = ['member-join', 'user']", "on = 'member-join,user'"),
        (SERVICE, "tags = ['main', 'a=b,c']", "labels = ['main', 'a=b,c']"),
        (SERVICE, "tags = 'role=main'", "tags = { role = 'main' }"),
        (SERVICE, "labels = main", "labels = ['main']"),
        (SERVICE, "failures = '3'", "failures = 3"),
        (SERVICE, "ttl = 30", "ttl = '30s'"),
        (SERVICE, "id = 7", "id = '7'"),
        ("[[service]]\nname = 'web'", "address = 8080", "address = ':8080'"),
        ("[[service]]\nname = 'web'", "port = 8080", "address = ':8080'"),
        (check.as_str(), "interval = 10", "every = '10s'"),
        (meta.as_str(), "build = 12", "build = '12'"),
    ] {
        let parse = |line: &str| Config::parse(&format!("{before}\n{line}\n"), "q.toml");
        let error = parse(mistake).unwrap_err();
        let advised = error.next.strip_prefix("write ").unwrap_or_else(|| panic!("{mistake}: {error}"));
        assert_eq!(parse(advised), Ok(parse(meant).unwrap()), "{mistake}: {error}");
    }
}

#[test]
fn service_in_the_style_of_consul_is_corrected_step_by_step() {
    let mut text = "[service]\nname = 'db'\naddress = '10.0.0.7'\nport = 5432".to_owned();
    for (old, advice) in
        [("[service]", "write "), ("address = '10.0.0.7'\nport = 5432", "replace this line and the address with ")]
    {
        text = text.replace(old, parse_error(&text).split_once(advice).unwrap().1);
    }
    assert_eq!(Config::parse(&text, "q.toml").unwrap().service[0].address, "10.0.0.7:5432");
}

#[test]
fn no_line_is_advised_if_it_would_be_refused_or_mean_something_else() {
    for (before, mistake) in [
        ("", "name = "),
        ("", "expect = '2'"),
        ("", "profile = moon"),
        ("", "cert_ttl = 3600"),
        ("", "tags = 'a=b c=d'"),
        ("", "certs = false"),
        ("", "log = false"),
        (HANDLER, "timeout = 5000"),
        ("expect = 3", "expect = 3"),
        (HANDLER, "name = 'deploy'"),
        ("[[handler]]", "command = ['echo', 'a']"),
        (SERVICE, "weight = 3"),
        (SERVICE, "tags = [\n'main']"),
    ] {
        let message = parse_error(&format!("{before}\n{mistake}\n"));
        assert!(message.contains("; correct the line"), "{mistake}: {message}");
    }
}

#[test]
fn host_name_gives_a_valid_agent_name_or_none() {
    for (host, name) in [("db1.example.com", "db1"), ("Web_01", "web-01"), ("_a b_.lan", "a-b"), ("a--b", "a--b")] {
        assert_eq!(options::name_of_host(host).as_deref(), Some(name));
        assert_eq!(limits::check_name(name), Ok(()));
    }
    for host in ["", "_", "(none)", "сервер1", &"a".repeat(64)] {
        assert_eq!(options::name_of_host(host), None, "{host}");
    }
}

#[test]
fn interface_in_a_file_fills_its_own_field_and_survives_serialization() {
    let config = Config::parse("bind = 'eth0:7000'\nadvertise = '10.0.0.0/8'", "q.toml").unwrap();
    let (bind_interface, advertise_interface) = (Some("eth0:7000".into()), Some("10.0.0.0/8".into()));
    assert_eq!(config, Config { bind_interface, advertise_interface, ..Config::default() });
    assert_eq!(keys::changed(&Config::default(), &config), ["advertise", "bind"]);
    assert_eq!(Config::parse(&toml::to_string(&config).unwrap(), "q.toml"), Ok(config));
    assert_eq!(Config::parse("advertise = 'eth0:7000'", "q.toml").unwrap().advertise.as_deref(), Some("eth0:7000"));
    assert!(parse_error("\nbind = '10.0/8'").starts_with("q.toml line 2: bind ("));
}

#[test]
fn subnets_and_hosts_without_a_port_become_addresses() {
    let config = Config {
        bind_interface: Some("127.0.0.0/24:7000".into()),
        advertise_interface: Some("127.0.0.1/32".into()),
        join: vec!["localhost".into(), "srv:seeds".into()],
        ..Config::default()
    };
    let expected = "bind = '127.0.0.1:7000'\nadvertise = '127.0.0.1:7000'\njoin = 'localhost:7373 srv:seeds'";
    assert_eq!(config.with_addresses(), Config::parse(expected, "q.toml"));
    let both = Config { advertise: Some("a:1".into()), ..config };
    assert!(both.check().unwrap_err().message.contains("an address and an interface"));
}

/// Loads a directory with these files. Errors omit the path of the directory.
fn load_directory(files: &[(&str, &str)]) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    Config::load(dir.path()).map_err(|error| error.to_string().replace(&format!("{}/", dir.path().display()), ""))
}

#[test]
fn files_of_a_directory_add_services_handlers_and_tags_in_the_order_of_their_names() {
    let first = format!("heartbeat_ms = 100\nprofile = 'wan'\ntags = {{ a = '1', b = '2' }}\n{SERVICE}\n{HANDLER}");
    // Alone, the first file has too long a heartbeat.
    let second = "\u{feff}election_timeout_ms_min = 300\r\ngossip_profile = 'wan'\r\n[tags]\r\nb = '2'\r\nc = '3'\r\n";
    let third = "service = [{ name = 'db', address = ':1' }]\n[[handler]]\ncommand = 'false'";
    let skipped = [".#a.toml", "a.toml~", "a.toml.dpkg-old", "handler.sh"].map(|name| (name, "not TOML"));
    let files = [("c.toml", third), ("a.toml", &first), ("b.TOML", second), ("empty.toml", "")];
    let whole = format!(
        "heartbeat_ms = 100\nelection_timeout_ms_min = 300\nprofile = 'wan'\ntags = {{ a = '1', b = '2', c = '3' }}\n\
         {SERVICE}\n[[service]]\nname = 'db'\naddress = ':1'\n{HANDLER}\n[[handler]]\ncommand = 'false'"
    );
    assert_eq!(load_directory(&[files, skipped].concat()).unwrap(), Config::parse(&whole, "q.toml").unwrap());
    assert_eq!(load_directory(&[]), Ok(Config::default()));
}

#[test]
fn two_values_for_one_setting_are_an_error_that_names_both_files() {
    for (first, second, what) in [
        ("log = 'info'", "log = 'debug'", "`log`"),
        ("join = ['a']", "join = ['b']", "`join`"),
        ("profile = 'lan'", "gossip_profile = 'wan'", "`profile`"),
        ("bind = 'eth0'", "bind = ':7373'", "`bind`"),
        ("tags = { a = '1' }", "[tags]\na = '2'", "the tag \"a\""),
        (SERVICE, SERVICE, "the service \"web"),
    ] {
        let message = load_directory(&[("a.toml", first), ("b.toml", "init = false"), ("c.toml", second)]).unwrap_err();
        assert!(message.starts_with(&format!("a.toml and c.toml (both set {what}")), "{message}");
    }
}

#[test]
fn error_in_a_directory_names_the_file_and_the_line() {
    for (text, start) in [("\nlogg = 1", "b.toml line 2 ("), ("\nexpect = 3", "b.toml line 2: expect (")] {
        let message = load_directory(&[("a.toml", "bootstrap = true"), ("b.toml", text)]).unwrap_err();
        assert!(message.starts_with(start), "{message}");
    }
}

#[cfg(unix)]
#[test]
fn config_map_is_read_once_and_in_its_current_version() {
    use std::os::unix::fs::symlink;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    for (version, file, text) in [("..1", "old.toml", "log = 'warn'"), ("..2", "new.toml", HANDLER)] {
        fs::create_dir(path(version)).unwrap();
        fs::write(path(version).join(file), text).unwrap();
    }
    symlink("..1", path("..data")).unwrap();
    symlink("..data/old.toml", path("old.toml")).unwrap();
    assert_eq!(Config::load(dir.path()), Config::parse("log = 'warn'", "q.toml"));
    // Kubernetes replaces `..data` first, and the visible links afterwards.
    fs::remove_file(path("..data")).unwrap();
    symlink("..2", path("..data")).unwrap();
    assert_eq!(Config::load(dir.path()), Config::parse(HANDLER, "q.toml"));
    fs::write(path("extra.toml"), "log = 'warn'").unwrap();
    assert_eq!(Config::load(dir.path()), Config::parse(&format!("log = 'warn'\n{HANDLER}"), "q.toml"));
    // Elsewhere, a broken link must not silently drop its settings.
    fs::remove_file(path("..data")).unwrap();
    assert!(Config::load(dir.path()).unwrap_err().message.contains("old.toml"));
}
