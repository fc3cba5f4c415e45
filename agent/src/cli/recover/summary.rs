//! Describes what the recovery of one log keeps and may lose, as text and as JSON.

use crate::cli::output::{self, Ui, thousands, time};
use quorate_protocol::limits::printable;
use quorate_server::server::offline::access::AuthorityOutcome;
use quorate_server::server::offline::losses::{LostOffsets, LostState};
use quorate_server::server::offline::recovery::{self, RecoveryPlan};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct RecoverObject {
    v: u32,
    recovered: bool,
    old_log_id: String,
    log_id: Option<String>,
    node: String,
    /// The Raft term of the last retained entry. When choosing among surviving disks, prefer the highest term, then the
    /// highest index.
    term: u64,
    index: u64,
    entries: u64,
    records: u64,
    /// The offset after this disk's last record. Other voters may have acknowledged records at this offset or later.
    /// The recovery loses those records.
    may_be_lost_from: u64,
    /// The timestamp of the last record, or of the last entry if there are no records.
    last_time: String,
    voters: Vec<VoterObject>,
    damage: Option<DamageObject>,
    #[serde(skip_serializing_if = "LostOffsets::is_empty")]
    lost_offsets: LostOffsets,
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_state: Option<LostState>,
    old_history: Option<String>,
    /// Whether the log has keys, whose latest changes may be lost, and locks, whose latest grants may be lost.
    uses_keys: bool,
    uses_locks: bool,
    /// Absent for the main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    /// The topics that the recovered main log lists, and the version of that catalog.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    topics: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    catalog_version: Option<String>,
    /// Absent if the log has never used its access table.
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<AccessObject>,
}

#[derive(Serialize)]
struct AccessObject {
    authority: AuthorityOutcome,
    last_change: String,
}

impl AccessObject {
    fn of(recoverable: &RecoveryPlan) -> Option<Self> {
        let last_change = time(recoverable.newest_access().version().cast_signed(), 0);
        Some(Self { authority: recoverable.authority?, last_change })
    }
}

#[derive(Serialize)]
struct VoterObject {
    id: String,
    name: Option<String>,
    this: bool,
}

#[derive(Serialize)]
struct DamageObject {
    file: String,
    offset: u64,
    what: String,
    entries_lost_behind: u64,
    records_lost_behind: u64,
    key_changes_lost_behind: u64,
}

pub(super) fn object(
    recoverable: &RecoveryPlan,
    new_id: Option<&[u8; 16]>,
    old_history: Option<String>,
) -> RecoverObject {
    RecoverObject {
        v: 1,
        recovered: new_id.is_some(),
        old_log_id: hex::encode(recoverable.log_id),
        log_id: new_id.map(hex::encode),
        node: recoverable.meta.node.to_string(),
        term: recoverable.last.term.0,
        index: recoverable.last.index.0,
        entries: recoverable.entries,
        records: recoverable.records,
        may_be_lost_from: recoverable.last.next_offset(),
        last_time: time(recoverable.last_record.unwrap_or(recoverable.last.time).0, 6),
        voters: recovery::voters(recoverable)
            .into_iter()
            .map(|(node, name)| VoterObject { id: node.to_string(), name, this: node == recoverable.meta.node })
            .collect(),
        damage: recoverable.damage.as_ref().map(|damage| DamageObject {
            file: damage.file.clone(),
            offset: damage.offset,
            what: damage.what.clone(),
            entries_lost_behind: recoverable.entries_after_damage,
            records_lost_behind: recoverable.records_after_damage,
            key_changes_lost_behind: recoverable.keys.discarded_changes,
        }),
        lost_offsets: recoverable.losses.offsets.clone(),
        lost_state: recoverable.losses.state.or((recoverable.entries_after_damage > 0).then_some(LostState::Changes)),
        old_history,
        uses_keys: recoverable.keys.uses_keys,
        uses_locks: recoverable.keys.uses_locks,
        shard: Some(recoverable.last.shard).filter(|shard| *shard > 0),
        topics: recoverable.catalog.content().topics.keys().cloned().collect(),
        catalog_version: recoverable.catalog.is_enabled().then(|| recoverable.catalog.version().to_string()),
        access: AccessObject::of(recoverable),
    }
}

