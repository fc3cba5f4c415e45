//! Adapts a view's SQL to a replay, which begins with an empty schema beside the live tables.

use super::statement::{Dialect, lexemes};

/// The PostgreSQL schemas of the live tables and of the replay.
#[derive(Clone, Copy)]
pub(super) struct Schemas<'a> {
    pub(super) live: &'a str,
    pub(super) scratch: &'a str,
}

/// Returns `sql` without what would reach the live objects, or fail because they exist. `schema` is the view's schema,
/// which `sql` may be too. SQLite has no `schemas`.
///
/// - `DROP ... IF EXISTS` is left out if only a later statement creates the object.
/// - Names of the view's objects lose the live schema as their qualifier, so the `search_path` finds those of the replay.
/// - A statement that sets the `search_path` to nothing or to the live schema is left out, as `pg_dump` writes one.
/// - Privileges on all objects `IN SCHEMA` apply to those of the replay.
/// - `CREATE EXTENSION` accepts an extension that is installed.
pub(super) fn redirect(sql: &str, schema: &str, schemas: Option<Schemas<'_>>) -> String {
    let dialect = if schemas.is_some() { Dialect::Postgres } else { Dialect::Sqlite };
    let (Some(statements), Some(of_schema)) = (parse(sql, dialect), parse(schema, dialect)) else { return sql.into() };
    let creation = |name: &String| of_schema.iter().position(|statement| statement.created().any(|it| it == name));
    let mut redirected = String::new();
    for (index, mut statement) in statements.into_iter().enumerate() {
        let is_dropped_early = statement.dropped().filter_map(creation).min().is_some_and(|first| first > index);
        if sql == schema && is_dropped_early || schemas.is_some_and(|schemas| statement.sets_path(schemas.live)) {
            continue;
        }
        if let Some(schemas) = schemas {
            statement.redirect(schemas, |name| creation(name).is_some());
        }
        redirected.extend(statement.lexemes);
    }
    redirected
}

struct Statement {
    lexemes: Vec<String>,
    /// The lexemes that are not blank, in lower case and without the quotes of names.
    words: Vec<String>,
    /// The index of each word in `lexemes`.
    indexes: Vec<usize>,
}

fn parse(sql: &str, dialect: Dialect) -> Option<Vec<Statement>> {
    let statement = |lexemes: &[&str]| {
        let word = |text: &str| text.trim_matches(['"', '`', '[', ']']).to_lowercase();
        let words = lexemes.iter().enumerate().filter(|(_, text)| !text.trim().is_empty());
        let (indexes, words) = words.map(|(index, text)| (index, word(text))).unzip();
        Statement { lexemes: lexemes.iter().map(|text| (*text).to_owned()).collect(), words, indexes }
    };
    Some(lexemes(sql, dialect)?.split_inclusive(|lexeme| *lexeme == ";").map(statement).collect())
}

impl Statement {
    /// Returns the words after `first`, if the statement begins with that, up to its body.
    fn head(&self, first: &str) -> impl Iterator<Item = &String> {
        let rest = self.words.split_first().filter(|(word, _)| *word == first).map_or(&[][..], |(_, rest)| rest);
        rest.iter().take_while(|word| !["(", "as", "on"].contains(&word.as_str()))
    }

    /// Returns words that include the name of the object that the statement creates, but not its qualifier.
    fn created(&self) -> impl Iterator<Item = &String> {
        let words = self.head("create").enumerate();
        words
            .filter(|(index, word)| *word != "." && self.words.get(index + 2).is_none_or(|next| next != "."))
            .map(|(_, word)| word)
    }

    /// Returns the words after `DROP ... IF EXISTS`.
    fn dropped(&self) -> impl Iterator<Item = &String> {
        self.head("drop").skip_while(|word| *word != "exists").skip(1)
    }

    fn sets_path(&self, live: &str) -> bool {
        let words: Vec<&str> =
            self.words.iter().map(|word| word.trim_matches('\'')).filter(|word| *word != ";").collect();
        match words[..] {
            ["set", "search_path", _, path]
            | ["select", .., "set_config", "(", "search_path", ",", path, ",", _, ")"] => {
                path.is_empty() || path == live.to_lowercase()
            }
            _ => false,
        }
    }

    fn redirect(&mut self, Schemas { live, scratch }: Schemas<'_>, is_own: impl Fn(&String) -> bool) {
        let Self { lexemes, words: owned, indexes } = self;
        let words: Vec<&str> = owned.iter().map(String::as_str).collect();
        if matches!(words[..], ["create", "extension", name, ..] if name != "if") {
            lexemes[indexes[1]] = "EXTENSION IF NOT EXISTS".into();
        }
        for (at, &index) in indexes.iter().enumerate() {
            let is_live = words[at] == live.to_lowercase();
            match (&words[..at], &words[at + 1..]) {
                ([.., "."], _) => {}
                (_, [".", _, ..]) if is_live && is_own(&owned[at + 2]) => {
                    lexemes[index..=indexes[at + 1]].fill(" ".into())
                }
                (["grant" | "revoke", .., "in", "schema"], _) if is_live => lexemes[index] = scratch.into(),
                ([.., "nextval", "("], _) => lexemes[index] = lexemes[index].replacen(&format!("'{live}."), "'", 1),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_postgres(sql: &str) -> String {
        let redirected = redirect(sql, sql, Some(Schemas { live: "public", scratch: "scratch" }));
        redirected.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_drop_before_the_creation_is_left_out() {
        assert_eq!(
            in_postgres("DROP TABLE IF EXISTS old, public.T CASCADE; CREATE TABLE t (n int)"),
            "CREATE TABLE t (n int)"
        );
        assert_eq!(redirect("DROP TABLE IF EXISTS [t]", "", None), "DROP TABLE IF EXISTS [t]");
        for sql in ["DROP TABLE IF EXISTS t; CREATE TABLE u (t int)", "CREATE TABLE t (); DROP TABLE IF EXISTS t"] {
            assert_eq!(in_postgres(sql), sql);
        }
    }

    #[test]
    fn only_own_objects_lose_their_qualifier() {
        assert_eq!(
            in_postgres(r#"CREATE VIEW "public".t AS SELECT $1, 'public.t', u.public.t FROM public.u -- public.t"#),
            "CREATE VIEW t AS SELECT $1, 'public.t', u.public.t FROM public.u"
        );
    }

    #[test]
    fn only_a_search_path_that_changes_nothing_is_left_out() {
        assert_eq!(
            in_postgres("SET search_path = public; SELECT pg_catalog.set_config('search_path', '', false);"),
            ""
        );
        assert_eq!(in_postgres("SET search_path TO other"), "SET search_path TO other");
    }
}
