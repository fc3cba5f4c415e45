//! Tests of `quorate topic`, and of `--topic` and `--shard` on the other commands.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use crate::topics::fixture::cluster_of;
use quorate::topics::shard_index;
use quorate_certs::Role;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Runs commands, given as words separated by spaces, through one agent.
struct Shell<'a> {
    cluster: &'a Cluster,
    via: &'a str,
}

impl Shell<'_> {
    fn command(&self, line: &str) -> Command {
        let words: Vec<&str> = line.split(' ').collect();
        self.cluster.command_via(self.via, &self.cluster.client_certs("admin", Role::Admin), &words)
    }

    #[track_caller]
    fn run(&self, line: &str) -> CommandOutput {
        self.pipe("", line)
    }

    #[track_caller]
    fn pipe(&self, input: &str, line: &str) -> CommandOutput {
        CommandOutput::run_with_input(&mut self.command(line), input.as_bytes())
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        self.run(&format!("--format json {line}")).json()
    }

    /// Asserts that the command exits with `code`, and that its error contains `text`.
    #[track_caller]
    fn fails(&self, line: &str, code: i32, text: &str) {
        let output = self.run(line);
        assert!(output.code == code && output.err.contains(text), "{line}: {} {}", output.code, output.err);
        assert_eq!(output.out, "", "{line}");
    }

    /// Returns the values that `tail` prints with `flags`.
    #[track_caller]
    fn values(&self, flags: &str) -> Vec<String> {
        self.run(&format!("tail --read linear --print %value\\n {flags}")).ok().lines().map(str::to_owned).collect()
    }

    #[track_caller]
    fn create(&self, name: &str, shards: u32) -> CommandOutput {
        self.run(&format!("--format json --timeout 60s topic create {name} --shards {shards}"))
    }

    /// Runs a command on a terminal and types `answer`. Returns `None` if the program `script` is missing.
    fn on_terminal(&self, line: &str, answer: &str) -> Option<CommandOutput> {
        if !Command::new("script").arg("--version").output().is_ok_and(|output| output.status.success()) {
            skip("script");
            return None;
        }
        let inner = self.command(line);
        let words = [inner.get_program()].into_iter().chain(inner.get_args());
        let words: Vec<String> = words.map(|word| format!("'{}'", word.display())).collect();
        let mut script = Command::new("script");
        script.args(["-qec", &words.join(" "), "/dev/null"]);
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => script.env(name, value),
                None => script.env_remove(name),
            };
        }
        Some(CommandOutput::run_with_input(&mut script, answer.as_bytes()))
    }
}

/// Returns a key of the shard with this index, in a topic with `shards` shards.
fn key_of(index: u32, shards: u32) -> String {
    (0..).map(|i| format!("k{i}")).find(|key| shard_index(key.as_bytes(), shards) == index).unwrap()
}

/// Returns the field `name` of each object in `rows`.
fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

#[test]
fn invalid_flags_are_refused_without_an_agent() {
    let cluster = Cluster::new();
    for (line, text) in [
        ("topic create Orders --shards 1", "a-z"),
        ("topic create orders", "--shards"),
        ("topic create orders --shards 0", "1 to 128"),
        ("topic create orders --shards 129", "1 to 128"),
        ("topic create orders --shards 1 --replicas 2", "3 or 5"),
        ("tail --shard one", "number of a shard"),
        ("tail --topic a/b", "a-z"),
        ("append x --key-separator :", "--key"),
        ("append - --key-separator : --key a", "only one"),
        ("append - --key-separator=", "one or more characters"),
        ("consume c --topic orders --take-over", "add --shard N"),
        ("machine list --topic orders", "add --shard N"),
        ("kv get a --topic orders", "add --shard N"),
        ("lock a --topic orders -- true", "add --shard N"),
        ("transfer --topic orders", "add --shard N"),
    ] {
        let output = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert!(output.code == 2 && output.err.contains(text), "{line}: {} {}", output.code, output.err);
    }
}

