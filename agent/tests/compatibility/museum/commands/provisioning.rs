//! The commands for cluster tokens, joining, reloading, rebuilding and the settings of topics.

use super::{CommandRecorder, CommandResult};
use crate::harness::cluster::Cluster;
use crate::museum::programs::Program;
use std::fs;

/// Runs each command at least once, and provokes the exit codes that scripts check.
pub(super) fn commands(cluster: &mut Cluster, program: &Program) -> Vec<CommandResult> {
    let dir = cluster.path("typed");
    fs::create_dir(&dir).unwrap();
    let mut recorder = CommandRecorder { program, dir, results: Vec::new() };
    let mut tokens = String::new();
    for line in ["token generate", "token generate --light"] {
        recorder.run(0, line, &[]);
        tokens.extend([recorder.results.last().unwrap().out[0]["token"].as_str().unwrap(), "\n"]);
    }
    let token_file = recorder.dir.join("tokens");
    fs::write(&token_file, &tokens).unwrap();
    let light_file = recorder.dir.join("light");
    fs::write(&light_file, tokens.lines().last().unwrap()).unwrap();

    let mut server = program.bare_command(&["agent", "--expect", "1", "--name", "n1", "--bind", "127.0.0.1:0"]);
    server.arg("--data").arg(cluster.data("n1")).arg("--token-file").arg(token_file);
    cluster.spawn("n1", server).unwrap();
    let at = ["--agent", "n1"];
    recorder.run(0, "members --wait leader", &at);
    recorder.run(0, "token add --token-file DIR/tokens", &at);
    let addr = cluster.addr("n1").to_string();
    let mut light = program.bare_command(&["agent", "--name", "web", "--bind", "127.0.0.1:0", "--join", &addr]);
    light.arg("--data").arg(cluster.data("web")).arg("--token-file").arg(light_file);
    cluster.spawn("web", light).unwrap();

    for line in [
        "members --wait web=light",
        "token list",
        "reload",
        "topic create prices --shards 1 --compact",
        "topic alter prices --min-lag 1s --max-lag 1d --tombstone-retention 1h",
        "rebuild n1 --dry-run",
    ] {
        recorder.run(0, line, &at);
    }
    recorder.run(8, "topic alter none --min-lag 1s", &at);
    recorder.run(0, "join", &[&cluster.addr("web").to_string(), at[0], at[1]]);
    recorder.results
}
