//! `quorate kv import`: validates a whole dump against the limits of the cluster, then writes it in transactions.
//!
//! Each key is written once, with its last entry in the input, so concurrent transactions may commit in any order.

use super::arguments::Target;
use super::dump::{Dump, Entry, weight};
use super::export::CountObject;
use super::input;
use super::report::{input_error, keys, report_committed};
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Outcome, Ui, bytes, thousands};
use clap::Args;
use quorate_client::client::{Client, ClientError, Kv};
use quorate_client::named_file;
use quorate_protocol::access::Resource;
use quorate_protocol::api::{Reason, WriteEffect};
use quorate_protocol::kv::{TXN_BYTES_MAX, TXN_OPERATIONS_MAX};
use quorate_protocol::limits::{printable, shown};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::task::JoinSet;

/// The maximum number of transactions in flight.
const IN_FLIGHT_MAX: usize = 16;
/// The size in flight from which no further transaction is sent, so that each can finish in time on a slow link.
const IN_FLIGHT_BYTES: usize = TXN_BYTES_MAX + 1;
const RETRY_HINT: &str = "run the same command again: it overwrites the keys with the same values";

type Entries = BTreeMap<String, Entry>;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The file to read; - for standard input. Its keys are overwritten, and other keys stay
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Drop etcd's leases and Consul's flags, and accept a dump of etcd that seems to lack keys or values
    #[arg(long)]
    allow_loss: bool,
}

pub(super) async fn run(target: Target<'_>, args: &ImportArgs, ui: &Ui) -> Result<(), CliError> {
    let dump = if args.file == Path::new("-") {
        Dump::read(input::stdin("the keys", ui))?
    } else {
        let name = printable(&args.file.display().to_string());
        let file = named_file::open(&args.file);
        let file = file.map_err(|error| input_error(format!("cannot read {name} ({error})"), "check the path"))?;
        Dump::read(file).map_err(|error| CliError { message: format!("{name}: {}", error.message), ..error })?
    };
    let (total, mut warnings) = (dump.entries.len() as u64, dump.losses());
    if !warnings.is_empty() && !args.allow_loss {
        let losses = Vec::from_iter(warnings.iter().map(|(_, what)| what.as_str())).join("; and ");
        let error =
            input_error(format!("the keys cannot be imported whole: {losses}"), "accept that with --allow-loss");
        return Err(CliError { exit: Exit::Refused, ..error });
    }
    if !dump.has_json {
        let what = "the input is empty: either there were no keys to export, or the command that wrote it failed";
        warnings.push(("incomplete", what.into()));
    }
    let imported = target.with_client(async |client| {
        let kv = client.kv(target.store);
        let phases = plan(client, &kv, target.store, dump).await?;
        warnings.iter().for_each(|(code, message)| ui.warn(code, message));
        let mut written = 0;
        let result = tokio::select! {
            result = write(&kv, phases, &mut written) => result,
            _ = tokio::signal::ctrl_c() => Err(CliError::new(Exit::Interrupted, "interrupted", "").outcome(Outcome::Unknown)),
        };
        if written > 0 {
            ui.raise_effect(WriteEffect::Applied);
        }
        result.map_err(|error| with_progress(error, written, total).allowing_partial())
    });
    imported.await?;
    let printed = match ui.is_json() {
        true => ui.json(&CountObject { v: 1, keys: total }),
        false => ui.line(&format!("{} imported", keys(total))),
    };
    report_committed(printed, ui)
}

/// Checks `dump` against the cluster's limits and a team's rights and shares, and splits it into two phases. If space is
/// short, the first phase has the keys that do not grow, so that no limit is exceeded on the way.
async fn plan(client: &Client, kv: &Kv, store: &str, dump: Dump) -> Result<[Entries; 2], CliError> {
    let failed = |error| find::error(error, false).outcome(Outcome::NotApplied);
    let Dump { entries: mut growing, bytes: added, .. } = dump;
    let usage = kv.usage().await.map_err(failed)?;
    let value_max = client.status().await.map_err(failed)?.record_bytes_max;
    if let Some((key, entry)) = growing.iter().find(|(_, entry)| entry.value.len() as u64 > value_max) {
        let (key, len) = (shown(key), entry.value.len());
        let what = format!("the value of {key} has {len} bytes, and the cluster's record_bytes_max is {value_max}");
        return Err(input_error(what, "shorten or remove it"));
    }
    let mut shares = client.allowances(Resource::Key, store).await.map_err(failed)?;
    for (key, entry) in &growing {
        let Some(share) = shares.iter_mut().find(|share| share.covers(key)) else {
            let what = format!("your team may not write the key {}", shown(key));
            let error = input_error(what, "remove it, or ask an admin for the right with `quorate grant`");
            return Err(CliError { exit: Exit::NotAuthorised, ..error });
        };
        share.free -= weight(key, &entry.value) as i64;
    }
    let share_of = |key: &str| shares.iter().position(|share| share.covers(key)).unwrap_or_default();
    let mut free: Vec<i64> = shares.iter().map(|share| share.free).collect();
    let (mut total, mut shrinking) = (usage.bytes + added, Entries::new());
    if growing.keys().any(|key| total > usage.bytes_max || free[share_of(key)] < 0) {
        for old in kv.list(common_prefix(&growing)).await.map_err(failed)?.keys {
            let Some(new) = growing.get(&old.key) else { continue };
            total = total.saturating_sub(weight(&old.key, &old.value));
            free[share_of(&old.key)] = free[share_of(&old.key)].saturating_add(weight(&old.key, &old.value) as i64);
            if new.value.len() <= old.value.len() {
                shrinking.extend(growing.remove_entry(&old.key));
            }
        }
    }
    if total > usage.bytes_max && !growing.is_empty() {
        let (limit, excess) = (bytes(usage.bytes_max), bytes(total - usage.bytes_max));
        let what = format!("the import would exceed the limit of {limit} on all keys by {excess}");
        let error = input_error(what, "delete keys, or raise the limit with `quorate kv limit`");
        return Err(CliError { exit: Exit::Refused, ..error });
    }
    if let Some(lack) = growing.keys().map(|key| free[share_of(key)]).find(|free| *free < 0) {
        let what = format!("the import would exceed your team's share of keys by {}", bytes(lack.unsigned_abs()));
        let error = input_error(what, "delete keys, or ask an admin to raise the share with `quorate access share`");
        return Err(CliError { exit: Exit::Refused, ..error });
    }
    Ok([shrinking, growing])
}

