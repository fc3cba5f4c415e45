//! The columns of the table: every way to read records, and which records are meant for each.

use super::{DEAD, Log, NULL, Received, SHARDS, Series, Subject};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::Db;
use crate::kafka::requests::{LATEST, Partition};
use crate::topics::fixture::create_topic;
use bytes::Bytes;
use quorate::client::Start;
use serde_json::Value;
use std::fs;

pub(super) struct Reader {
    /// Also the name of its consumer or view.
    pub(super) name: &'static str,
    /// Returns how often the reader must get the records of a series. A dead letter counts as its original.
    pub(super) times: fn(Log, &Series) -> usize,
    pub(super) read: fn(&Subject, &str) -> Vec<Received>,
}

/// In a topic, `consume` is the worker of a group.
pub(super) const READERS: &[Reader] = &[
    Reader { name: "tail", times: everything, read: tail },
    Reader { name: "http", times: everything, read: http },
    Reader { name: "http-consumer", times: originals, read: |from, name| http_consumer(from, name, "") },
    Reader { name: "http-dead", times: copies, read: |from, name| http_consumer(from, name, "&stream=dead") },
    Reader { name: "kafka", times: for_kafka, read: kafka },
    Reader { name: "library", times: originals, read: library },
    Reader { name: "consume", times: originals, read: consume },
    Reader { name: "exec", times: originals, read: |from, name| exec(from, name, "") },
    Reader { name: "exec-dead", times: copies, read: |from, name| exec(from, name, "--stream dead") },
    Reader { name: "default-table", times: everything, read: default_table },
    Reader { name: "mapping", times: originals, read: |from, name| mapping(from, name, "") },
    Reader { name: "mapping-dead", times: copies, read: |from, name| mapping(from, name, "stream = 'dead'") },
    Reader { name: "handler", times: for_handler, read: handler },
    Reader { name: "export-import", times: of_default_stream, read: |from, name| imported(from, name, "") },
    Reader { name: "import-dead", times: copies, read: |from, name| imported(from, name, "--stream dead") },
];

pub(super) const RESTORED_READERS: &[Reader] = &[
    Reader { name: "restored-tail", times: everything, read: tail },
    Reader { name: "restored-http-consumer", times: originals, read: |from, name| http_consumer(from, name, "") },
    Reader { name: "restored-kafka", times: for_kafka, read: kafka },
    Reader { name: "restored-exec", times: originals, read: |from, name| exec(from, name, "") },
    Reader { name: "restored-mapping", times: originals, read: |from, name| mapping(from, name, "") },
];

fn originals(_: Log, series: &Series) -> usize {
    (!series.stream.starts_with('$')).into()
}

/// The handler's filter names the streams of the main log, also the internal one.
fn for_handler(log: Log, series: &Series) -> usize {
    log.pick(1 + copies(log, series), 0)
}

fn copies(_: Log, series: &Series) -> usize {
    series.is_copied.into()
}

fn everything(log: Log, series: &Series) -> usize {
    originals(log, series) + copies(log, series)
}

fn of_default_stream(_: Log, series: &Series) -> usize {
    (series.stream == "default").into()
}

/// A Kafka client names each stream of the main log, but reads whole shards.
fn for_kafka(log: Log, series: &Series) -> usize {
    of_default_stream(log, series) + log.pick(copies(log, series), 0)
}

/// Removes the quotes of a machine's event, which is a JSON string.
fn received(key: Option<&str>, value: Option<&str>) -> Received {
    (key.unwrap_or(NULL).into(), value.unwrap_or(NULL).trim_matches('"').into())
}

fn key_of(record: &Value) -> Option<&str> {
    record["key"].as_str().filter(|key| !key.is_empty())
}

/// Embedded JSON, such as a machine's command, belongs to no series, and is returned as an empty value.
fn value_of(record: &Value) -> Option<&str> {
    (record.get("value") != Some(&Value::Null)).then(|| record["value"].as_str().unwrap_or_default())
}