#[test]
fn commands_work_on_topics_and_shards() {
    let cluster = cluster_of(1);
    let shell = Shell { cluster: &cluster, via: "n1" };
    assert_eq!(shell.json("topic list"), json!({"v": 1, "topics": []}));
    topics_are_created_once_and_listed(&shell);
    appends_go_to_the_shard_of_their_key_or_id(&shell);
    lines_keep_their_order_by_key(&shell);
    reads_merge_shards_by_time(&shell);
    closed_pipe_ends_a_tail_but_not_an_append(&shell);
    one_log_commands_use_the_shard(&shell);
    retention_applies_to_each_shard(&shell);
    deletion_is_previewed_and_confirmed(&shell);
    assert_eq!(shell.values("--shard 0"), ["main"], "no command has touched the main log");
}

/// Creates `orders` with shards 1 to 3, and `clicks` with shards 4 and 5.
fn topics_are_created_once_and_listed(shell: &Shell<'_>) {
    let created = shell.create("orders", 3);
    assert_eq!(created.json(), json!({"v": 1, "name": "orders", "shards": [1, 2, 3], "replicas": 3, "created": true}));
    assert!(created.err.contains("fewer_replicas") && created.err.contains("only 1 replica"), "{}", created.err);
    assert_eq!(shell.json("topic create orders --shards 3")["created"], false);
    shell.fails("topic create orders --shards 4", 5, "orders");
    shell.create("clicks", 2).ok();
    let reader = shell.cluster.client_certs("reader", Role::Read);
    assert_eq!(shell.cluster.run_via_as("n1", &reader, &["topic", "delete", "orders"]).code, 4);
    assert_eq!(column(&shell.json("topic list")["topics"], "shards"), json!([[4, 5], [1, 2, 3]]));
    let shown = shell.json("topic show orders");
    assert_eq!(column(&shown["shards"], "leader"), json!(["n1", "n1", "n1"]));
    assert_eq!(shown["shards"][0]["log_id"].as_str().unwrap().len(), 32);
    assert!(shell.run("topic show orders").ok().starts_with("SHARD  STATE"));
    for line in ["topic show order", "topic delete order", "tail --topic order", "append x --topic order"] {
        shell.fails(line, 8, "did you mean orders?");
    }
    shell.fails("tail --shard 99", 8, "quorate topic list");
    shell.fails("tail --topic orders --shard 4", 2, "shards 1 to 3");
    shell.fails("log pins --topic orders --shard 0", 2, "shards 1 to 3");
    let mut to_main = shell.command("append main");
    assert_eq!(CommandOutput::run(to_main.env("QUORATE_TOPIC", "orders").env("QUORATE_SHARD", "1")).ok(), "0\n");
}

fn appends_go_to_the_shard_of_their_key_or_id(shell: &Shell<'_>) {
    let key = key_of(1, 2);
    assert_eq!(shell.run(&format!("append a --topic clicks --key {key} --expect-next 0")).ok(), "5/0\n");
    assert_eq!(shell.pipe("b\nc\n", &format!("append - --topic clicks --key {key} --batch 2")).ok(), "5/1..2\n");
    assert_eq!(shell.run("append d --shard 5").ok(), "3\n");
    let (first, retry) = (shell.json("append e --topic clicks --id e"), shell.json("append e --topic clicks --id e"));
    assert_eq!(first["shard"], 4 + shard_index(b"e", 2));
    assert_eq!((&retry["shard"], &retry["first"], &retry["deduped"]), (&first["shard"], &first["first"], &json!(true)));
    let resumable = "append - --topic clicks --shard 5 --id file --key-separator :";
    shell.pipe(&format!("{key}:f\n"), resumable).ok();
    assert_eq!(shell.pipe(&format!("{key}:f\n{key}:g\n"), resumable).ok().lines().count(), 1);
    assert_eq!(shell.values(&format!("--topic clicks --key {key}")), ["a", "b", "c", "f", "g"]);
    shell.fails(&format!("append x --topic clicks --shard 4 --key {key}"), 2, "belongs to shard 5");
    shell.fails(&format!("append x --shard 4 --key {key}"), 1, "shard");
    for flags in ["- --batch 2", "- --id i --batch 2", "x --expect-next 0", "x --id i --expect-next 0"] {
        shell.fails(&format!("append --topic clicks {flags}"), 2, "--key KEY or --shard N");
    }
}

