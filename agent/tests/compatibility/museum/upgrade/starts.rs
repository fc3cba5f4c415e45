//! A rollback leaves gaps in the records of starts, for which no agent may be refused.

use super::{CAPPED, replace};
use crate::harness::cluster::Cluster;
use crate::museum::programs::{current_build, released};

#[test]
fn no_agent_is_refused_after_a_rollback_and_a_second_upgrade() {
    let mut cluster = Cluster::new();
    let Some(old) = released(&cluster) else { return };
    let new = current_build(&cluster);
    let names = ["n1", "n2", "n3"];
    old.bootstrap(&mut cluster, &names);

    for (program, args) in [(&new, &CAPPED[..]), (&old, &[]), (&new, &CAPPED), (&new, &[])] {
        for name in names {
            replace(&mut cluster, name, program, args);
            let is_connected = |member: &quorate::client::Member| member.name == name || member.rtt_ms.is_some();
            cluster.wait_member(name, "both peers", |all| all.len() == 3 && all.iter().all(is_connected));
            cluster.wait_group(3, 0);
        }
    }
    new.run(&cluster, "n1", &["append", "x", "--timeout", "60s"]).ok();
    for name in names {
        let log = cluster.log(name);
        assert!(!log.contains("is a copy") && !log.contains("is damaged"), "{name}: {log}");
    }
}
