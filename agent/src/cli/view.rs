//! `quorate view`: runs, checks, rebuilds or resumes a view of a log or a topic in PostgreSQL or SQLite.

use super::find::{self, AgentTarget};
use super::interrupt::interrupted;
use super::left_out::checking_stream;
use super::output::{CliError, Exit, Ui};
use super::shards::in_shard;
use super::spread::SpreadArg;
use super::target::{Logs, Target, lookup_error};
use super::{Global, confirm, switch};
use clap::{Args, Subcommand};
use quorate_client::client::Client;
use quorate_client::named_file::{self, Rights};
use quorate_primitives::text;
use quorate_protocol::limits::{check_readable_stream, printable};
use quorate_view::view::{Database, Mapping, Position, Postgres, Sqlite, TableComparison, View, ViewError};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The maximum size of a mapping or a password file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Subcommands of `quorate view`.
#[derive(Debug, Subcommand)]
pub(crate) enum ViewCommand {
    /// Apply records to a PostgreSQL database
    Postgres {
        /// The database, as postgres://USER@HOST:PORT/DATABASE?sslmode=verify-full. Other users can see a command line,
        /// so put the password into PGPASSWORD, QUORATE_URL or --password-file
        #[arg(long, env = "QUORATE_URL", value_name = "URL")]
        url: String,
        /// Read the password from the first line of this file
        #[arg(long, env = "QUORATE_PASSWORD_FILE", value_name = "FILE")]
        password_file: Option<PathBuf>,
        #[command(flatten)]
        args: ViewArgs,
    },
    /// Apply records to an SQLite file
    Sqlite {
        /// The path of the database file, which is created if necessary
        #[arg(long, env = "QUORATE_URL", value_name = "FILE")]
        url: PathBuf,
        #[command(flatten)]
        args: ViewArgs,
    },
}

/// The arguments that both databases share.
#[derive(Debug, Args)]
pub(crate) struct ViewArgs {
    /// The name of the view and of its default table; it must be unique within the log
    #[arg(long, env = "QUORATE_NAME", value_name = "NAME")]
    name: String,
    /// Apply only the records of this stream
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM")]
    stream: Option<String>,
    /// A TOML file with a schema and the SQL statements to run for each record, instead of the default table
    #[arg(long, env = "QUORATE_MAPPING", value_name = "FILE")]
    mapping: Option<PathBuf>,
    /// Stop at the current end of the log instead of waiting for new records
    #[arg(long, env = "QUORATE_UNTIL_END", value_parser = switch())]
    until_end: bool,
    /// Replay the log into temporary tables, and exit with 9 if the view's tables differ
    #[arg(long, env = "QUORATE_CHECK", value_parser = switch())]
    check: bool,
    /// Replay the log into new tables, replace the view's tables with them, and exit
    #[arg(long, env = "QUORATE_REBUILD", value_parser = switch())]
    rebuild: bool,
    /// Keep the tables, bind the view to a restored or recovered log, and exit. After a recovery, state the offset at
    /// which the recovered history ended: --resume=OFFSET, or --resume=SHARD/OFFSET,... for a topic
    #[arg(long, value_name = "END", num_args = 0..=1, require_equals = true, value_delimiter = ',', value_parser = parse_end)]
    resume: Option<Vec<(Option<u32>, u64)>>,
    /// Do not ask before a rebuild
    #[arg(long)]
    yes: bool,
    /// Keep records from being deleted until the view has applied them, even while it is stopped
    #[arg(long, env = "QUORATE_PIN", value_parser = switch())]
    pin: bool,
    /// Like --pin, but only until the log reaches twice the limits of `quorate log keep`. It does not delay compaction
    #[arg(long, env = "QUORATE_HOLD_BACK", value_parser = switch())]
    hold_back: bool,
    /// Take over the view immediately, instead of waiting as a standby for the process that runs it
    #[arg(long, env = "QUORATE_TAKE_OVER", value_parser = switch())]
    take_over: bool,
    /// If records were trimmed before the view applied them, continue without them
    #[arg(long, env = "QUORATE_SKIP_TRIMMED", value_parser = switch())]
    skip_trimmed: bool,
    #[command(flatten)]
    spread: SpreadArg,
    #[command(flatten)]
    target: Target,
}

/// Parses `OFFSET` or `SHARD/OFFSET`.
fn parse_end(text: &str) -> Result<(Option<u32>, u64), String> {
    let (shard, offset) = text.split_once('/').map_or((None, text), |(shard, offset)| (Some(shard), offset));
    let end = shard.map(str::parse).transpose().and_then(|shard| Ok((shard, offset.parse()?)));
    end.map_err(|_| "write an offset such as 1200, or a shard and an offset such as 3/1200".into())
}