pub(super) fn lines(recoverable: &RecoveryPlan) -> Vec<String> {
    let row = |name: &str, value: String| format!("{name:<9} {value}");
    let next = recoverable.last.next_offset();
    let voters: Vec<String> = recovery::voters(recoverable)
        .into_iter()
        .map(|(node, name)| {
            let name = name.map_or_else(|| node.to_string(), |name| printable(&name));
            if node == recoverable.meta.node { format!("{name} (this one)") } else { name }
        })
        .collect();
    let until = match recoverable.last_record {
        Some(at) => format!("offset {} of {}", next.saturating_sub(1), time(at.0, 3)),
        None => "it contains no record".into(),
    };
    let mut lines = vec![
        row("log", hex::encode(recoverable.log_id)),
        row("position", format!("term {}, entry {}", recoverable.last.term, thousands(recoverable.last.index.0))),
        row("voters", voters.join(", ")),
        row("kept", format!("{} records, {}", thousands(recoverable.records), output::bytes(recoverable.bytes))),
        row("until", until),
        row(
            "lost",
            format!("records from offset {next} on that other voters acknowledged and this disk does not hold"),
        ),
        row("", "the last records on this disk are kept, even if they were never acknowledged".into()),
    ];
    if !recoverable.losses.offsets.is_empty() {
        lines.push(row("", format!("also lost: the records at {}", recoverable.losses.offsets)));
    }
    if recoverable.last.shard > 0 {
        lines.insert(0, row("shard", recoverable.last.shard.to_string()));
    }
    if let Some(damage) = &recoverable.damage {
        let (entries, records) = (recoverable.entries_after_damage, recoverable.records_after_damage);
        let location = format!("{} at byte {}: {}", damage.file, damage.offset, damage.what);
        lines.push(row("damaged", printable(&location)));
        if entries > 0 {
            let what = format!("{} entries with {} records after the damage", thousands(entries), thousands(records));
            lines.push(row("", format!("also lost: {what} (a log cannot have gaps)")));
            lines.push(row("", "any trim, and any change of a consumer, pin or producer, in them is undone".into()));
        }
    }
    if recoverable.catalog.is_enabled() {
        let (catalog, version) = (recoverable.catalog.content(), recoverable.catalog.version());
        let source = if recoverable.has_newer_catalog { "a catalog file" } else { "the log" };
        lines.push(row("catalog", format!("version {version} of {}, from {source}", time(version.cast_signed(), 0))));
        let names: Vec<&str> = catalog.topics.keys().map(String::as_str).collect();
        lines.push(row("topics", if names.is_empty() { "none".into() } else { names.join(", ") }));
    }
    if let Some(AccessObject { last_change, .. }) = AccessObject::of(recoverable) {
        lines.push(row(
            "access",
            format!("last changed at {last_change}; repeat later revocations and changes of grants"),
        ));
    }
    let keys = recoverable.keys;
    if keys.uses_keys {
        lines.push(row(
            "keys",
            format!("changes from revision {next} on are undone, and those revisions are used again"),
        ));
    }
    if keys.discarded_changes > 0 {
        lines.push(row("", format!("among them: {} changes after the damage", thousands(keys.discarded_changes))));
    }
    if keys.uses_locks {
        lines.push(row("locks", "a client may still hold a lock whose grant is lost".into()));
        lines.push(row("", "before you start the agent, stop all holders or wait for the longest time to live".into()));
    }
    lines
}

/// Warns of the records and the state that the recovery is known to lose.
pub(super) fn warn_of_losses(recoverable: &RecoveryPlan, ui: &Ui) {
    let (losses, shard) = (&recoverable.losses, recoverable.last.shard);
    let log = if shard == 0 { "the main log".into() } else { format!("shard {shard}") };
    if !losses.offsets.is_empty() {
        let effect = if recoverable.is_compacted {
            "keys may be missing, and old or deleted values may return; write the affected keys again, and let readers start again"
        } else {
            "it begins after them, as if they were trimmed, so consumers, views and state machines that need them fail"
        };
        ui.warn("records_lost", &format!("{log} loses the records at {}: {effect}", losses.offsets));
    }
    let Some(lost) = losses.state else { return };
    let kept_in_state = if recoverable.is_compacted {
        "consumers, pins, producers, idempotency keys, trims and retention limits"
    } else {
        "consumers, pins, producers, idempotency keys, trims, retention limits, keys, locks and state machines"
    };
    let what = match lost {
        LostState::Changes => format!("loses any changes of {kept_in_state} in its damaged entries; check them"),
        LostState::All => format!(
            "has no usable checkpoint, so it loses its earlier {kept_in_state}; set them again. Deleted records may return, and retried appends may be stored twice"
        ),
    };
    ui.warn("state_lost", &format!("{log} {what}"));
}