fn common_prefix(entries: &Entries) -> String {
    let [first, last] = [entries.keys().next(), entries.keys().next_back()].map(|key| key.map_or("", String::as_str));
    first.chars().zip(last.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
}

/// Removes as many entries as fit into one transaction, and returns them with their size.
fn next_batch(entries: &mut Entries) -> (Vec<(String, Entry)>, usize) {
    let (mut batch, mut size) = (Vec::new(), 0);
    while let Some(first) = entries.first_entry() {
        let len = first.key().len() + first.get().value.len();
        if batch.len() == TXN_OPERATIONS_MAX || size + len > TXN_BYTES_MAX {
            break;
        }
        size += len;
        batch.push(first.remove_entry());
    }
    (batch, size)
}

/// Writes each phase completely before the next, and counts the committed keys in `written`. After an error, it waits
/// for the transactions in flight.
async fn write(kv: &Kv, phases: [Entries; 2], written: &mut u64) -> Result<(), CliError> {
    for mut entries in phases {
        let (mut in_flight, mut in_flight_bytes, mut failure) = (JoinSet::new(), 0, None::<CliError>);
        loop {
            while failure.is_none()
                && !entries.is_empty()
                && in_flight.len() < IN_FLIGHT_MAX
                && in_flight_bytes < IN_FLIGHT_BYTES
            {
                let (kv, (batch, size)) = (kv.clone(), next_batch(&mut entries));
                in_flight_bytes += size;
                in_flight.spawn(async move { (batch.len() as u64, size, commit(&kv, batch).await) });
            }
            let Some(joined) = in_flight.join_next().await else { break };
            let (count, size, result) = joined.map_err(|e| CliError::system("cannot write", &e, "report this"))?;
            in_flight_bytes -= size;
            match result {
                Ok(()) => *written += count,
                Err(_) if failure.as_ref().is_some_and(|first| first.outcome == Outcome::Unknown) => {}
                // Other batches may be written, so the hint must not say that nothing was changed.
                Err(error) if error.has_reason(Reason::NoSpaceForKeys) => {
                    failure = Some(CliError { hint: error.remedy().into(), ..find::error(error, true) })
                }
                Err(error) => failure = Some(find::error(error, true)),
            }
        }
        failure.map_or(Ok(()), Err)?;
    }
    Ok(())
}

async fn commit(kv: &Kv, batch: Vec<(String, Entry)>) -> Result<(), ClientError> {
    let txn = batch.into_iter().fold(kv.txn(), |txn, (key, Entry { value, ttl })| match ttl {
        Some(ttl) => txn.put_with_ttl(key, value, ttl),
        None => txn.put(key, value),
    });
    txn.commit().await.map(drop)
}

/// Adds to `error` how many keys were written before it.
fn with_progress(error: CliError, written: u64, total: u64) -> CliError {
    let is_unknown = error.outcome == Outcome::Unknown;
    if written == 0 && !is_unknown {
        return error;
    }
    let at_least = if is_unknown { "at least " } else { "" };
    let message = format!("{}; imported {at_least}{} of {}", error.message, thousands(written), keys(total));
    let hint = match error.exit {
        _ if is_unknown => RETRY_HINT.to_owned(),
        Exit::Refused | Exit::NotAuthorised | Exit::NoQuorum => format!("{}, then {RETRY_HINT}", error.hint),
        _ => RETRY_HINT.to_owned(),
    };
    CliError { message, hint, ..error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::kv::VALUE_BYTES_MAX;

    #[test]
    fn batches_fill_but_never_exceed_the_limits_of_a_transaction() {
        for (count, len, expected) in [(300, 1, &[128, 128, 44][..]), (15, VALUE_BYTES_MAX, &[7, 7, 1])] {
            let entry = |n| (format!("{n:03}"), Entry { value: vec![0; len], ttl: None });
            let mut entries: Entries = (0..count).map(entry).collect();
            let sizes = std::iter::repeat_with(|| next_batch(&mut entries).0.len()).take_while(|len| *len > 0);
            assert_eq!(sizes.collect::<Vec<_>>(), expected);
        }
    }
}