fn lines_keep_their_order_by_key(shell: &Shell<'_>) {
    let input: String = (0..300).map(|i| format!("user{}\t{i}\n", i % 7)).collect();
    let appended = shell.pipe(&input, "append - --topic orders --key-separator \\t");
    let stored = shell.run("tail --topic orders --read linear --print %shard/%offset=%key\\t%value\\n");
    let stored: BTreeMap<&str, &str> = stored.ok().lines().map(|line| line.split_once('=').unwrap()).collect();
    assert!(appended.ok().lines().map(|row| stored[row]).eq(input.lines()), "each row is the position of its line");
    assert_eq!(stored.len(), 300);
    let expected: Vec<String> = (3..300).step_by(7).map(|i| i.to_string()).collect();
    assert_eq!(shell.values("--topic orders --key user3"), expected);
    for bad in ["no separator".to_owned(), format!("b:{}", "x".repeat(2 << 20))] {
        let output =
            shell.pipe(&format!("a:ok\n{bad}\nc:later\n"), "--format json append - --topic orders --key-separator :");
        assert_eq!((&output.json_error(1)["line"], output.out.lines().count()), (&json!(2), 1));
    }
    assert!(shell.values("--topic orders --key c").is_empty(), "nothing follows an invalid line");
    let spread = shell.pipe("1\n2\n3\n", "append - --topic orders");
    let mut shards: Vec<&str> = spread.ok().lines().map(|row| &row[..2]).collect();
    shards.sort_unstable();
    assert_eq!(shards, ["1/", "2/", "3/"]);
}

fn reads_merge_shards_by_time(shell: &Shell<'_>) {
    for (value, shard) in [("v", 2), ("w", 1), ("x", 3), ("y", 1), ("z", 2)] {
        shell.run(&format!("append {value} --shard {shard} --stream late")).ok();
    }
    assert_eq!(shell.values("--topic orders --stream late"), ["v", "w", "x", "y", "z"]);
    assert_eq!(shell.values("--topic orders --stream late -n 2"), ["v", "w"]);
    assert_eq!(shell.values("--topic orders -o -4"), ["w", "x", "y", "z"]);
    assert!(shell.values("--topic orders -o end").is_empty());
    assert!(shell.run("tail --topic orders -o -1").ok().starts_with("2/"));
    assert!(shell.run("tail --topic clicks --shard 5 -o 1:2").ok().starts_with("5/1  "));
    for flags in ["-o 5", "-o +5", "-o 1:2", "--read after=1"] {
        shell.fails(&format!("tail --topic orders {flags}"), 2, "--shard N");
    }
    let exported = shell.run("export - --topic orders -o -2");
    let exported: Value = exported.ok().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
    assert_eq!((column(&exported, "value"), column(&exported, "shard")), (json!(["y", "z"]), json!([1, 2])));
    assert_eq!(shell.run("export - --topic orders").ok().lines().count(), 310);
    assert_eq!(shell.run("export - --topic orders --key user3").ok().lines().count(), 43);
    shell.fails("export - --topic orders -o 5", 2, "--shard N");
}

fn closed_pipe_ends_a_tail_but_not_an_append(shell: &Shell<'_>) {
    let mut tail = shell.command("tail --topic orders -f -o -1 --print %value\\n");
    let mut tail = tail.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(tail.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "z");
    for shard in [3, 1] {
        shell.run(&format!("append new{shard} --shard {shard}")).ok();
        assert_eq!(lines.next().unwrap(), format!("new{shard}"));
    }
    drop(lines);
    assert!(wait_until("the tail ends", || tail.try_wait().unwrap()).success());

    let (path, (reader, writer)) = (shell.cluster.path("lines"), std::io::pipe().unwrap());
    fs::write(&path, "line\n".repeat(500)).unwrap();
    drop(reader);
    let mut append = shell.command("append - --topic clicks --stream piped");
    assert!(append.stdin(fs::File::open(path).unwrap()).stdout(writer).status().unwrap().success());
    assert_eq!(shell.values("--topic clicks --stream piped").len(), 500);
}