/// Validates the arguments and the mapping, and then operates the view.
pub(crate) async fn run(global: &Global, command: &ViewCommand, ui: &Ui) -> Result<(), CliError> {
    let (ViewCommand::Postgres { args, .. } | ViewCommand::Sqlite { args, .. }) = command;
    if args.check && args.rebuild || args.resume.is_some() && (args.check || args.rebuild) {
        let what = "--check, --rebuild and --resume cannot be combined";
        return Err(CliError::new(Exit::Usage, what, "run one after the other"));
    }
    ui.set_shard(args.target.shard.unwrap_or(0));
    View::check_name(&args.name).map_err(view_error)?;
    args.stream.as_deref().map_or(Ok(()), check_readable_stream).map_err(super::consume::usage_error)?;
    let database = database(command, args.mapping.as_deref().map(read_mapping).transpose()?)?;
    if args.rebuild {
        let what = format!("This replaces the tables of the view {}, and stops the process that runs it", args.name);
        confirm::proceed(&what, args.yes, ui)?;
    }
    let client = args.spread.apply(find::client(global, AgentTarget::Any)?);
    let result = match &args.target {
        // The view looks the topic up by itself, so that it waits for an unavailable cluster.
        Target { topic: Some(topic), shard: None } => operate(&client, Some(topic), database, args, ui).await,
        target => match target.resolve(&client, ui).await? {
            Logs::One(log) => {
                checking_stream(&log, (target, args.stream.as_deref()), ui, operate(&log, None, database, args, ui))
                    .await
            }
            Logs::Topic(shards) => operate(shards.require_one("this view")?, None, database, args, ui).await,
        },
    };
    client.close().await;
    result
}

fn database(command: &ViewCommand, mapping: Option<Mapping>) -> Result<Database, CliError> {
    let database = match command {
        ViewCommand::Postgres { url, password_file, .. } => {
            let mut postgres = Postgres::new(url).map_err(view_error)?;
            if let Some(path) = password_file {
                let text = read_text(path)?;
                postgres = postgres.password(text.lines().next().unwrap_or_default());
            }
            mapping.iter().try_fold(postgres, Postgres::mapping).map(Database::from)
        }
        ViewCommand::Sqlite { url, args } => {
            let unopened =
                |why| CliError { exit: Exit::Error, ..CliError::unopened(url, &why) }.specific_code("database");
            let rights = sqlite_rights(url, args).map_err(unopened)?;
            mapping.iter().try_fold(Sqlite::new(url).with_rights(rights), Sqlite::mapping).map(Database::from)
        }
    };
    database.map_err(mapping_error)
}

/// Chooses the rights for a database, and for the journals that SQLite creates beside it at any time.
fn sqlite_rights(path: &Path, args: &ViewArgs) -> std::io::Result<Rights> {
    let file =
        named_file::access(path, std::fs::canonicalize).or_else(|_| std::path::absolute(path)).unwrap_or_default();
    let Some(dir) = file.parent() else { return Ok(Rights::default()) };
    let attempt = match std::fs::File::options().read(true).write(!args.check).open(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => tempfile::tempfile_in(dir),
    };
    let rights = Rights::after(path, &attempt)?;
    // The statements of a mapping run with these rights too, and can attach any file.
    #[cfg(unix)]
    for trusted in [dir, path].into_iter().chain(args.mapping.as_deref()).filter(|_| rights.is_root()) {
        named_file::path::check(trusted, true)?;
    }
    Ok(rights)
}

fn read_mapping(path: &Path) -> Result<Mapping, CliError> {
    read_text(path)?.parse().map_err(mapping_error)
}

fn read_text(path: &Path) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    let why = match named_file::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(len) if len as u64 <= FILE_BYTES_MAX => match text::decode(&bytes) {
            Ok(text) => return Ok(text.into_owned()),
            Err(error) => error.to_string(),
        },
        Ok(_) => format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20),
        Err(error) => error.to_string(),
    };
    Err(CliError::new(Exit::Config, format!("cannot read {} ({why})", path.display()), "give a text file in UTF-8"))
}

/// Where a view continues: in its log, or in each shard of its topic.
enum Reached {
    Log(Position),
    Topic(BTreeMap<u32, Position>),
}

impl Reached {
    /// Returns the JSON object that names the view and its position.
    fn object(&self, name: &str) -> Value {
        match self {
            Self::Log(position) => json!({ "v": 1, "view": name, "position": position.offset }),
            Self::Topic(positions) => {
                let shards = positions.iter().map(|(shard, at)| json!({ "shard": shard, "position": at.offset }));
                json!({ "v": 1, "view": name, "shards": shards.collect::<Value>() })
            }
        }
    }
}

