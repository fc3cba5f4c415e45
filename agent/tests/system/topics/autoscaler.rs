//! Tests `examples/termination-hook`, with which an autoscaler replaces all machines of a cluster.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::environment;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::topics::fixture::{append, create_topic, values};
use crate::topics::keyed_load::KeyedLoad;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

/// Builds the command that runs the hook on the machine of the agent `name`.
fn hook(cluster: &Cluster, name: &str, timeout: Duration) -> Command {
    let quorate = cluster.command(&[]);
    let programs = Path::new(quorate.get_program()).parent().unwrap();
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/termination-hook"));
    environment::copy(&quorate, &mut command);
    command.env("PATH", format!("{}:{}", programs.display(), env::var("PATH").unwrap())).env("QUORATE_AGENT", name);
    command.arg(timeout.as_secs().to_string()).arg(cluster.data(name));
    command
}

/// Three new machines start, and the three old ones are terminated at once. With `QUORATE_TERMINATION_SECONDS`, they are
/// terminated that far apart, the autopilot has its default settings, and the new machines are replaced in turn.
#[test]
fn termination_hook_replaces_all_machines_under_load() {
    let pace = env::var("QUORATE_TERMINATION_SECONDS").ok().map(|secs| Duration::from_secs(secs.parse().unwrap()));
    let mut cluster = OwnCluster::of(3);
    if pace.is_none() {
        cluster.retry_on("n1", &["autopilot", "config", "--set", "stabilization=100ms"]);
    }
    append(&cluster, &cluster.client("n1"), "first");
    for round in 1..=if pace.is_some() { 2 } else { 1 } {
        let (old, new) = (cluster.running(), [1, 2, 3].map(|number| format!("n{}", 3 * round + number)));
        let topic = create_topic(&cluster, &format!("t{round}"), 2).name;
        new.iter().for_each(|name| cluster.add(name, &[]));
        cluster.wait_group(5, 1);
        let client = cluster.pinned_with_timeout(&new[0], WAIT_TIMEOUT);
        let topic = wait_until("the topic is found", || cluster.block_on(client.topic(&topic)).ok());
        let load = cluster.block_on(async { KeyedLoad::start(topic, Duration::from_millis(200)) });
        thread::scope(|scope| {
            for name in &old {
                let (mut command, started) = (hook(&cluster, name, WAIT_TIMEOUT), Instant::now());
                scope.spawn(move || {
                    CommandOutput::run(&mut command).ok();
                    println!("figure: {name} has left after {:?}", started.elapsed());
                });
                thread::sleep(pace.unwrap_or_default());
            }
        });
        for name in &old {
            assert_eq!(cluster.wait_exit(name), 0);
            CommandOutput::run(&mut hook(&cluster, name, Duration::ZERO)).ok();
        }
        assert_eq!(CommandOutput::run(&mut hook(&cluster, &new[0], Duration::ZERO)).code, 1);

        cluster.wait_status(&new[0], "the new agents tolerate a failure", |it| it.voters == new && it.tolerates == 1);
        wait_until("each shard tolerates a failure", || {
            let topics = cluster.block_on(client.topics()).ok()?;
            topics.iter().flat_map(|topic| &topic.shards).all(|it| it.voters == new && it.tolerates == 1).then_some(())
        });
        let verdict = cluster.block_on(load.finish()).unwrap();
        println!("figure: {verdict:?}");
        assert!(verdict.is_clean(), "{verdict:?}");
        assert_eq!(values(&cluster, &client), ["first"]);
    }
    // Only an agent that has the signing key can admit another.
    cluster.add("last", &[]);
}
