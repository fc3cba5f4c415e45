//! Gives the objects of a rebuild their privileges: those of their predecessors, or else the schema's default ones.

use super::catalog::Object;
use super::connection::Connection;
use crate::view::database::Failure;
use std::collections::BTreeMap;

/// Returns the statements that copy the default privileges in the schema `$1` to the schema `$2`. They are those of the
/// role that owns the relations `$3`, because an administrator may run the rebuild.
const COPY_DEFAULTS: &str = "
    SELECT format('ALTER DEFAULT PRIVILEGES IN SCHEMA %I GRANT %s ON %s TO %s%s', $2::text, privilege_type,
        CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'ROUTINES' ELSE 'TYPES' END,
        CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
        CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
    FROM pg_namespace n JOIN pg_default_acl ON defaclnamespace IN (0, n.oid), aclexplode(defaclacl)
    WHERE nspname = $1 AND defaclobjtype IN ('r', 'S', 'f', 'T') AND grantee <> defaclrole AND defaclrole = coalesce(
        (SELECT relowner FROM pg_class WHERE relnamespace = n.oid AND quote_ident(relname) = ANY($3) ORDER BY oid LIMIT 1),
        (SELECT oid FROM pg_roles WHERE rolname = current_user))";

/// Lists each object and column of the schema `$1` that can have privileges, with those of all roles but its owner.
const LIST: &str = "
    WITH relations AS (SELECT * FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S')),
    targets (id, schema, owner, columns, kind, name, class, acl) AS (
        SELECT oid, relnamespace, relowner, '', CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END,
            quote_ident(relname), CASE relkind WHEN 'S' THEN 'S' ELSE 'r' END, relacl
        FROM relations
        UNION ALL
        SELECT oid, relnamespace, relowner, format('(%I)', attname), 'TABLE', quote_ident(relname), '', attacl
        FROM relations JOIN pg_attribute ON attrelid = oid AND NOT attisdropped
        UNION ALL
        SELECT oid, pronamespace, proowner, '', 'ROUTINE',
            format('%I(%s)', proname, pg_get_function_identity_arguments(oid)), 'f', coalesce(proacl, acldefault('f', proowner))
        FROM pg_proc
        UNION ALL
        SELECT oid, typnamespace, typowner, '', 'TYPE', quote_ident(typname), 'T', coalesce(typacl, acldefault('T', typowner))
        FROM pg_type WHERE typtype IN ('d', 'e', 'r') OR typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c'))
    SELECT format('%s ON %s %I.%s', columns, kind, nspname, name), id, privilege_type,
        CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, is_grantable,
        grantee = 0 AND class IN ('f', 'T') OR EXISTS (
            SELECT FROM pg_default_acl, aclexplode(defaclacl) d
            WHERE defaclnamespace IN (0, schema) AND defaclobjtype::text = class
                AND (d.grantee, d.privilege_type) = (a.grantee, a.privilege_type))
    FROM targets JOIN pg_namespace n ON n.oid = schema LEFT JOIN LATERAL aclexplode(acl) a ON grantee <> owner
    WHERE nspname = $1";

#[derive(PartialEq)]
struct Grant {
    privilege: String,
    grantee: String,
    is_grantable: bool,
    /// Whether a new object of this kind gets it by default.
    is_default: bool,
}

/// The privileges in the live schema: for each target of `GRANT`, the id of its object and its grants.
pub(super) struct Privileges(BTreeMap<String, (u32, Vec<Grant>)>);

/// Makes new objects in the schema `scratch` get the privileges that they would get beside the view's objects `owned`.
pub(super) async fn copy_defaults(connection: &Connection, scratch: &str, owned: &[Object]) -> Result<(), Failure> {
    let names: Vec<&str> = owned.iter().map(|object| &*object.name).collect();
    for row in connection.tx.query(COPY_DEFAULTS, &[&connection.schema, &scratch, &names]).await? {
        connection.tx.batch_execute(row.try_get(0)?).await?;
    }
    Ok(())
}

impl Privileges {
    pub(super) async fn read(connection: &Connection) -> Result<Self, Failure> {
        let mut targets = BTreeMap::new();
        for row in connection.tx.query(LIST, &[&connection.schema]).await? {
            let (_, grants) = targets.entry(row.try_get(0)?).or_insert((row.try_get(1)?, Vec::new()));
            if let Some(privilege) = row.try_get(2)? {
                let (grantee, is_grantable, is_default) = (row.try_get(3)?, row.try_get(4)?, row.try_get(5)?);
                grants.push(Grant { privilege, grantee, is_grantable, is_default });
            }
        }
        Ok(Self(targets))
    }

    /// Gives these privileges to the objects that were replaced since they were read. A default privilege that the old
    /// object lacked is revoked. Whatever else the view's schema has granted stays.
    pub(super) async fn restore(&self, connection: &Connection) -> Result<(), Failure> {
        let (mut revocations, mut grants) = (String::new(), String::new());
        for (target, (id, new)) in &Self::read(connection).await?.0 {
            let Some((_, old)) = self.0.get(target).filter(|(old_id, _)| old_id != id) else { continue };
            for Grant { privilege, grantee, .. } in new.iter().filter(|grant| grant.is_default && !old.contains(grant))
            {
                revocations += &format!("REVOKE {privilege} {target} FROM {grantee};");
            }
            for Grant { privilege, grantee, is_grantable, .. } in old {
                let option = if *is_grantable { " WITH GRANT OPTION" } else { "" };
                grants += &format!("GRANT {privilege} {target} TO {grantee}{option};");
            }
        }
        // Revoking a privilege on a table also revokes it on its columns.
        Ok(connection.tx.batch_execute(&(revocations + &grants)).await?)
    }
}
