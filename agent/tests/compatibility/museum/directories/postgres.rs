//! Continues the PostgreSQL views that 0.1.5 has written. `postgres.sh` shows how they were created.

use super::level4::run;
use super::{DataDirFixture, assert_intact_and_appendable};
use crate::harness::database::{Db, shared_server};

#[test]
fn released_postgres_views_continue_and_match_a_replay() {
    let Some(server) = shared_server() else { return };
    let fixture = DataDirFixture::named("postgres");
    let database = Db::postgres(&server);
    database.query(&fixture.text("views.sql"));
    let cluster = fixture.started();
    assert_intact_and_appendable(&cluster, &fixture);
    run(&cluster, &["append", "5", "--topic", "visits", "--key", "k5"], b"").ok();

    for (name, source, released_rows) in [("orders", "--stream", 3), ("visits", "--topic", 4)] {
        let count = format!("SELECT count(*) FROM {name}");
        assert_eq!(database.query(&count), [released_rows.to_string()]);
        let view = ["view", "postgres", "--url", database.url(), "--name", name, source, name];
        run(&cluster, &[&view[..], &["--until-end"]].concat(), b"").ok();
        assert_eq!(database.query(&count), [(released_rows + 1).to_string()]);
        run(&cluster, &[&view[..], &["--check"]].concat(), b"").ok();
    }
}
