//! Topics in a cluster that is upgraded from a release, and the released clients of that cluster.

use super::{level, replace, supported_level};
use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::programs::{current_build, released};
use quorate::node::level::FEATURE_LEVEL;

#[test]
fn topics_need_all_agents_upgraded_and_released_clients_use_the_main_log() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let (new, names) = (current_build(&cluster), ["n1", "n2", "n3"]);
    old.bootstrap(&mut cluster, &names);
    if supported_level(&cluster, "n1") >= 8 {
        return println!("not tried: this release has topics already");
    }
    let create = ["topic", "create", "t", "--shards", "3", "--timeout", "60s"];
    for name in names {
        // The older agent is the one that is asked, the leader, or a third one.
        for asked in names {
            let refused = new.run(&cluster, asked, &create);
            assert_eq!(refused.code, 10, "at {asked}, before {name} is upgraded: {}", refused.err);
            assert!(!cluster.data(asked).join("catalog").exists());
        }
        replace(&mut cluster, name, &new, &["--event-handler", "query:who=echo $SERF_SELF_NAME"]);
    }
    wait_until("the level is raised", || (level(&cluster) == u64::from(FEATURE_LEVEL)).then_some(()));
    new.run(&cluster, "n1", &create).ok();
    new.run(&cluster, "n1", &["append", "in a shard", "--topic", "t", "--timeout", "60s"]).ok();

    for (offset, name) in names.into_iter().enumerate() {
        let run = |args: &[&str]| old.run(&cluster, name, &[args, &["--format", "json", "--timeout", "60s"]].concat());
        assert_eq!(run(&["append", name]).json()["first"], offset);
        let records = crate::museum::shape::lines(run(&["tail", "--read", "linear"]).ok());
        assert_eq!(
            records.iter().map(|record| &record["value"]).collect::<Vec<_>>(),
            names[..=offset].iter().collect::<Vec<_>>()
        );
        assert_eq!(run(&["status"]).json()["log"]["next"], offset + 1);
        assert_eq!(run(&["members"]).json()["members"].as_array().unwrap().len(), 3);
        run(&["autopilot", "state"]).ok();
        assert!([0, 9].contains(&run(&["doctor"]).code));
    }
    // The first release has no queries.
    if old.bare_command(&["query", "--help"]).output().unwrap().status.success() {
        assert_eq!(old.run(&cluster, "n1", &["query", "who", "--member", "n2", "--timeout", "60s"]).ok(), "n2  n2\n");
    }
    println!("figure: topics are refused until the last agent is upgraded; released clients then use the main log");
}