/// Decodes the released JSON of a record, which shows Kafka's key and null value as headers.
fn from_json(record: &Value) -> Received {
    let headers = &record["headers"];
    let value = value_of(record).filter(|_| headers.get("kafka.null").is_none());
    received(key_of(record).or(headers["kafka.key"].as_str()), value)
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn from_row(row: &str) -> Received {
    let (key, value) = row.split_once('|').unwrap();
    received(Some(key), Some(value))
}

fn tail(from: &Subject, _: &str) -> Vec<Received> {
    json_lines(&from.run("tail --read linear", &[])).iter().map(from_json).collect()
}

fn consume(from: &Subject, name: &str) -> Vec<Received> {
    json_lines(&from.run("consume -o start --until-end", &[name])).iter().map(from_json).collect()
}

fn library(from: &Subject, name: &str) -> Vec<Received> {
    let (client, mut all) = (from.cluster.client("n1"), Vec::new());
    from.cluster.block_on(async {
        let topic = client.topic(from.log.topic()).await.unwrap();
        for log in from.log.pick(std::slice::from_ref(&client), topic.shards()) {
            let consumer = log.consumer(name).begin(Start::First).open().await.unwrap();
            let mut consumer = consumer.until_end().await.unwrap();
            while let Some(item) = consumer.next_if_any().await.unwrap() {
                let record = item.stored.record;
                let value = record.effective_value().map(String::from_utf8_lossy);
                all.push(received(record.key_text().as_deref(), value.as_deref()));
            }
        }
    });
    all
}

fn exec(from: &Subject, name: &str, flags: &str) -> Vec<Received> {
    // The commands for different shards run concurrently, so each has its own file.
    let dir = from.path(name);
    fs::create_dir(&dir).unwrap();
    let worker = format!("cat >> '{dir}'/shard$QUORATE_SHARD");
    from.run(&format!("consume {name} -o start --until-end {flags}"), &["--exec", &worker]);
    let text: String = fs::read_dir(dir).unwrap().map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
    json_lines(&text).iter().map(|it| received(key_of(it), value_of(it))).collect()
}

/// Returns the records of `page` and of those that `next` returns for each cursor.
fn pages(mut page: Value, next: impl Fn(&str) -> Value) -> Vec<Received> {
    let mut all = Vec::new();
    loop {
        all.extend(page["records"].as_array().into_iter().flatten().map(from_json));
        if page["at_end"] == true {
            return all;
        }
        page = next(page["cursor"].as_str().unwrap());
    }
}

fn http(from: &Subject, _: &str) -> Vec<Received> {
    let api = from.api();
    let get = |start: &str| api.get(&from.url(&format!("records?limit=7&{start}"))).ok();
    pages(get("offset=start"), |cursor| get(&format!("cursor={cursor}")))
}

fn http_consumer(from: &Subject, name: &str, filter: &str) -> Vec<Received> {
    let api = from.api();
    let post = |route: String| api.post(&from.url(&format!("consumers/{route}&name={name}")), "").ok();
    let opened = post(format!("open?offset=start&lease=1h{filter}"));
    pages(opened.clone(), |cursor| post(format!("poll?limit=7&fence={}&cursor={cursor}", opened["fence"])))
}

fn fetch(from: &Subject, partitions: &[Partition]) -> Vec<Received> {
    let (mut kafka, mut all) = (from.kafka(), Vec::new());
    for &partition in partitions {
        wait_until("the partition serves", || kafka.list_offset(partition, LATEST).ok());
        all.extend(kafka.read(partition, 0));
    }
    let text = |field: Option<Bytes>| field.map_or(NULL.into(), |it| String::from_utf8(it.into()).unwrap());
    all.into_iter().map(|it| (text(it.message.key), text(it.message.value))).collect()
}

/// Lists the partitions backwards, so that a key that was spread over them is read out of order.
fn partitions(topic: &str) -> Vec<Partition<'_>> {
    (0..SHARDS).rev().map(|index| (topic, index)).collect()
}

fn kafka(from: &Subject, _: &str) -> Vec<Received> {
    fetch(from, &from.log.pick(vec![("default", 0), (DEAD, 0)], partitions(from.log.topic())))
}

/// Exports records, and reads them from another topic. Dead letters without their originals are a retry there.
fn imported(from: &Subject, name: &str, flags: &str) -> Vec<Received> {
    let (file, topic) = (from.path(name), &format!("{name}-{}", from.log as usize));
    create_topic(from.cluster, topic, SHARDS as u32);
    from.run(&format!("export {flags}"), &[&file]);
    from.cluster
        .run_via("n1", &["import", &file, "--topic", topic, "--timeout", "60s", "--allow-loss", "--allow-repartition"])
        .ok();
    let mut all = fetch(from, &partitions(topic));
    // Records without a key have no order in a topic.
    all.sort_by_key(|(key, value)| (key == NULL).then(|| value.clone()));
    all
}

/// Runs and checks a view, and returns the key and the expression `value` for each row of the table `name`.
fn view(from: &Subject, name: &str, value: &str, flags: &[&str]) -> Vec<Received> {
    let db = Db::Sqlite(from.path(name));
    // The default table lists all records, so it cannot be checked after a round.
    let can_check = from.log != Log::Compacted || !flags.is_empty();
    for mode in ["--until-end"].into_iter().chain(can_check.then_some("--check")) {
        from.run(&format!("view sqlite --name {name} {mode}"), &[&["--url", db.url()], flags].concat());
    }
    let rows = db.query(&format!("SELECT key, CAST({value} AS text) FROM \"{name}\" ORDER BY rowid"));
    rows.iter().map(|row| from_row(row)).collect()
}

fn default_table(from: &Subject, name: &str) -> Vec<Received> {
    view(from, name, "iif(instr(headers, 'kafka.null'), NULL, value)", &[])
}

fn mapping(from: &Subject, name: &str, condition: &str) -> Vec<Received> {
    let file = from.path(&format!("{name}.toml"));
    let text = format!(
        r#"schema = 'CREATE TABLE "{name}" (key text, value blob)'
        [[on]]
        {condition}
        sql = 'INSERT INTO "{name}" VALUES (:key, :value)'"#
    );
    fs::write(&file, text).unwrap();
    view(from, name, "value", &["--mapping", &file])
}

/// Returns the value of `--event-handler`.
pub(super) fn handler_flag(cluster: &Cluster) -> String {
    let events = "user,record:default,record:dead,record:echo/events,record:$kv/default";
    let line = "${QUORATE_RECORD_KEY:-${QUORATE_USER_EVENT:-NULL}}|$value";
    let read = "read -r value; [ x$QUORATE_RECORD_TOMBSTONE = xtrue ] && value=NULL";
    format!("{events}={read}; echo \"{line}\" >> '{}'", cluster.path("handled").display())
}

/// Handlers follow only the main log. They run in its order, so a last event shows that they have finished.
fn handler(from: &Subject, _: &str) -> Vec<Received> {
    if from.log != Log::Main {
        return Vec::new();
    }
    from.run("event --durable last last", &[]);
    let read = || fs::read_to_string(from.cluster.path("handled")).ok().filter(|it| it.ends_with("last|last\n"));
    wait_until("the handler gets the last event", read).lines().map(from_row).collect()
}
