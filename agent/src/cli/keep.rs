//! `quorate log keep` and `quorate log trim`: which old records stay.
//!
//! They delete nothing by themselves: the leader writes into the log what goes, and every agent follows.

use super::output::{CliError, Ui, bytes, now, thousands};
use super::{Global, confirm, find};
use crate::api::{KeepAsk, Kept, Policy, Start, TailFrom};
use crate::client::{Client, ClientError};
use crate::offsets::{self, Place};
use bytesize::ByteSize;
use clap::Args;
use find::Whom;
use serde::Serialize;
use std::time::Duration;

/// Arguments of `log keep`.
#[derive(Debug, Args)]
pub(crate) struct KeepArgs {
    /// Delete records that are older, such as 30d
    #[arg(long, env = "QUORATE_AGE", hide_env = true, value_name = "SPAN", value_parser = age, conflicts_with = "off")]
    age: Option<Duration>,
    /// Delete the oldest records when the log has more bytes, such as 200GiB
    #[arg(long, env = "QUORATE_BYTES", hide_env = true, value_name = "SIZE", value_parser = size, conflicts_with = "off")]
    bytes: Option<u64>,
    /// Delete the oldest records when there are more
    #[arg(long, env = "QUORATE_RECORDS", hide_env = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with = "off")]
    records: Option<u64>,
    /// Delete nothing any more
    #[arg(long, env = "QUORATE_OFF", hide_env = true, value_parser = super::switch())]
    off: bool,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

/// Arguments of `log trim`.
#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// The first record that stays: an offset, -N for the last N records, or a time such as @-30d
    #[arg(long, env = "QUORATE_BEFORE", hide_env = true, value_name = "PLACE", value_parser = place, allow_hyphen_values = true)]
    before: Place,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

pub(super) fn age(text: &str) -> Result<Duration, String> {
    match crate::duration::parse(text) {
        Ok(Duration::ZERO) => Err("that keeps nothing; give `quorate log trim --before end` for that".into()),
        other => other.map_err(|error| error.to_string()),
    }
}

fn size(text: &str) -> Result<u64, String> {
    match text.parse::<ByteSize>() {
        Ok(ByteSize(0)) => Err("that keeps nothing; give `quorate log trim --before end` for that".into()),
        Ok(size) => Ok(size.as_u64()),
        Err(_) => Err("a size is a number with a unit, such as 500MB, 200GiB or 2TiB".into()),
    }
}

fn place(text: &str) -> Result<Place, String> {
    let place = offsets::parse(text, now()).map_err(|error| error.to_string())?;
    if place.until.is_some() { Err("give the first record that stays, not a range".into()) } else { Ok(place) }
}

#[derive(Serialize)]
struct KeepObject {
    v: u32,
    age_s: Option<u64>,
    bytes: Option<u64>,
    records: Option<u64>,
    first: u64,
    next: u64,
}

#[derive(Serialize)]
struct TrimObject {
    v: u32,
    first: u64,
}

/// Shows the policy, or sets it.
pub(super) async fn keep(global: &Global, args: &KeepArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, Whom::Any)?;
    let age_us = args.age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
    let policy = Policy::new(age_us, args.bytes, args.records);
    let ask = if policy.is_off() && !args.off { KeepAsk::Show } else { KeepAsk::Keep(policy) };
    if !policy.is_off() {
        let what = format!("from now on every agent deletes, for good, records beyond {}", words(policy).join(" or "));
        confirm::go_on(&what, args.yes, ui)?;
    }
    let kept = client.keep(ask).await.map_err(find::error_of_wish)?;
    let Kept { policy, first, next, .. } = kept;
    if ui.is_json() {
        let age_s = policy.age_us.map(|us| us / 1_000_000);
        return ui.json(&KeepObject { v: 1, age_s, bytes: policy.bytes, records: policy.records, first, next });
    }
    let limits = if policy.is_off() { "all records".into() } else { format!("up to {}", words(policy).join(" or ")) };
    ui.line(&format!("keeps     {limits}"))?;
    ui.line(&format!("records   {}, from offset {first} to before {next}", thousands(next.saturating_sub(first))))
}

/// The limits of a policy.
pub(super) fn words(policy: Policy) -> Vec<String> {
    let age = policy.age_us.map(|us| format!("an age of {}", crate::duration::written(Duration::from_micros(us))));
    let size = policy.bytes.map(bytes);
    let records = policy.records.map(|n| format!("{} records", thousands(n)));
    age.into_iter().chain(size).chain(records).collect()
}

/// Gives up the records before a place.
pub(super) async fn trim(global: &Global, args: &TrimArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, Whom::Any)?;
    let before = offset(&client, args.before.start).await.map_err(|error| find::error(error, false))?;
    let now = client.keep(KeepAsk::Show).await.map_err(find::error_of_wish)?;
    if before > now.first {
        let count = thousands(before.min(now.next) - now.first);
        let mut what = format!("this deletes {count} records, before offset {before}, on every agent and for good");
        for holder in now.held_by.iter().filter(|holder| holder.from.is_some_and(|from| from < before)) {
            what += &format!("; {holder} still needs some");
        }
        confirm::go_on(&what, args.yes, ui)?;
    }
    let kept = client.keep(KeepAsk::Trim { before }).await.map_err(find::error_of_wish)?;
    if ui.is_json() {
        return ui.json(&TrimObject { v: 1, first: kept.first });
    }
    ui.line(&format!("the first record is now that of offset {}", kept.first))
}

/// Which record that is at present.
async fn offset(client: &Client, start: Start) -> Result<u64, ClientError> {
    let status = client.keep(KeepAsk::Show).await?;
    Ok(match start {
        Start::Offset(offset) => offset,
        Start::First => status.first,
        Start::End => status.next,
        Start::AfterFirst(more) => status.first.saturating_add(more),
        Start::BeforeEnd(back) => status.next.saturating_sub(back),
        Start::Time(_) => {
            let mut tail = client.tail(TailFrom { start, ..TailFrom::default() });
            tail.next().await.transpose()?.map_or(status.next, |item| item.offset)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, is) in [("200GiB", 200 << 30), ("200 GiB", 200 << 30), ("1.5TiB", 3 << 39), ("500MB", 500_000_000)] {
            assert_eq!(size(text), Ok(is), "{text}");
        }
        for text in ["", "0", "much", "-5GiB", "10XB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_range_is_no_place_to_trim_to() {
        assert!(place("5:7").is_err() && place("-5").is_ok() && place("@-30d").is_ok());
    }
}
