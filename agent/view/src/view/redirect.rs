//! Adapts a view's SQL to a replay, which begins with an empty schema beside the live tables.

use super::statement::{Dialect, lexemes};

/// The PostgreSQL schemas of the live tables and of the replay.
#[derive(Clone, Copy)]
pub(super) struct Schemas<'a> {
    pub(super) live: &'a str,
    pub(super) scratch: &'a str,
}

/// Returns `sql` without what would reach the live objects, or fail because they exist. SQLite has no `schemas`.
///
/// - `DROP ... IF EXISTS` is left out if only a later statement creates the object.
/// - Names lose the live schema as their qualifier. The `search_path` then finds the replay's object first.
/// - Privileges on all objects `IN SCHEMA` apply to those of the replay.
/// - `CREATE EXTENSION` accepts an extension that is installed.
pub(super) fn redirect(sql: &str, schemas: Option<Schemas<'_>>) -> String {
    let Some(lexemes) = lexemes(sql, if schemas.is_some() { Dialect::Postgres } else { Dialect::Sqlite }) else {
        return sql.into();
    };
    let mut statements: Vec<Vec<&str>> = lexemes.split_inclusive(|lexeme| *lexeme == ";").map(<[_]>::to_vec).collect();
    if let Some(schemas) = schemas {
        statements.iter_mut().for_each(|statement| redirect_statement(statement, schemas));
    }
    let words: Vec<Vec<String>> =
        statements.iter().map(|statement| words(statement).map(|(_, it)| it).collect()).collect();
    let is_needed = |index: usize| {
        let creation = dropped(&words[index]).and_then(|name| words.iter().position(|words| creates(words, name)));
        creation.is_none_or(|creation| creation < index)
    };
    (0..statements.len()).filter(|index| is_needed(*index)).map(|index| statements[index].concat()).collect()
}

/// Returns the lexemes that are not blank, each with its index. Names lose their quotes, or else their case.
fn words(statement: &[&str]) -> impl Iterator<Item = (usize, String)> {
    let word = |text: &str| match text.strip_prefix(['"', '`']) {
        Some(quoted) => quoted.trim_end_matches(['"', '`']).to_owned(),
        None => text.to_ascii_lowercase(),
    };
    statement.iter().enumerate().filter(|(_, text)| !text.trim().is_empty()).map(move |(at, text)| (at, word(text)))
}

fn redirect_statement<'a>(statement: &mut [&'a str], Schemas { live, scratch }: Schemas<'a>) {
    let (indexes, words): (Vec<usize>, Vec<String>) = words(statement).unzip();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    if matches!(words[..], ["create", "extension", name, ..] if name != "if") {
        statement[indexes[1]] = "EXTENSION IF NOT EXISTS";
    }
    for at in (0..words.len()).filter(|at| words[*at] == live) {
        match (&words[..at], &words[at + 1..]) {
            ([.., "."], _) => {}
            (_, [".", ..]) => statement[indexes[at]..=indexes[at + 1]].fill(" "),
            (["grant" | "revoke", .., "in", "schema"], _) => statement[indexes[at]] = scratch,
            _ => {}
        }
    }
}

/// Returns the name of the first object in `DROP ... IF EXISTS`.
fn dropped(words: &[String]) -> Option<&String> {
    let mut rest = words.iter().skip_while(|word| *word != "exists");
    rest.nth(1).filter(|_| words[0] == "drop")
}

fn creates(words: &[String], name: &str) -> bool {
    let mut head = words.iter().take_while(|word| !["(", "as", "on"].contains(&word.as_str()));
    head.next().is_some_and(|first| first == "create") && head.any(|word| word == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_postgres(sql: &str) -> String {
        let redirected = redirect(sql, Some(Schemas { live: "public", scratch: "scratch" }));
        redirected.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_drop_before_the_creation_is_left_out() {
        assert_eq!(
            in_postgres("DROP TABLE IF EXISTS public.T CASCADE; CREATE TABLE t (n int)"),
            "CREATE TABLE t (n int)"
        );
        for sql in ["DROP TABLE IF EXISTS t; CREATE TABLE u (t int)", "CREATE TABLE t (); DROP TABLE IF EXISTS t"] {
            assert_eq!(in_postgres(sql), sql);
        }
    }

    #[test]
    fn strings_and_other_qualifiers_stay() {
        assert_eq!(
            in_postgres(r#"INSERT INTO "public".t SELECT $1, 'public.t', u.public.x FROM other.u -- public.t"#),
            "INSERT INTO t SELECT $1, 'public.t', u.public.x FROM other.u"
        );
    }
}
