//! Tests crashes at each point of the protocol, and in a random order.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::{Db, exclusive_server};
use crate::harness::postgres_server::PostgresServer;
use crate::views::ledger::MAPPING;
use crate::views::proxy::{Fault, Proxy};
use crate::views::subject::{Process, Subject, with_each_database, with_postgres};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;

/// Starts a process that runs the ledger, and waits until it has claimed the cursor.
fn start(s: &Subject<'_>, mapping: &str) -> Process {
    let process = s.start(&["--mapping", &s.file(mapping), "--take-over"]);
    process.wait_stderr("applying records");
    process
}

/// Returns the server process of the view, once it satisfies `condition`.
#[track_caller]
fn backend(db: &Db, condition: &str) -> Pid {
    let own = "datname = current_database() AND application_name LIKE 'quorate view%'";
    let sql = format!("SELECT pid FROM pg_stat_activity WHERE {own} AND {condition}");
    wait_until(condition, || Pid::from_raw(db.connect().ok()?.query(&sql).ok()?.first()?.parse().unwrap()))
}

#[test]
fn view_is_killed_after_reading_and_after_advancing() {
    with_each_database(|s| {
        let process = start(s, MAPPING);
        let first = s.deposit("t1", "ann", 1);
        s.wait_for(first);
        let lock = s.db.connect().unwrap();
        lock.query("BEGIN; UPDATE quorate_views SET number = number").unwrap();
        s.deposit("t2", "ann", 2);
        match &s.db {
            Db::Postgres(_) => drop(backend(&s.db, "wait_event_type = 'Lock'")),
            Db::Sqlite(_) => process.wait_stderr("database is locked"),
        }
        drop(process);
        lock.query("ROLLBACK").unwrap();

        // The batch's last statement never ends.
        let endless =
            s.db.pick("SELECT pg_sleep(600)", "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n");
        let process = start(s, &format!("{MAPPING}\n[[on]]\ntype = 'credit'\nsql = '{endless}'"));
        match &s.db {
            Db::Postgres(_) => drop(backend(&s.db, "wait_event = 'PgSleep'")),
            Db::Sqlite(_) => {
                let probe = "PRAGMA busy_timeout = 0; BEGIN IMMEDIATE; ROLLBACK";
                wait_until("the view is in its transaction", || lock.query(probe).err());
            }
        }
        drop(process);
        assert_eq!((s.cursor(), s.applied().len()), (first + 1, 2));
        assert_eq!(s.db.query(s.db.pick("SELECT 'ok'", "PRAGMA integrity_check")), ["ok"]);
        // In PostgreSQL the dead view's transaction is still open, and holds the cursor's lock.
        let _process = start(s, MAPPING);
        s.assert_ledger();
    });
}

#[test]
fn view_survives_the_loss_of_a_commit_or_its_reply() {
    with_postgres(|s| {
        let proxy = Proxy::to(&s.db);
        let process = start(&Subject { db: proxy.db.clone(), ..s.clone() }, MAPPING);
        for (i, (commits, closes)) in
            [(false, true), (true, true), (false, false), (true, false)].into_iter().enumerate()
        {
            proxy.arm(Fault { commits, closes });
            s.deposit(&format!("t{i}"), "ann", 1);
            proxy.wait_triggered();
            wait_until("the view reconnects", || (process.stderr().matches("applying").count() > i + 1).then_some(()));
            s.assert_ledger();
        }
        assert!(process.stderr().contains("the server has stopped responding"));
    });
}

#[test]
fn view_is_killed_just_before_and_just_after_its_commit() {
    with_postgres(|s| {
        let proxy = Proxy::to(&s.db);
        for commits in [false, true] {
            // The long timeout keeps the view from recovering by itself.
            let db = Db::Postgres(format!("{}00", proxy.db.url()));
            let process = start(&Subject { db, ..s.clone() }, MAPPING);
            proxy.arm(Fault { commits, closes: false });
            let last = s.deposit(&format!("t{commits}"), "ann", 1);
            proxy.wait_triggered();
            if commits {
                s.wait_for(last);
            }
            drop(process);
            assert_eq!(s.cursor(), if commits { last + 1 } else { last - 1 });
            assert!(s.consumer().position < last, "the position was reported before the commit was confirmed");
            s.catch_up(&s.mapped(MAPPING).take_over()).unwrap();
            s.assert_ledger();
            assert_eq!(s.consumer().lag, Some(0));
        }
    });
}