fn offsets(positions: &BTreeMap<u32, Position>) -> String {
    positions.iter().map(|(shard, position)| format!("{shard}/{}", position.offset)).collect::<Vec<_>>().join(" ")
}

/// Operates the view of `topic`, or else of the log of `client`.
async fn operate(
    client: &Client,
    topic: Option<&str>,
    database: Database,
    args: &ViewArgs,
    ui: &Ui,
) -> Result<(), CliError> {
    let (format, shard) = (ui.format, client.shard_number());
    let mut view = View::new(client, &args.name, database).map_err(view_error)?.on_notice(move |notice| {
        let (ui, text) = (Ui::new(format), notice.to_string());
        ui.set_shard(shard);
        match notice.warning_code() {
            None => ui.note(&text),
            Some(code) => ui.warn(code, &text),
        }
    });
    if let Some(stream) = &args.stream {
        view = view.stream(stream);
    }
    view = if args.pin { view.pin() } else { view };
    view = if args.hold_back { view.hold_back() } else { view };
    view = if args.take_over { view.take_over() } else { view };
    view = if args.skip_trimmed { view.skip_trimmed() } else { view };
    if let Some(ends) = &args.resume {
        let reached = resume(client, topic, &view, ends).await?;
        if !args.until_end {
            print_position(&args.name, "bound to this cluster", &reached, ui)?;
            ui.note("start the view again to apply new records");
            return Ok(());
        }
    }
    let mut is_interrupted = false;
    let stop = async {
        interrupted().await;
        is_interrupted = true;
    };
    let unfinished = || CliError::new(Exit::Interrupted, "interrupted", "run this again");
    if args.check || args.rebuild {
        let replayed = match topic {
            None => {
                view.replay(args.rebuild, stop).await.map(|done| done.map(|c| (Reached::Log(c.position), c.tables)))
            }
            Some(topic) => {
                let replayed = view.of_topic(topic).replay(args.rebuild, stop).await;
                replayed.map(|done| done.map(|c| (Reached::Topic(c.positions), c.tables)))
            }
        };
        let (reached, tables) = match replayed {
            Ok(replayed) => replayed.ok_or_else(unfinished)?,
            Err(error) => return Err(run_error(client, topic, error).await),
        };
        if args.check {
            return print_comparison(&args.name, &reached, &tables, ui);
        }
        print_position(&args.name, "rebuilt", &reached, ui)?;
        ui.note("start the view again to apply new records");
        return Ok(());
    }
    let followed = match topic {
        None => view.follow(args.until_end, stop).await.map(|done| done.map(Reached::Log)),
        Some(topic) => view.of_topic(topic).follow(args.until_end, stop).await.map(|done| done.map(Reached::Topic)),
    };
    match followed {
        Err(error) => Err(run_error(client, topic, error).await),
        // A signal is the normal end of a view that follows the log.
        _ if !args.until_end => Ok(()),
        Ok(Some(reached)) if !is_interrupted => print_position(&args.name, "up to date", &reached, ui),
        _ => Err(unfinished()),
    }
}

async fn resume(
    client: &Client,
    topic: Option<&str>,
    view: &View,
    ends: &[(Option<u32>, u64)],
) -> Result<Reached, CliError> {
    let misfit = |hint| CliError::new(Exit::Usage, "the value of --resume does not fit the view", hint);
    let resumed = match (topic, ends) {
        (None, []) => view.resume(None).await.map(Reached::Log),
        (None, [(shard, end)]) if shard.is_none_or(|shard| shard == client.shard_number()) => {
            view.resume(Some(*end)).await.map(Reached::Log)
        }
        (None, _) => return Err(misfit("give one offset, as in --resume=1200")),
        (Some(topic), _) => {
            let ends: Option<_> = ends.iter().map(|(shard, end)| shard.zip(Some(*end))).collect();
            let ends = ends.ok_or_else(|| misfit("name the shard of each offset, as in --resume=3/1200,4/980"))?;
            view.clone().of_topic(topic).resume(&ends).await.map(Reached::Topic)
        }
    };
    match resumed {
        Ok(reached) => Ok(reached),
        Err(error) => Err(run_error(client, topic, error).await),
    }
}

fn print_position(name: &str, state: &str, reached: &Reached, ui: &Ui) -> Result<(), CliError> {
    match reached {
        _ if ui.is_json() => ui.json(&reached.object(name)),
        Reached::Log(at) => ui.line(&format!("the view {name} is {state}; its next offset is {}", at.offset)),
        Reached::Topic(at) => ui.line(&format!("the view {name} is {state}; its next offsets are {}", offsets(at))),
    }
}

