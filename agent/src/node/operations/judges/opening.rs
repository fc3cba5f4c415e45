//! A client takes the name of a producer: whoever had it before is shut out.

use super::super::wish::{Judged, Order};
use crate::api::{Code, Opening};
use crate::machine::once::hash_of;
use crate::machine::service::Service;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::message::LeaderAnswer;

pub(in super::super) fn open(group: &Group<'_>, opening: &Opening) -> Judged {
    let (producers, memory) = (&group.state.once.producers, group.state.once.memory);
    let before = producers.get(hash_of(&opening.who, &opening.name));
    if let Some(own) = before.filter(|owner| owner.claim() == opening.claim) {
        return Judged::Done(LeaderAnswer::Opened(own.opened()));
    }
    if before.is_none() && !producers.has_room(memory, (group.running.us() / 1_000_000) as u32) {
        let lasts = crate::duration::written(std::time::Duration::from_secs(memory.producer_s.into()));
        let what = format!("the log remembers every producer for {lasts}, and has no room for another");
        return Judged::Refused(not_applied(
            Code::Busy,
            what,
            "use fewer names: one for each program, not one for each run; or see `quorate log remember`",
        ));
    }
    Judged::Order(Order::Service(Service::Open(opening.clone())))
}