#[test]
fn view_survives_crashes_of_postgres_between_apply_and_commit() {
    let Some(mut server) = exclusive_server() else { return };
    let cluster = Cluster::of(1);
    let s = &Subject::new(&cluster, Db::postgres(&server));
    let process = start(s, &format!("{MAPPING}\n[[on]]\ntype = 'credit'\nsql = 'SELECT pg_advisory_xact_lock(1)'"));
    for is_whole_server in [false, true] {
        let lock = wait_until("the server has recovered", || s.db.connect().ok());
        lock.query("SELECT pg_advisory_lock(1)").unwrap();
        s.deposit(&format!("t{is_whole_server}"), "ann", 1);
        let blocked = backend(&s.db, "wait_event = 'advisory'");
        if is_whole_server {
            server.restart();
        } else {
            kill_process(blocked, Signal::KILL).unwrap();
            wait_until("the server resets all sessions", || lock.query("SELECT 1").err());
            wait_until("the server has recovered", || s.db.connect().ok());
        }
        s.assert_ledger();
    }
    assert!(process.program.try_wait().is_none());
}

/// `QUORATE_VIEW_ROUNDS` adds random rounds to one of each fault, and `QUORATE_SEED` repeats a schedule.
#[test]
fn ledger_is_exact_under_random_faults() {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let seed = variable("QUORATE_SEED").unwrap_or_else(|| getrandom::u64().unwrap());
    println!("QUORATE_SEED={seed}");
    let mut drawn = 0_u64;
    let mut random = move |bound: u64| {
        drawn += 1;
        xxhash_rust::xxh3::xxh3_64_with_seed(&drawn.to_le_bytes(), seed) % bound
    };
    let mut schedule: Vec<u64> =
        (0..7).chain((0..variable("QUORATE_VIEW_ROUNDS").unwrap_or(0)).map(|_| random(7))).collect();
    schedule.sort_by_cached_key(|_| random(u64::MAX));

    let (mut server, mut cluster) = (exclusive_server(), Cluster::of(3));
    let direct: Vec<Db> =
        [Db::sqlite(&cluster.path("view.db"))].into_iter().chain(server.as_deref().map(Db::postgres)).collect();
    let proxy = direct.get(1).map(Proxy::to);
    let used: Vec<Db> = [direct[0].clone()].into_iter().chain(proxy.as_ref().map(|proxy| proxy.db.clone())).collect();
    let start_all = |cluster: &Cluster| -> Vec<Process> {
        used.iter().map(|db| start(&Subject::new(cluster, db.clone()), MAPPING)).collect()
    };
    let mut processes = start_all(&cluster);
    for (round, fault) in schedule.into_iter().enumerate() {
        println!("round {round}: fault {fault}");
        let mut transfers = Vec::new();
        for db in &direct {
            let s = Subject::new(&cluster, db.clone());
            transfers.extend(
                (0..15).map(|i| s.postings(&format!("t{round}.{i}"), "bank", &format!("a{}", random(5)), random(100))),
            );
        }
        transfers.sort_by_cached_key(|_| random(u64::MAX));
        let client = cluster.client("n1");
        // The oracle reads the log, so it does not matter which appends succeed.
        let load = cluster.spawn_task(async move {
            for transfer in transfers {
                let _ = client.append(&transfer).await;
            }
        });
        std::thread::sleep(Duration::from_millis(random(60)));
        match (fault, server.as_deref_mut(), &proxy) {
            (0 | 1, ..) => restart_agent(&mut cluster, fault == 0, &direct),
            (2, Some(server), _) => PostgresServer::restart(server),
            (3 | 4, _, Some(proxy)) => proxy.arm(Fault { commits: fault == 3, closes: true }),
            (5, ..) => processes = start_all(&cluster),
            _ => {
                processes.clear();
                processes = start_all(&cluster);
            }
        }
        cluster.block_on(load).unwrap();
    }
    for db in direct {
        let s = Subject::new(&cluster, db);
        s.assert_ledger();
        assert!(cluster.block_on(s.mapped(MAPPING).check()).unwrap().is_equal());
    }
    assert!(processes.iter().all(|process| process.program.try_wait().is_none()));
}

/// Kills the leader or a follower, and starts it again after the views have made progress without it.
fn restart_agent(cluster: &mut Cluster, is_leader: bool, databases: &[Db]) {
    let leader = cluster.leader();
    let victim = if is_leader { leader } else { cluster.other_than(&leader) };
    cluster.kill(&victim);
    cluster.leader_other_than(&victim);
    for db in databases {
        let s = Subject::new(cluster, db.clone());
        let transfer = s.postings("repeated", "bank", "a0", 1);
        s.wait_for(wait_until("an append succeeds", || cluster.block_on(s.client.append(&transfer)).ok()).first);
    }
    cluster.restart(&victim, &[]);
    cluster.wait_group(3, 0);
}
