//! Readers that fold the compacted topic `t` into a table, each through another interface.

use super::run;
use crate::harness::api::{Api, addr_in};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::Db;
use crate::kafka::compaction::read_partitions;
use crate::kafka::fixture::token;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

pub(super) type Table = BTreeMap<String, String>;

const MAPPING: &str = r#"
schema = "CREATE TABLE state (key text PRIMARY KEY, value text NOT NULL)"
[[on]]
sql = """
DELETE FROM state WHERE key = :key;
INSERT INTO state SELECT :key, CAST(:value AS text) WHERE :value IS NOT NULL;
"""
"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Tail,
    Kafka,
    /// `tail` from the offsets that the reader has stored.
    Offsets,
    Worker,
    WorkerOfStream,
    Cursor,
    View,
}

impl Kind {
    pub(super) const FROM_START: [Self; 2] = [Self::Tail, Self::Kafka];
    pub(super) const WITH_POSITION: [Self; 5] =
        [Self::Offsets, Self::Worker, Self::WorkerOfStream, Self::Cursor, Self::View];
}

pub(super) struct Reader {
    kind: Kind,
    pub(super) name: String,
    token: String,
    pub(super) table: Table,
    /// The number of errors about missed tombstones.
    pub(super) restarts: u32,
    must_restart: bool,
    /// The next offset of each shard.
    offsets: BTreeMap<u64, u64>,
    cursor: Option<String>,
}

pub(super) fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

impl Reader {
    pub(super) fn new(cluster: &Cluster, kind: Kind, label: &str) -> Self {
        let name = format!("{label}-{kind:?}").to_lowercase();
        fs::write(cluster.path("state.toml"), MAPPING).unwrap();
        let token =
            if matches!(kind, Kind::Kafka | Kind::Cursor) { token(cluster, &name, "read") } else { String::new() };
        let (table, offsets) = Default::default();
        Self { kind, name, token, table, restarts: 0, must_restart: false, offsets, cursor: None }
    }

    pub(super) fn read_to_end(&mut self, cluster: &Cluster) {
        wait_until(&format!("{} reaches the end", self.name), || self.try_read(cluster).then_some(()));
    }

    /// Reads on, and returns whether it has reached the end.
    pub(super) fn try_read(&mut self, cluster: &Cluster) -> bool {
        let Err(error) = self.restart_if_told(cluster).and_then(|()| self.read(cluster)) else { return true };
        println!("{}: {error}", self.name);
        self.must_restart |= error.contains("purged tombstones");
        false
    }

    /// Does what the error advises.
    fn restart_if_told(&mut self, cluster: &Cluster) -> Result<(), String> {
        if self.must_restart {
            match self.kind {
                Kind::Worker | Kind::WorkerOfStream => {
                    self.command(cluster, &format!("consumer seek {} start --topic t --yes", self.name))?;
                }
                Kind::View => self.view(cluster, "--until-end --rebuild --yes")?,
                _ => {}
            }
            (self.table, self.offsets, self.cursor, self.must_restart) = Default::default();
            self.restarts += 1;
        }
        Ok(())
    }

    fn read(&mut self, cluster: &Cluster) -> Result<(), String> {
        let consume = format!("consume {} --topic t -o start --until-end", self.name);
        match self.kind {
            Kind::Tail => {
                self.table.clear();
                self.command(cluster, "tail --topic t -o start --read linear")
            }
            Kind::Kafka => {
                self.table.clear();
                read_partitions(cluster, &self.token, "t")?.into_iter().for_each(|(key, value)| self.apply(key, value));
                Ok(())
            }
            Kind::Offsets => {
                let topic = cluster.block_on(cluster.client("n1").topic("t")).map_err(|error| error.to_string())?;
                topic.shards().iter().map(|shard| shard.shard_number().into()).try_for_each(|shard| {
                    let offset = self.offsets.get(&shard).copied().unwrap_or(0);
                    self.command(cluster, &format!("tail --shard {shard} -o {offset} --read linear"))
                })
            }
            Kind::Worker => self.command(cluster, &consume),
            Kind::WorkerOfStream => self.command(cluster, &format!("{consume} --stream default")),
            Kind::Cursor => self.read_pages(cluster),
            Kind::View => self.view(cluster, "--until-end"),
        }
    }

    /// Runs a command, and applies the records that it prints, even if it fails later.
    fn command(&mut self, cluster: &Cluster, line: &str) -> Result<(), String> {
        let output = run(cluster, &format!("{line} --format json"));
        self.apply_records(&json_lines(&output.out));
        if output.code == 0 { Ok(()) } else { Err(output.err) }
    }

    fn read_pages(&mut self, cluster: &Cluster) -> Result<(), String> {
        let api = Api::new(addr_in(&cluster.log("n1")).unwrap(), Some(&self.token));
        loop {
            let start = self.cursor.as_ref().map_or("offset=start".into(), |cursor| format!("cursor={cursor}"));
            // A first page of one record leaves a cursor within the base.
            let limit = if self.cursor.is_some() { 200 } else { 1 };
            let reply = api.get(&format!("/v1/records?topic=t&read=linear&limit={limit}&{start}"));
            let page = reply.json();
            self.apply_records(page["records"].as_array().ok_or_else(|| reply.text())?);
            self.cursor = page["cursor"].as_str().map(Into::into);
            if page["at_end"] == true {
                return Ok(());
            }
        }
    }

    fn view(&mut self, cluster: &Cluster, flags: &str) -> Result<(), String> {
        let db = Db::sqlite(&cluster.path(&self.name));
        let line = format!("view sqlite --topic t --name {} --url {} --mapping @state.toml", self.name, db.url());
        self.command(cluster, &format!("{line} {flags}"))?;
        let rows = db.query("SELECT key, value FROM state");
        self.table = rows
            .iter()
            .map(|row| row.split_once('|').unwrap())
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        Ok(())
    }

    fn apply_records(&mut self, lines: &[Value]) {
        for record in lines {
            let Some(key) = record["key"].as_str() else { continue };
            let value = record["value"].as_str().filter(|_| record["headers"].get("kafka.null").is_none());
            self.apply(key.into(), value.map(Into::into));
            self.offsets.insert(record["shard"].as_u64().unwrap(), record["offset"].as_u64().unwrap() + 1);
        }
    }

    fn apply(&mut self, key: String, value: Option<String>) {
        match value {
            Some(value) => self.table.insert(key, value),
            None => self.table.remove(&key),
        };
    }
}