fn one_log_commands_use_the_shard(shell: &Shell<'_>) {
    for shard in [1, 2] {
        let consumed = shell.run(&format!("consume mailer --shard {shard} --stream late -o start --until-end"));
        assert_eq!(consumed.ok().lines().count(), 2);
    }
    let listed = shell.json("consumer list --topic orders");
    assert_eq!((column(&listed["consumers"], "shard"), &listed["failed"]), (json!([1, 2]), &json!([])));
    assert_eq!(column(&shell.json("consumer seek mailer start --topic orders")["consumers"], "lag"), json!([2, 2]));
    shell.fails("consumer seek mailer 3 --topic orders", 2, "--shard N");
    shell.fails("consumer skip mailer --topic orders", 2, "--shard N");
    shell.fails("consumer show mailer --shard 3", 8, "`quorate consumer list --shard 3`");
    shell.run("consumer drop mailer --topic orders").ok();
    shell.fails("consumer show mailer --topic orders", 8, "`quorate consumer list --topic orders`");

    let exported = shell.run("export - --shard 1 --stream late");
    assert_eq!(shell.pipe(exported.ok(), "import - --id copy --shard 4").ok(), "2 records appended\n");
    assert_eq!(shell.values("--shard 4 --stream late"), ["w", "y"]);
    let of_other_shard = shell.run("export - --shard 5");
    let refused = shell.pipe(of_other_shard.ok(), "import - --id misplaced --shard 4");
    assert!(refused.one_error(1).contains("give --topic without --shard"), "{}", refused.err);
    shell.run("kv put colour blue --shard 4").ok();
    assert_eq!(shell.run("kv get colour --shard 4").ok(), "blue");
    shell.fails("kv get colour", 8, "colour");
    shell.run("lock job --shard 4 -- true").ok();
    let database = shell.cluster.path("view.db");
    shell.run(&format!("view sqlite --url {} --name v --shard 5 --until-end --pin", database.display())).ok();
    assert_eq!(shell.json("log pins --shard 5")["pins"].as_array().unwrap().len(), 1);
    assert_eq!(shell.json("log pins")["pins"], json!([]));
    shell.fails("machine show bank --shard 5", 8, "`quorate machine list --shard 5`");
    // The leader writes this hint, for the pin that blocks the trim.
    shell.run("append unapplied --shard 5").ok();
    shell.fails("log trim --before end --shard 5", 5, " --shard 5`");
}

fn retention_applies_to_each_shard(shell: &Shell<'_>) {
    let streams = shell.json("stream list late --topic orders");
    assert_eq!(column(&streams["streams"], "records"), json!([2, 2, 1]));
    let hidden = shell.json("stream keep late --records 1 --dry-run --topic orders");
    assert_eq!(column(&column(&hidden["shards"], "would_hide"), "records"), json!([1, 1, 0]));
    shell.run("stream keep late --records 1 --topic orders").ok();
    assert_eq!(shell.values("--topic orders --stream late"), ["x", "y", "z"]);
    shell.fails("stream keep none --topic orders", 8, "`quorate stream list --topic orders`");

    shell.fails("log trim --before 1 --topic orders", 2, "--shard N");
    let next = column(&shell.json("log keep --topic orders")["shards"], "next");
    let first: Value = next.as_array().unwrap().iter().map(|next| json!(next.as_u64().unwrap() - 2)).collect();
    let preview = shell.json("log trim --before -2 --topic orders --dry-run");
    assert_eq!(column(&column(&preview["shards"], "would_delete"), "records"), first);
    for line in ["log trim --before -2", "log keep --records 2"] {
        if let Some(asked) = shell.on_terminal(&format!("--format json {line} --topic orders"), "n\n") {
            assert_eq!((asked.code, asked.out.matches("Continue?").count()), (10, 1), "{}", asked.out);
            assert!(asked.out.contains("shard 1: ") && asked.out.contains("shard 3: "), "{}", asked.out);
        }
    }
    let trimmed = shell.json("log trim --before -2 --topic orders");
    assert_eq!((column(&trimmed["shards"], "first"), column(&trimmed["shards"], "deleted")), (first.clone(), first));
    assert_eq!(shell.run("log keep --records 50 --topic orders").ok().matches("up to 50 records").count(), 3);
    assert_eq!(shell.json("log keep --shard 2")["records"], 50);
    assert_eq!(shell.json("log keep")["records"], Value::Null);
}

