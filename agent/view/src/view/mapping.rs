//! Mappings: a schema, and the SQL statements to run for each record, read from TOML.

use super::database::Failure;
use super::error::ViewError;
use super::report::Warnings;
use super::statement::{Dialect, Statement, check_schema, compile, lexemes};
use quorate_client::client::Item;
use quorate_protocol::api::pins::{DROPPED_EVENT, EVENTS};
use quorate_protocol::limits::{check_label, check_readable_stream, printable};
use serde::Deserialize;
use std::ops::Range;
use std::str::FromStr;

/// A view's schema, and the statements that apply records to it. Parse it from TOML:
///
/// ```
/// # mod quorate { pub use quorate_view::view; }
/// let mapping: quorate::view::Mapping = r#"
///     schema = "CREATE TABLE orders (id text PRIMARY KEY, total bigint NOT NULL)"
///
///     [[on]]
///     type = "placed"
///     sql = "INSERT INTO orders VALUES (:key, :value.total)"
/// "#.parse()?;
/// # Ok::<(), quorate::view::ViewError>(())
/// ```
///
/// A record runs the statements of every rule whose `stream` and `type` match, in the order of the file.
#[derive(Clone, Debug)]
pub struct Mapping(File);

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    schema: Option<Sql>,
    #[serde(default)]
    on: Vec<Rule>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    stream: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    sql: Sql,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected a string or an array of strings")]
enum Sql {
    One(String),
    Many(Vec<String>),
}

impl Sql {
    fn parts(&self) -> &[String] {
        match self {
            Self::One(sql) => std::slice::from_ref(sql),
            Self::Many(parts) => parts,
        }
    }
}

impl FromStr for Mapping {
    type Err = ViewError;

    fn from_str(text: &str) -> Result<Self, ViewError> {
        let text = text.replace("\r\n", "\n");
        let file: File = toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            invalid(&format!("line {}", before.matches('\n').count() + 1), error.message())
        })?;
        if file.on.is_empty() {
            return Err(ViewError::invalid("the mapping has no rule; add an [[on]] table with the key sql"));
        }
        Ok(Self(file))
    }
}

fn invalid(section: &str, why: &str) -> ViewError {
    ViewError::invalid(format!("the mapping is invalid in {section}: {}", printable(why)))
}

impl Mapping {
    /// Returns the schema and the rules for a database.
    pub(super) fn compile(&self, dialect: Dialect) -> Result<(String, Rules), ViewError> {
        // The line break ends a comment at the end of a part.
        let schema = self.0.schema.as_ref().map(|sql| sql.parts().join("\n;\n")).unwrap_or_default();
        check_schema(&schema, dialect).map_err(|why| invalid("its schema", &why))?;
        let mut rules = Rules::default();
        for (index, rule) in self.0.on.iter().enumerate() {
            let fail = |why: String| invalid(&format!("rule {}", index + 1), &why);
            let stream = rule.stream.as_deref().map_or(Ok(()), check_readable_stream);
            let kind = rule.kind.as_deref().map_or(Ok(()), |kind| check_label("type", kind));
            stream.and(kind).map_err(|illegal| fail(illegal.to_string()))?;
            let first = rules.statements.len();
            for sql in rule.sql.parts() {
                rules.statements.extend(compile(sql, dialect).map_err(fail)?);
            }
            rules.rules.push((rule.clone(), first..rules.statements.len()));
        }
        Ok((schema, rules))
    }
}

/// The compiled rules of a mapping.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    pub(super) statements: Vec<Statement>,
    /// Whether the view reads only one stream.
    has_stream: bool,
    /// Each rule, with the indexes of its statements.
    rules: Vec<(Rule, Range<usize>)>,
}

impl Rules {
    /// Records that the view reads only `stream`, and warns of the rules for other streams.
    pub(super) fn restrict_to(&mut self, stream: &str, warnings: &Warnings) {
        self.has_stream = true;
        let unused = self.rules.iter().enumerate().filter_map(|(index, (rule, _))| {
            let other = rule.stream.as_deref().filter(|other| *other != stream)?;
            Some(format!("rule {} (stream {other})", index + 1))
        });
        let unused = unused.collect::<Vec<_>>().join(", ");
        if !unused.is_empty() {
            let why = format!("the view reads only the stream {}", printable(stream));
            let next = "after a correction, rebuild the view to apply the records that it skipped";
            warnings.add("view_rule_unused", || format!("{unused} of the mapping can never match: {why}; {next}"));
        }
    }

    pub(super) fn names_stream(&self, stream: &str) -> bool {
        self.rules.iter().any(|(rule, _)| rule.stream.as_deref() == Some(stream))
    }

    /// Returns the indexes of the statements to run for `item`. A dead letter matches only if its stream is named.
    ///
    /// The marker of a dropped event matches only rules that name its type. Without such a rule it is an error, because
    /// the tables would silently lack the event's effect.
    pub(super) fn select(&self, item: &Item) -> Result<Vec<usize>, Failure> {
        let (record, matches_any) = (&item.stored.record, self.has_stream || !item.is_dead_letter());
        let is_dropped = record.kind == DROPPED_EVENT && record.stream.ends_with(EVENTS);
        let of_stream =
            self.rules.iter().filter(|(rule, _)| rule.stream.as_ref().map_or(matches_any, |s| *s == record.stream));
        let matching =
            of_stream.clone().filter(|(rule, _)| rule.kind.as_ref().map_or(!is_dropped, |kind| *kind == record.kind));
        if is_dropped && of_stream.count() > 0 && matching.clone().count() == 0 {
            return Err(Failure::permanent(format!(
                "it replaces an event that was too large; add a rule for the type {DROPPED_EVENT}"
            )));
        }
        Ok(matching.flat_map(|(_, indexes)| indexes.clone()).collect())
    }

    /// Returns the unquoted words of the statements and of `schema` as a JSON array. They include the tables' names.
    pub(super) fn words(&self, schema: &str, dialect: Dialect) -> String {
        let all = self.statements.iter().map(|it| &*it.sql).chain([schema]).filter_map(|sql| lexemes(sql, dialect));
        serde_json::Value::from_iter(all.flatten().map(|word| word.trim_matches(['"', '`', '[', ']']))).to_string()
    }

    /// Names the rule of the statement `index` in a failure to prepare it.
    pub(super) fn explain(&self, index: usize, failure: Failure) -> Failure {
        let rule = self.rules.iter().take_while(|(_, indexes)| indexes.end <= index).count() + 1;
        let cause = format!("rule {rule} of the mapping: {}", super::error::describe(&failure.cause));
        if failure.is_temporary { failure } else { Failure::permanent(cause) }
    }
}
