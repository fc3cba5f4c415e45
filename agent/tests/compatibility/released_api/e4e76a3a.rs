//! Pins the Rust API that the release at commit `e4e76a3a` (version 0.1.3, feature level 11) added to the earlier ones.

use quorate::api::Conflict;
use quorate::events::RecordEvent;
use quorate::record::Record;
use std::borrow::Cow;

held! {
    input Conflict { ReusedId }
}
fields! {
    RecordEvent { is_tombstone: bool }
}
functions! {
    Record::effective_key: fn(&Record) -> Option<Cow<'_, [u8]>>;
    Record::effective_value: fn(&Record) -> Option<&[u8]>;
    Record::key_text: fn(&Record) -> Option<Cow<'_, str>>;
}
