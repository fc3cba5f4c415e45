//! Determines which parts of an input earlier runs imported, and claims the producer name under which this run
//! continues.
//! The log stores the progress of an import under a producer name. An input's base name is its `--id`, or else
//! `import.head.HASH` of the file's first records.
//! | producer name | what its progress counts |
//! |---|---|
//! | the base name | all records except durable events |
//! | `import.HASH` of the base name and a stream | the records of that stream, for `--stream` |
//! | `import.HASH` of the whole file | all records except durable events; written only by imports without an id below feature level 5 |
//! | `import.streams.HASH` of the base name | nothing: it marks that a run used `--stream` |
//! | `import.tail.HASH` of the records after the first ones | nothing: it marks that a file with those records was imported |
//! | `import.checked.HASH` of the base name | nothing: it marks an import that began under the check of Kafka's keys |
//! A run claims its own name first, then the names of other runs that select some of the same records. Claiming a name
//! fences its previous owner, so two such runs cannot both append. In a topic, each name exists in every shard.

use super::destination::Destination;
use super::file::{CheckedFile, Fingerprint, HEAD_RECORDS, blocking};
use super::imported::{Imported, conflict};
use super::route::Route;
use super::source::{ByText, Selection, Source};
use crate::input_scope::InputScope;
use crate::output::{CliError, Exit, Outcome};
use crate::resume::Prefixes;
use quorate_client::client::{ProducerScope, Resumed};
use quorate_protocol::api::progress::Progress;
use std::collections::{BTreeSet, VecDeque};
use std::io::Read;
use std::slice;
use xxhash_rust::xxh3::xxh3_128;

/// The producer that this run appends with, and the parts of the input that it skips.
pub(super) struct Plan {
    /// One for each log.
    pub(super) producers: Vec<Resumed>,
    pub(super) route: Route,
    /// The name that a run claims before it appends, if it refuses to move Kafka's keys.
    pub(super) check_marker: (String, ProducerScope),
    /// Whether the import was begun without that check, and so may continue without it.
    pub(super) is_unchecked: bool,
    /// Whether later sections of the file were imported as separate files.
    pub(super) has_pieces: bool,
    pub(super) imported: Imported,
}

/// A producer name that this run owns in every log.
struct Claim {
    producers: Vec<Resumed>,
    prefixes: Prefixes,
}

/// Returns the producer name under which the log stores the import progress of the records in `selection`. `base` is
/// the producer name of the input as a whole.
fn name_of(base: &str, selection: &Selection) -> String {
    match &selection.0 {
        Some(stream) => format!("import.{:032x}", xxh3_128(format!("{base} {stream}").as_bytes())),
        None => base.to_owned(),
    }
}

fn head_name(head: Progress) -> String {
    format!("import.head.{:032x}", head.hash)
}

fn tail_name(file: Fingerprint) -> String {
    format!("import.tail.{:032x}", file.tail.hash)
}

/// Reads the first few records of each requested section of a file. These records show whether the section was imported
/// earlier as a separate file. Sections must be requested in ascending order of position.
struct HeadReader<R> {
    source: Source<R>,
    /// Number of records read so far.
    position: u64,
    /// The most recently read records. They are kept because they may be needed again: if the current section has only
    /// one record, the next section starts among them.
    lines: VecDeque<ByText<Vec<u8>>>,
}

impl<R: Read> HeadReader<R> {
    /// Returns the producer names that an earlier import would have used if the section after the first `start` records
    /// had been a separate file. The name is a hash of a file's first records, so each text has up to two: one for a
    /// file with a single record, and one for a longer file.
    fn names_at(&mut self, start: u64) -> Result<Vec<String>, CliError> {
        while self.position < start + HEAD_RECORDS && self.source.next_of(&Selection(None))?.is_some() {
            if self.position >= start {
                let ByText { plain, verbatim } = self.source.texts();
                self.lines.push_back(ByText { plain: plain.to_vec(), verbatim: verbatim.to_vec() });
            }
            self.position += 1;
        }
        while self.lines.len() as u64 > self.position.saturating_sub(start) {
            self.lines.pop_front();
        }
        let mut head = ByText::<Progress>::default();
        let names = self.lines.iter().flat_map(|line| {
            head.plain.advance(&line.plain);
            head.verbatim.advance(&line.verbatim);
            [head.plain, head.verbatim].map(head_name)
        });
        Ok(names.collect())
    }
}

