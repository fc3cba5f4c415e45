//! Tests which views apply dead letters.

use crate::consumers::dead_letters::dead_letter;
use crate::harness::database::Db;
use crate::views::subject::with_each_database;
use quorate::Item;
use quorate::view::{Database, Mapping, Postgres, Sqlite, View};
use std::sync::mpsc;

#[test]
fn dead_letter_is_applied_only_where_its_stream_is_named() {
    with_each_database(|s| {
        let at = s.append(&[dead_letter(0, "v")]);
        for (name, stream, rules) in [("whole", None, &["named"][..]), ("one", Some("failed"), &["any", "named"])] {
            let mapping = format!(
                "schema = 'CREATE TABLE {name} (at bigint, which text)'
                [[on]]
                sql = \"INSERT INTO {name} VALUES (:offset, 'any')\"
                [[on]]
                stream = 'failed'
                sql = \"INSERT INTO {name} VALUES (:offset, 'named')\""
            );
            let (mapping, (sender, handled)) = (mapping.parse::<Mapping>().unwrap(), mpsc::channel());
            let handle = move |batch: &[Item]| batch.iter().try_for_each(|item| Ok(sender.send(item.offset)?));
            let databases: [Database; 3] = match &s.db {
                Db::Postgres(url) => [
                    s.default_table(),
                    Postgres::new(url).unwrap().mapping(&mapping).unwrap().into(),
                    Postgres::new(url).unwrap().handler("", move |_, batch| std::future::ready(handle(&batch))).into(),
                ],
                Db::Sqlite(path) => [
                    s.default_table(),
                    Sqlite::new(path).mapping(&mapping).unwrap().into(),
                    Sqlite::new(path).handler("", move |_, batch| handle(batch)).into(),
                ],
            };
            for (index, database) in databases.into_iter().enumerate() {
                let view = View::new(&s.client, &format!("{name}{index}_{}", s.name), database).unwrap();
                s.catch_up(&stream.into_iter().fold(view, View::stream)).unwrap();
            }
            assert_eq!(
                s.db.query(&format!("SELECT stream FROM {name}0_{} WHERE \"offset\" = {at}", s.name)),
                ["failed"]
            );
            assert_eq!(s.db.query(&format!("SELECT which FROM {name} WHERE at = {at} ORDER BY which")), rules);
            assert_eq!(handled.try_iter().any(|offset| offset == at), stream.is_some());
        }
    });
}
