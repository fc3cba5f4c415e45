//! A script of idempotent appends, trims, consumers, imports and backups. Each round reuses the idempotency keys, the
//! producer and the consumer of the previous round, whichever binary ran that.

use super::{RELEASED_LEVEL, level};
use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::museum::programs::{Program, current_build};
use crate::museum::shape::lines;
use serde_json::Value;

/// Number of lines by which the input of `append - --id` grows in each round.
const LINES: u64 = 3;

#[derive(Default)]
pub(super) struct Script {
    round: u64,
    /// The offset of the record that the first round appended with an idempotency key.
    first_order: Option<Value>,
}

impl Script {
    /// Runs one round of commands with the binary `program` through the agent `name`. Two of the commands export
    /// records to a file and import that file. The binary `other` then imports the same file again, and this second
    /// import must append nothing.
    pub(super) fn round(&mut self, cluster: &Cluster, name: &str, program: &Program, other: &Program) {
        let addr = cluster.addr(name).to_string();
        let run_with = |program: &Program, args: &str, input: &str| {
            let args: Vec<&str> = args.split(' ').chain(["--format", "json", "--timeout", "60s"]).collect();
            let output = CommandOutput::run_with_input(
                program.command(&addr, &args).current_dir(cluster.path("")),
                input.as_bytes(),
            );
            assert_eq!(output.code, 0, "{} {args:?} at {name}: {}", program.label, output.err);
            lines(&output.out)
        };
        let run = |args: &str| run_with(program, args, "");
        let values = |records: Vec<Value>| records.iter().map(|it| it["value"].as_u64().unwrap()).collect::<Vec<_>>();
        let round = self.round;
        self.round += 1;

        let offset = run(&format!("append {round} --id order-{round} --stream orders"))[0]["first"].clone();
        let repeated = run("append again --id order-0").remove(0);
        assert_eq!(&repeated["first"], self.first_order.get_or_insert(offset.clone()), "{repeated}");
        run(&format!("log trim --before {offset} --yes"));
        run(&format!("log keep --records {} --yes", 1_000_000 + round));
        run(&format!("stream keep feed --age 30d --records {} --yes", 1_000 + round));

        let input: String = (0..self.round * LINES).map(|n| format!("{n}\n")).collect();
        run_with(program, "append - --id feed --stream feed", &input);
        let new_lines: Vec<u64> = (round * LINES..self.round * LINES).collect();
        assert_eq!(values(run("tail --stream feed --read linear")), new_lines);
        assert_eq!(values(run("consume reader -o start --stream feed --until-end")), new_lines);

        run(&format!("export {round}.ndjson --stream orders"));
        for importer in [program, other] {
            run_with(importer, &format!("import {round}.ndjson"), "");
        }
        assert_eq!(values(run("tail --stream orders --read linear")), [round, round], "imported once");
        // The release cannot back up a log of a higher feature level.
        let current = current_build(cluster);
        let backer = if level(cluster) > RELEASED_LEVEL { &current } else { program };
        run_with(backer, &format!("backup {round}.backup"), "");
        run(&format!("facts set round {round}"));
    }
}
