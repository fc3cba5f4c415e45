//! The commands for leases, spread reads, resumed views and stopped machines.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::museum::directories::nested::LastEven;
use crate::museum::programs::Program;
use quorate_certs::Role;
use std::fs;
use std::time::Duration;

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    program.bootstrap(cluster, &["n1"]);
    let (addr, certs) = (cluster.addr("n1").to_string(), cluster.client_certs("admin", Role::Admin));
    let at = ["--addr", &addr, "--certs", certs.to_str().unwrap()];

    recorder.run(0, "autopilot config --set replace_urgent_after=3m", &at);
    recorder.run(0, "status --ready", &at);
    recorder.run(0, "append one --stream orders", &at);
    recorder.run(0, "tail --spread", &at);
    recorder.run(0, "consume mailer -o start -n 1 --lease 1h --spread", &at);
    recorder.run(2, "consume mailer --lease 1s", &at);
    recorder.run(0, "kv put colour blue", &at);
    recorder.run(0, "kv watch -o start -n 1 --spread", &at);
    recorder.run(0, "view sqlite --url DIR/view.db --name orders --stream orders --until-end", &at);
    recorder.run(0, "view sqlite --url DIR/view.db --name orders --stream orders --resume", &at);
    recorder.run(0, "token create api dashboard --role read", &at);
    recorder.run(0, "token list", &at);
    let revoked = cluster.client_certs("revoked", Role::Read);
    recorder.run(0, "revoke --yes --cert", &[&[revoked.to_str().unwrap()], &at[..]].concat());

    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    let _lock = cluster.block_on(client.lock("job", Duration::from_hours(1))).unwrap();
    recorder.run(0, "unlock job --dry-run", &at);
    recorder.run(0, "unlock job --yes", &at);
    recorder.run(8, "unlock job --yes", &at);

    let machine = cluster.block_on(async { client.machine::<LastEven>("stopped").await }).unwrap();
    cluster.block_on(machine.submit(&-1)).unwrap_err();
    wait_until("the stop is reported", || cluster.block_on(client.machine_info("stopped")).unwrap()?.stopped);
    recorder.run(0, "machine show stopped", &at);
    recorder.results
}