fn deletion_is_previewed_and_confirmed(shell: &Shell<'_>) {
    let preview = &shell.json("topic delete orders --dry-run")["would_delete"];
    assert_eq!(
        [&preview["shards"], &preview["records"], &preview["agents"]],
        [&json!([1, 2, 3]), &json!(6), &json!(["n1"])]
    );
    if let Some(asked) = shell.on_terminal("--format json topic delete orders", "n\n") {
        assert!(asked.code == 10 && asked.out.contains("orders: shards 1 to 3 with 6 records"), "{}", asked.out);
    }
    assert_eq!(shell.json("topic delete orders"), json!({"v": 1, "name": "orders", "deleted": true}));
    shell.fails("tail --topic orders", 8, "orders");
    assert_eq!(column(&shell.json("topic list")["topics"], "name"), json!(["clicks"]));
}

#[test]
fn failed_shard_is_named_and_does_not_hide_the_others() {
    let mut cluster = cluster_of(4);
    let shell = Shell { cluster: &cluster, via: "n1" };
    shell.create("orders", 4).ok();
    let shown = shell.json("topic show orders");
    let holders =
        |index: usize| -> Vec<String> { serde_json::from_value(shown["shards"][index]["target"].clone()).unwrap() };
    // Shard 1 loses two of its three replicas. The shard that lacks one of these agents keeps its majority.
    let victims: Vec<String> = holders(0).into_iter().filter(|name| name != "n1").take(2).collect();
    let healthy = (1..4).find(|index| !victims.iter().all(|name| holders(*index).contains(name))).unwrap() as u32;
    let (lost_key, healthy_key, healthy_shard) = (key_of(0, 4), key_of(healthy, 4), healthy + 1);
    victims.iter().for_each(|name| cluster.kill(name));
    let shell = Shell { cluster: &cluster, via: "n1" };
    shell.run(&format!("append before --topic orders --key {healthy_key} --id before --timeout 60s")).ok();

    // Each command waits for its timeout, so they run at the same time.
    let (file, input) =
        (cluster.path("export"), format!("{healthy_key}:1\n{lost_key}:2\n{healthy_key}:3\n{lost_key}:4\n"));
    let lines = [
        "append - --key-separator :".to_owned(),
        "tail --read linear".to_owned(),
        "log keep --records 100 --format json".to_owned(),
        format!("export {}", file.display()),
    ];
    let [append, tail, keep, export] = std::thread::scope(|scope| {
        let start = |line: String| {
            let (mut command, input) =
                (shell.command(&format!("{line} --topic orders --timeout 6s")), input.as_bytes());
            scope.spawn(move || CommandOutput::run_with_input(&mut command, input))
        };
        lines.map(start).map(|thread| thread.join().unwrap())
    });

    let error = append.one_error(7);
    assert!(
        error.contains("shard 1: line 2 of stdin") && error.contains("later lines may have been appended"),
        "{error}"
    );
    let rows: Vec<&str> = append.out.lines().collect();
    assert!(rows.len() == 3 && ["-", "?"].contains(&rows[1]), "{rows:?}");
    assert_eq!([rows[0], rows[2]], [format!("{healthy_shard}/1"), format!("{healthy_shard}/2")]);
    assert_eq!(shell.values(&format!("--shard {healthy_shard}")), ["before", "1", "3"]);

    assert!(tail.code != 0 && tail.err.contains("error: shard 1: ") && tail.out.contains("before"), "{}", tail.err);
    assert!(keep.code != 0 && keep.err.contains("shard 1: "), "{}", keep.err);
    let kept: Value = serde_json::from_str(&keep.out).unwrap();
    assert_eq!(kept["failed"][0]["shard"], 1);
    assert!(
        kept["shards"].as_array().unwrap().iter().any(|row| row["shard"] == healthy_shard && row["records"] == 100)
    );
    // A surviving replica serves what it knows to be committed, with a warning. Otherwise there is no file.
    assert!(export.err.contains("shard 1") && file.exists() == (export.code == 0), "{}", export.err);
}
