//! Drops a view's live objects for a rebuild, carries over their owners, and protects what administrators have added.

use super::catalog::Object;
use super::connection::Connection;
use crate::view::database::{Failure, quoted};
use crate::view::error::describe;
use quorate_primitives::Backoff;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Error, Row};

/// The first and the longest wait for the locks of the old tables. New readers queue behind `DROP`. The longest
/// wait exceeds the default `deadlock_timeout`, after which the server cancels an autovacuum that holds a lock.
const LOCK_WAITS: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(3));

/// The start of the queries below. It selects the relations of the schema `$1` with the names `$2`, each with the id of
/// its successor in the schema `$3`.
const RETIRED: &str = "
    WITH retired AS (
        SELECT c.oid AS id, to_regclass(format('%I.%I', $3::text, relname))::oid AS successor,
            format('%I.%I', nspname, relname) AS name, relname, relowner, relrowsecurity, relforcerowsecurity
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = $1 AND quote_ident(relname) = ANY($2))";

/// Describes what `DROP` would remove without an error, and what to do about it.
const LOSSES: &str = "
    SELECT format('the partition %s of %s, which the view did not create; detach or drop it', inhrelid::regclass, name)
    FROM retired JOIN pg_inherits ON inhparent = id JOIN pg_class c ON c.oid = inhrelid
    WHERE c.relispartition AND inhrelid NOT IN (SELECT id FROM retired)
    UNION ALL
    SELECT format('the row-level security of %s; enable it in the view''s schema, with its policies', name)
    FROM retired r JOIN pg_class c ON c.oid = successor
    WHERE r.relrowsecurity > c.relrowsecurity OR r.relforcerowsecurity > c.relforcerowsecurity
    UNION ALL
    SELECT format('the policy %I of %s; create it in the view''s schema, or drop it', polname, name)
    FROM retired JOIN pg_policy p ON polrelid = id
    WHERE successor IS NOT NULL AND NOT EXISTS (SELECT FROM pg_policy n WHERE (n.polrelid, n.polname) = (successor, p.polname))
    UNION ALL
    SELECT format('%s from the publication %I; remove it from there first, and add it again afterwards', name, pubname)
    FROM retired JOIN pg_publication_rel ON prrelid = id JOIN pg_publication p ON p.oid = prpubid
    WHERE NOT EXISTS (SELECT FROM pg_publication_rel n WHERE n.prrelid = successor AND n.prpubid = p.oid)";

const OWNERS: &str = "SELECT quote_ident(relname), relowner::regrole::text FROM retired ORDER BY id";

/// The live objects that a rebuild replaces. All methods run in the transaction of the swap.
pub(super) struct Retirement<'a> {
    pub(super) connection: &'a Connection,
    /// The schema of the new objects.
    pub(super) scratch: &'a str,
    pub(super) old: &'a [Object],
}

impl Retirement<'_> {
    async fn query(&self, sql: &str) -> Result<Vec<Row>, Error> {
        let names: Vec<&str> = self.old.iter().map(|object| &*object.name).collect();
        self.connection.tx.query(&format!("{RETIRED} {sql}"), &[&self.connection.schema, &names, &self.scratch]).await
    }

    /// Fails if dropping the objects would delete other data, expose rows, or end a replication.
    pub(super) async fn refuse_losses(&self) -> Result<(), Failure> {
        let Some(row) = self.query(LOSSES).await?.pop() else { return Ok(()) };
        Err(Failure::permanent(format!("the rebuild would drop {}", row.try_get::<_, &str>(0)?)))
    }

    /// Returns the statements that give the objects `new` the old owners, once they are live.
    pub(super) async fn owners(&self, new: &[Object]) -> Result<Vec<String>, Failure> {
        let rows = self.query(OWNERS).await?;
        let owners = rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
        let owners: Vec<(String, String)> = owners.collect::<Result<_, Error>>()?;
        let (schema, mut statements) = (quoted(&self.connection.schema), Vec::new());
        for Object { kind, name } in new {
            // The role that runs the view also needs the objects that a changed schema adds.
            if let Some((_, owner)) = owners.iter().find(|(old, _)| old == name).or(owners.first()) {
                statements.push(format!("ALTER {kind} {schema}.{name} OWNER TO {owner}"));
            }
        }
        Ok(statements)
    }

    /// Drops the objects. While a long transaction uses one, it pauses between attempts to let others read.
    pub(super) async fn drop_objects(&self) -> Result<(), Failure> {
        let (tx, mut waits) = (&self.connection.tx, LOCK_WAITS);
        let is_locked = |failure: &Failure| {
            let state = failure.cause.downcast_ref().and_then(Error::code);
            state == Some(&SqlState::LOCK_NOT_AVAILABLE) || state == Some(&SqlState::T_R_DEADLOCK_DETECTED)
        };
        loop {
            let wait = waits.advance();
            tx.batch_execute(&format!("SAVEPOINT locks; SET LOCAL lock_timeout = {}", wait.as_millis())).await?;
            match self.try_drop().await {
                Err(failure) if is_locked(&failure) => tx.batch_execute("ROLLBACK TO locks; RELEASE locks").await?,
                Err(failure) => return Err(failure),
                Ok(()) => return Ok(tx.batch_execute("RELEASE locks; SET LOCAL lock_timeout TO DEFAULT").await?),
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Drops live objects without `CASCADE`, which could remove objects of other users. Their dependencies on each other
    /// are unknown, so it repeats the attempts while any succeeds. Some objects vanish with others.
    async fn try_drop(&self) -> Result<(), Failure> {
        let tx = &self.connection.tx;
        let qualified = |object: &Object| format!("{}.{}", quoted(&self.connection.schema), object.name);
        let (tables, others): (Vec<_>, Vec<_>) = self.old.iter().partition(|object| object.kind == "TABLE");
        // Tables can refer to each other, so one statement drops them all.
        let tables = tables.into_iter().map(qualified).reduce(|list, table| format!("{list}, {table}"));
        let others = others.into_iter().map(|object| format!("{} IF EXISTS {}", object.kind, qualified(object)));
        let mut remaining: Vec<String> = tables.map(|list| format!("TABLE {list}")).into_iter().chain(others).collect();
        loop {
            let (count, mut first_error) = (remaining.len(), None);
            for target in std::mem::take(&mut remaining) {
                match tx.batch_execute(&format!("SAVEPOINT attempt; DROP {target}; RELEASE attempt")).await {
                    Err(error) if error.code() == Some(&SqlState::DEPENDENT_OBJECTS_STILL_EXIST) => {
                        tx.batch_execute("ROLLBACK TO attempt").await?;
                        remaining.push(target);
                        first_error.get_or_insert(error);
                    }
                    result => result?,
                }
            }
            let Some(error) = first_error else { return Ok(()) };
            if remaining.len() == count {
                let detail = error.as_db_error().and_then(|error| error.detail()).map(str::to_owned);
                let detail = detail.unwrap_or_else(|| describe(&error.into()));
                return Err(Failure::permanent(format!(
                    "{detail}; drop that object, or create it in the view's schema"
                )));
            }
        }
    }
}
