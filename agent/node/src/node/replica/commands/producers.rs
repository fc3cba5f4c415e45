//! Validates requests to open a producer, and answers producer lookups. Opening a producer fences the previous owner of
//! its name.

use super::batch::{Object, Write};
use super::validator::Validator;
use crate::machine::dedup::{Epoch, hash_of};
use crate::machine::internal_command::{InternalCommand, REQUESTS_MAX};
use crate::node::failures::{not_applied, not_leading, older_epoch};
use crate::node::replica::verdict::Verdict;
use quorate_protocol::api::progress::{LOOKUP_NAMES_MAX, ProducerLookup, ProducerState};
use quorate_protocol::api::{Code, Failure, OpenProducerRequest, OpenProducerResponse};
use quorate_protocol::limits::check_id;
use std::cmp::Ordering;
use std::time::Duration;

/// A batch registers one new producer for this many free slots. The others are a margin, because an expired producer
/// occupies its slot again if it appends or is opened before the batch is applied.
const FREE_SLOTS_PER_OPENING: usize = 16;

pub(super) fn precheck(opening: &OpenProducerRequest) -> Result<(), Failure> {
    check_id("producer name", &opening.name)
        .map_err(|error| not_applied(Code::Invalid, error.to_string(), "use a shorter or simpler name"))
}

pub(super) fn validate(
    validator: &Validator<'_>,
    opening: &OpenProducerRequest,
) -> Verdict<OpenProducerResponse, Write> {
    let (producers, limits) = (&validator.cx.state.once.producers, validator.cx.state.once.memory);
    let id = hash_of(&opening.who, &opening.name);
    let epoch = Epoch::of(&opening.who, &opening.name, opening.claim);
    let order = epoch.map_or(Ordering::Equal, |epoch| producers.compare_epoch(epoch));
    let object = match producers.get(id) {
        _ if order.is_lt() => return Verdict::Refused(older_epoch()),
        // An epoch that was opened below feature level 11 is written again, so that it fences. It keeps its token.
        Some(producer) if producer.claim() == opening.claim && order.is_eq() => {
            return Verdict::Done(producer.opened());
        }
        Some(_) => Object::Producer(id),
        None if producers.len() + REQUESTS_MAX <= limits.producers as usize => Object::Producer(id),
        // The producer table is nearly full, so a whole batch of new producers might exceed its limit.
        None if validator.free_producer_slots() > 0 => {
            Object::ProducerSlot(id % validator.free_producer_slots().div_ceil(FREE_SLOTS_PER_OPENING) as u128)
        }
        None => {
            let lifetime = quorate_protocol::duration::written(Duration::from_secs(limits.producer_s.into()));
            return Verdict::Refused(not_applied(
                Code::Busy,
                format!("the log remembers every producer for {lifetime}, and its table of producers is full"),
                "use fewer names: one for each program, not one for each run; or see `quorate log remember`",
            ));
        }
    };
    Verdict::Write(Write::Command(object, InternalCommand::Open(opening.clone())))
}

/// Returns the state of each named producer. The result is never older than the log entry that issued the client's
/// fencing token.
pub(super) fn look_up(
    validator: &Validator<'_>,
    lookup: &ProducerLookup,
) -> Result<Vec<Option<ProducerState>>, Failure> {
    let producers = &validator.cx.state.once.producers;
    // If this node lacks the entry that issued the client's fencing token, a newer leader wrote that entry. This node
    // has then been deposed without knowing it.
    if producers.newest_token() < lookup.min_token {
        return Err(not_leading());
    }
    if lookup.names.len() > LOOKUP_NAMES_MAX {
        let what = format!("a lookup names {} producers", lookup.names.len());
        return Err(not_applied(Code::Invalid, what, format!("name at most {LOOKUP_NAMES_MAX}")));
    }
    let state = |name: &String| producers.get(hash_of(&lookup.who, name)).map(|producer| producer.state());
    Ok(lookup.names.iter().map(state).collect())
}
