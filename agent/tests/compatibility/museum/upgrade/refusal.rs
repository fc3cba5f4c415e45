//! The release before the latest is refused with a message that names the remedy. `.ci/upgrade --refusal` runs these tests.

use crate::harness::cluster::{Cluster, wait_until};
use crate::museum::programs::{current_build, unsupported};

#[test]
#[ignore = "needs QUORATE_UNSUPPORTED_BINARY"]
fn unsupported_agent_is_refused_in_both_directions() {
    for is_old_dialing in [true, false] {
        let mut cluster = Cluster::new();
        let (old, new) = (unsupported(&cluster), current_build(&cluster));
        let mut agents = [("new", &new), ("old", &old)];
        agents.rotate_left(usize::from(!is_old_dialing));
        let [(first, first_program), (second, second_program)] = agents;
        first_program.start(&mut cluster, first, "127.0.0.1:0", &["--bootstrap"]).unwrap();
        let seed = cluster.addr(first).to_string();
        second_program.start(&mut cluster, second, "127.0.0.1:0", &["--join", &seed]).unwrap();

        let refusal = cluster.wait_log(second, &["feature level", "upgrade them together"]);
        assert_eq!(cluster.members("new").unwrap().len(), 1);
        println!("figure: the {second} agent logs: {refusal}");
        if is_old_dialing {
            wait_until("its status has the refusal", || {
                let status = old.run(&cluster, "old", &["status", "--format", "json"]);
                status.out.contains("this program supports only").then_some(())
            });
        }
    }
}

#[test]
#[ignore = "needs QUORATE_UNSUPPORTED_BINARY"]
fn unsupported_client_is_refused() {
    let cluster = Cluster::of(1);
    let refused = unsupported(&cluster).run(&cluster, "n1", &["append", "x", "--timeout", "5s"]);
    assert!(
        refused.code != 0 && refused.err.contains("older than 0.1.5") && refused.err.contains("upgrade"),
        "{}",
        refused.err
    );
    assert_eq!(cluster.block_on(cluster.client("n1").barrier()), Ok(0));
    println!("figure: the old client exits with {}: {}", refused.code, refused.err.replace('\n', " "));
}

#[test]
#[ignore = "needs QUORATE_UNSUPPORTED_BINARY"]
fn current_client_refuses_unsupported_agent() {
    let mut cluster = Cluster::new();
    unsupported(&cluster).start(&mut cluster, "n1", "127.0.0.1:0", &["--bootstrap"]).unwrap();
    let refused = cluster.run_via("n1", &["append", "x", "--timeout", "5s"]);
    assert!(refused.code != 0 && refused.err.contains("upgrade"), "{}", refused.err);
    println!("figure: the new client exits with {}: {}", refused.code, refused.err.replace('\n', " "));
}