fn print_comparison(name: &str, reached: &Reached, tables: &[TableComparison], ui: &Ui) -> Result<(), CliError> {
    let is_equal = tables.iter().all(TableComparison::is_equal);
    let source = match reached {
        Reached::Log(position) => format!("the log before offset {}", position.offset),
        Reached::Topic(positions) => format!("the topic before the offsets {}", offsets(positions)),
    };
    if ui.is_json() {
        let table = |table: &TableComparison| {
            let TableComparison { name, has_same_columns, rows, missing, unexpected, .. } = table;
            json!({ "name": name, "same_columns": has_same_columns, "rows": rows, "missing": missing, "unexpected": unexpected })
        };
        let mut object = reached.object(name);
        object["equal"] = is_equal.into();
        object["tables"] = tables.iter().map(table).collect();
        ui.json(&object)?;
    } else {
        for table @ TableComparison { name, has_same_columns, rows, missing, unexpected, .. } in tables {
            let verdict = match has_same_columns {
                false => "the table is missing or has other columns".to_owned(),
                true if table.is_equal() => "equal".to_owned(),
                true => format!("{missing} missing, {unexpected} unexpected"),
            };
            ui.line(&format!("{}: {rows} {}, {verdict}", printable(name), if *rows == 1 { "row" } else { "rows" }))?;
        }
        if is_equal {
            ui.line(&format!("the view {name} matches {source}"))?;
        }
    }
    if is_equal {
        return Ok(());
    }
    let what = format!("the view {name} differs from {source}");
    Err(CliError::new(Exit::Unhealthy, what, "find what else writes to its tables, and repair them with --rebuild"))
}

fn mapping_error(error: ViewError) -> CliError {
    CliError::from_parts(Exit::Config, error.what_and_next())
}

/// Converts the error of a view that follows the log of `client`. If the view was made from another log of this cluster,
/// the hint names that log. A rebuild would replace the tables with the records of the wrong one.
async fn run_error(client: &Client, topic: Option<&str>, error: ViewError) -> CliError {
    let error = match (topic, error) {
        (Some(topic), ViewError::Client(error)) => return lookup_error(client, topic, error).await,
        (_, error) => error,
    };
    let ViewError::OtherLog { expected, .. } = &error else { return view_error(error) };
    let Ok(topics) = client.topics().await else { return view_error(error) };
    let shard = topics.iter().flat_map(|topic| &topic.shards).find(|shard| hex::encode(shard.log_id) == *expected);
    let main_log_id = async { client.shard(0).await?.log_id().await };
    let (log, hint) = match shard {
        Some(shard) => (format!("shard {}", shard.shard), format!("give --shard {}", shard.shard)),
        None if client.shard_number() == 0 => return view_error(error),
        None if main_log_id.await.is_ok_and(|id| id == *expected) => ("the main log".into(), "omit --shard".into()),
        None => ("a deleted or replaced log".into(), error.what_and_next()[1].clone()),
    };
    let selected = match client.shard_number() {
        0 => "the main log".into(),
        number => format!("shard {number}"),
    };
    let what = format!("the view was made from {log}, not from {selected}");
    CliError::new(Exit::Refused, what, format!("{hint}; a second view needs another --name"))
}

fn view_error(error: ViewError) -> CliError {
    #[deny(clippy::wildcard_enum_match_arm)]
    let (exit, code) = match error {
        ViewError::Client(error) => return find::reader_error(error),
        ViewError::Shard { shard, cause } => return in_shard(shard, view_error(*cause)),
        ViewError::Invalid { .. } => (Exit::Usage, None),
        ViewError::Unavailable { .. } | ViewError::Connect { .. } | ViewError::Database { .. } => {
            (Exit::Error, Some("database"))
        }
        ViewError::Rejected { .. } => (Exit::Error, Some("record_rejected")),
        ViewError::NotFound | ViewError::Trimmed { .. } | ViewError::Incomplete { .. } => (Exit::NotFound, None),
        ViewError::OtherLog { .. }
        | ViewError::NotInHistory { .. }
        | ViewError::OtherTopic { .. }
        | ViewError::OtherStream { .. }
        | ViewError::AheadOfLog { .. } => (Exit::Refused, None),
        ViewError::Fenced | ViewError::Rebuilt => (Exit::Conflict, None),
        _ => (Exit::Error, None),
    };
    CliError { specific_code: code, ..CliError::from_parts(exit, error.what_and_next()) }
}