/// Plans an import. At least one of `id` and `file` must be given.
pub(super) async fn plan(
    destination: &Destination,
    id: Option<&str>,
    file: Option<&CheckedFile>,
    selection: &Selection,
) -> Result<Plan, CliError> {
    let tokens = vec![0; destination.logs().len()];
    let scope = InputScope::new(destination.logs()).await?;
    let planner =
        Planner { destination, scope, selection, file, tokens, has_pieces: false, imported: Imported::default() };
    match (id, file) {
        (None, Some(file)) => planner.by_contents(file).await,
        (id, _) => planner.by_id(id.unwrap_or_default()).await,
    }
}

struct Planner<'a> {
    destination: &'a Destination,
    scope: InputScope<'a>,
    selection: &'a Selection,
    file: Option<&'a CheckedFile>,
    /// The latest fencing token that this run has received from each log.
    tokens: Vec<u64>,
    has_pieces: bool,
    imported: Imported,
}

impl Planner<'_> {
    async fn by_id(mut self, id: &str) -> Result<Plan, CliError> {
        let own = self.claim_names(id).await?;
        self.into_plan(id, own).await
    }

    async fn into_plan(mut self, base: &str, own: Claim) -> Result<Plan, CliError> {
        let parts = self.imported.prefixes();
        let mut route = Route::of(&own.prefixes);
        route.follow(parts);
        let has_parts = !parts.is_empty();
        let check_marker = format!("import.checked.{:032x}", xxh3_128(base.as_bytes()));
        let is_unchecked = has_parts && !self.look_up(slice::from_ref(&check_marker)).await?.contains(&true);
        let scope = self.scope.of(&check_marker, &self.tokens).await?;
        let check_marker = (check_marker, scope);
        let Self { has_pieces, imported, .. } = self;
        Ok(Plan { producers: own.producers, route, check_marker, is_unchecked, has_pieces, imported })
    }

    async fn by_contents(mut self, file: &CheckedFile) -> Result<Plan, CliError> {
        let whole_file_name = format!("import.{:032x}", file.hash);
        let ByText { plain, verbatim } = file.fingerprints;
        let names = [head_name(plain.head), head_name(verbatim.head), tail_name(plain), tail_name(verbatim)];
        let found = self.look_up(&names).await?;
        let [mut base, verbatim_base, tail, _] = names;
        let [is_known, is_verbatim_known, is_tail_known, is_verbatim_tail_known] = std::array::from_fn(|at| found[at]);
        if !is_known && !is_verbatim_known && (is_tail_known || is_verbatim_tail_known) && self.overlaps_full_import() {
            let what = format!("the file differs from one that was imported only in its first {HEAD_RECORDS} records");
            return Err(conflict(what));
        }
        // An import that 0.1.4 or an earlier release has begun continues under its name.
        if is_verbatim_known && verbatim_base != base {
            if is_known {
                self.claim_names(&base).await?;
            }
            base = verbatim_base;
        }
        let own = self.claim_names(&base).await?;
        if !is_tail_known && plain.tail.lines > 0 && self.overlaps_full_import() {
            self.claim(&tail).await?;
        }
        // An earlier run may have stored this file's import progress under another producer name, so check two more.
        // One is the hash of the whole file, which imports used below feature level 5. The other is the hash of the
        // first record, which was used if the file had only that record at the time.
        let mut others = vec![(name_of(&whole_file_name, self.selection), self.selection.clone())];
        if self.selection.0.is_some() {
            others.push((whole_file_name, Selection(None)));
        }
        if plain.first != plain.head {
            let scope = self.selection.scope();
            let names = BTreeSet::from([plain.first, verbatim.first].map(head_name));
            others.extend(names.iter().map(|name| (name_of(name, &scope), scope.clone())));
        }
        self.add_existing(0, others).await?;
        if self.overlaps_full_import() {
            self.add_following_parts(file).await?;
        }
        self.into_plan(&base, own).await
    }

    /// Returns whether this run selects any records that an import without `--stream` would also select.
    fn overlaps_full_import(&self) -> bool {
        self.selection.scope() == Selection(None)
    }

    /// Claims the producer name under which this run stores its progress. Also claims the names of other runs that
    /// select some of the same records, which stops those runs from appending. `base` is the producer name of the input
    /// as a whole.
    async fn claim_names(&mut self, base: &str) -> Result<Claim, CliError> {
        let own = self.claim(&name_of(base, self.selection)).await?;
        self.imported.add(self.selection, 0, own.prefixes.clone());
        if !self.overlaps_full_import() {
            return Ok(own);
        }
        let by_stream = format!("import.streams.{:032x}", xxh3_128(base.as_bytes()));
        if self.selection.0.is_some() {
            self.claim(&by_stream).await?;
            // Use the progress stored by an earlier run without `--stream` only if that progress includes a hash. A
            // record count alone may belong to a different input with the same id. Trusting it would skip records that
            // were never imported.
            let all_streams = self.claim(base).await?.prefixes;
            if !all_streams.lacks_hash() {
                self.imported.add(&Selection(None), 0, all_streams);
            }
        } else if self.look_up(slice::from_ref(&by_stream)).await?.contains(&true) {
            // Earlier runs imported single streams of this input. This run must verify those records before it appends
            // any others, so the input must be a file. A pipe can be read only once, so records of other streams would
            // be appended before the verification is complete.
            let Some(file) = self.file else {
                let what = "single streams of this input were imported with this id, which a pipe cannot verify";
                let hint = "give the input as a file, or import the other streams with --stream";
                return Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied));
            };
            let streams = file.streams.iter().map(|stream| Selection(Some(stream.clone())));
            self.add_existing(0, streams.map(|stream| (name_of(base, &stream), stream)).collect()).await?;
        }
        Ok(own)
    }

    /// For each producer name in `all` that exists in the log, claims the name and registers the part of the input that
    /// was imported under it. Each part starts after `start` records of its selection.
    async fn add_existing(&mut self, start: u64, all: Vec<(String, Selection)>) -> Result<(), CliError> {
        let (names, selections): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let found = self.look_up(&names).await?;
        for ((name, selection), _) in names.iter().zip(selections).zip(found).filter(|(_, exists)| *exists) {
            let prefixes = self.claim(name).await?.prefixes;
            self.imported.add(&selection, start, prefixes);
        }
        Ok(())
    }

    /// Finds and registers sections of the file that earlier runs imported as separate files, for example after the
    /// file was cut up with `split`. Only sections that directly follow an already imported part are found.
    async fn add_following_parts(&mut self, file: &CheckedFile) -> Result<(), CliError> {
        // If the file's first records occur again later in the file, they must not be mistaken for the start of another
        // imported part.
        let ByText { plain, verbatim } = file.fingerprints;
        let mut seen = BTreeSet::from([plain.first, plain.head, verbatim.first, verbatim.head].map(head_name));
        let mut heads = HeadReader { source: file.pass()?, position: 0, lines: VecDeque::new() };
        let mut start = self.imported.end();
        while start > 0 && start < plain.head.lines + plain.tail.lines {
            let mut names;
            (heads, names) = blocking(move || heads.names_at(start).map(|names| (heads, names))).await?;
            names.retain(|name| seen.insert(name.clone()));
            self.add_existing(start, names.into_iter().map(|name| (name, Selection(None))).collect()).await?;
            if self.imported.end() == start {
                break;
            }
            (start, self.has_pieces) = (self.imported.end(), true);
        }
        Ok(())
    }

    async fn claim(&mut self, name: &str) -> Result<Claim, CliError> {
        let scope = self.scope.of(name, &self.tokens).await?;
        let producers = self.destination.resume(name, scope).await?;
        self.tokens = producers.iter().map(|producer| producer.token).collect();
        Ok(Claim { prefixes: Prefixes::of(name, &producers), producers })
    }

    /// Returns for each named producer whether any log has it.
    async fn look_up(&mut self, names: &[String]) -> Result<Vec<bool>, CliError> {
        Ok(self.scope.locate(names, &self.tokens).await?.iter().map(Option::is_some).collect())
    }
}
