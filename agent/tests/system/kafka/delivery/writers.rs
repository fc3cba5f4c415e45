//! The rows of the table: every way to write a record.

use super::{DEAD, Log, NULL, Series, Subject};
use crate::kafka::batch::{Batch, Message};
use quorate::state::{Context, StateMachine};
use quorate_protocol::limits::KEY_BYTES_MAX;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{fs, thread};

#[derive(Clone, Copy, Debug)]
enum Key {
    Absent,
    Plain,
    /// Too long for a native key, so that even the main log stores it in a header.
    Long,
}

/// A name, the stream, the keys that the writer supports, and the function that writes.
type Writer = (&'static str, &'static str, &'static [Key], fn(&Subject, &mut Series));

/// Only the writers of the stream `default` can write to a topic.
const WRITERS: &[Writer] = &[
    ("append", "default", &[Key::Absent, Key::Plain], append),
    ("http", "default", &[Key::Absent, Key::Plain], http),
    ("kafka", "default", &[Key::Absent, Key::Plain, Key::Long], kafka),
    ("tombstone", "default", &[Key::Plain], tombstone),
    ("import", "default", &[Key::Absent, Key::Plain], import),
    ("dead-letter", "default", &[Key::Absent, Key::Plain], |to, series| dead_letter(to, series, http)),
    ("dead-kafka", "default", &[Key::Long], |to, series| dead_letter(to, series, kafka)),
    ("machine", "echo/events", &[Key::Absent, Key::Plain], machine),
    ("event", "quorate/events", &[Key::Plain], |to, series| by_command(to, series, "event --durable")),
    ("kv", "$kv/default", &[Key::Plain], |to, series| by_command(to, series, "kv put")),
];

/// Runs all writers. They run concurrently, because each dead letter takes seconds of retries.
pub(super) fn write_all(to: &Subject) -> Vec<Series> {
    thread::scope(|scope| {
        let mut running = Vec::new();
        for &(name, stream, keys, write) in WRITERS.iter().filter(|it| to.log == Log::Main || it.1 == "default") {
            for key in keys.iter().filter(|key| to.log != Log::Compacted || !matches!(key, Key::Absent)) {
                let name = format!("{name}-{key:?}").to_lowercase();
                let key = match key {
                    Key::Absent => NULL.to_owned(),
                    Key::Plain => name.clone(),
                    Key::Long => format!("{name}{}", "k".repeat(KEY_BYTES_MAX)),
                };
                let values = (0..3).map(|number| format!("{name}.{number}")).collect();
                let mut series = Series { name, stream, key, values, is_copied: false };
                running.push(scope.spawn(move || {
                    write(to, &mut series);
                    series
                }));
            }
        }
        running.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn key_of(series: &Series) -> Option<&str> {
    (series.key != NULL).then_some(series.key.as_str())
}

fn by_command(to: &Subject, series: &Series, words: &str) {
    for value in &series.values {
        to.run(words, &key_of(series).into_iter().chain([value.as_str()]).collect::<Vec<_>>());
    }
}

fn append(to: &Subject, series: &mut Series) {
    by_command(to, series, key_of(series).map_or("append", |_| "append --key"));
}

fn http(to: &Subject, series: &mut Series) {
    let key = key_of(series).map(|key| format!("&key={key}")).unwrap_or_default();
    for value in &series.values {
        to.api().post(&to.url(&format!("records?stream=default{key}")), value).ok();
    }
}

fn kafka(to: &Subject, series: &mut Series) {
    let mut kafka = to.kafka();
    for value in &series.values {
        let message = if value == NULL { Message::default() } else { Message::of(value) };
        let message = Message { key: key_of(series).map(|key| key.to_owned().into()), ..message };
        kafka.produce(to.log.pick(("default", 0), (to.log.topic(), 1)), &Batch::new(&[message])).unwrap();
    }
}

fn tombstone(to: &Subject, series: &mut Series) {
    series.values[if to.log == Log::Compacted { 2 } else { 1 }] = NULL.into();
    kafka(to, series);
}

fn import(to: &Subject, series: &mut Series) {
    let line = |value| json!({"stream": "default", "key": key_of(series), "value": value}).to_string() + "\n";
    let file = to.path(&series.name);
    fs::write(&file, series.values.iter().map(line).collect::<String>()).unwrap();
    to.run("import", &[&file]);
}

/// Writes one record, and runs a worker that fails only for that record.
fn dead_letter(to: &Subject, series: &mut Series, write: fn(&Subject, &mut Series)) {
    series.values.truncate(1);
    series.is_copied = true;
    write(to, series);
    let worker = format!("! grep -qF {}", series.values[0]);
    let words = format!("consume {} --stream default -o start --until-end --batch 1 --dead-letter {DEAD}", series.name);
    to.run(&words, &["--exec", &worker]);
}

/// A machine that emits the key and the value of each command.
#[derive(Default, Serialize, Deserialize)]
struct Echo;

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Event {
    #[serde(skip)]
    key: String,
    value: String,
}

impl StateMachine for Echo {
    type Command = (String, String);
    type Output = ();
    type Event = Event;

    fn apply(&mut self, cx: &mut Context<Event>, (key, value): Self::Command) {
        cx.emit(Event { key, value });
    }

    fn event_key(event: &Event) -> String {
        event.key.clone()
    }
}

fn machine(to: &Subject, series: &mut Series) {
    let client = to.cluster.client("n1");
    to.cluster.block_on(async {
        let machine = client.machine::<Echo>("echo").await.unwrap();
        for value in &series.values {
            machine.submit(&(key_of(series).unwrap_or_default().to_owned(), value.clone())).await.unwrap();
        }
        machine.flush().await.unwrap();
    });
}
