//! Restricts a tail to the records that a team may read, and ends it when the team loses the right to some of them.

use crate::server::access::rights::{Namespace, Rights};
use bytes::Bytes;
use quorate_node::machine::access::AccessTable;
use quorate_protocol::api::{Code, Failure, RecordFilter, TailFrom, read_failed};
use quorate_protocol::limits::shown;
use quorate_protocol::record::kv::STORE_STREAM;
use quorate_protocol::wire::found::retain_found;
use quorate_protocol::wire::rpc::Response;
use tokio::sync::watch;

/// The names that a tail selects.
#[derive(Clone, Copy, Debug)]
pub(in crate::server::rpc) enum Selection<'a> {
    /// All streams, and the keys of all stores.
    All,
    Stream(&'a str),
    Keys {
        store: &'a str,
        prefix: &'a str,
    },
}

impl<'a> Selection<'a> {
    pub(in crate::server::rpc) fn of(from: &'a TailFrom, filter: &'a RecordFilter) -> Self {
        let Some(stream) = &from.stream else { return Self::All };
        let prefix = from.key.as_deref().or(filter.key_prefix.as_deref()).unwrap_or_default();
        stream.strip_prefix(STORE_STREAM).map_or(Self::Stream(stream), |store| Self::Keys { store, prefix })
    }

    /// Describes selected names that are readable with the rights `old`, but not with `new`, if there are any.
    fn lost(self, old: &Rights, new: &Rights) -> Option<String> {
        let lost_within = |namespace: Namespace<'_>, prefix: &str| {
            let mut prefixes = old.readable_prefixes(namespace, prefix).into_iter();
            prefixes.find(|prefix| !new.can_read(namespace, prefix)).map(|prefix| namespace.describe(&prefix))
        };
        match self {
            Self::All => lost_within(Namespace::Streams, "")
                .or_else(|| old.granted_stores().into_iter().find_map(|store| lost_within(Namespace::Keys(store), ""))),
            Self::Stream(name) => {
                (!new.can_read(Namespace::Streams, name)).then(|| format!("the stream {}", shown(name)))
            }
            Self::Keys { store, prefix } => lost_within(Namespace::Keys(store), prefix),
        }
    }
}

/// Updates `rights` with each new access table. Resolves once the team has lost the right to a part of `selection`,
/// because a tail that continued would be incomplete without notice.
pub(super) async fn follow_rights(
    selection: Selection<'_>,
    rights: watch::Sender<Rights>,
    mut tables: watch::Receiver<Option<AccessTable>>,
) -> Failure {
    loop {
        let old = rights.borrow().clone();
        let Some(new) = tables.borrow_and_update().as_ref().map(|table| Rights::new(old.team(), table)) else {
            return read_failed(Code::Unavailable, "this agent has no valid access table", "ask another agent");
        };
        if let Some(names) = selection.lost(&old, &new) {
            let what = format!("the team {} may no longer read {names}", old.team());
            return read_failed(Code::NotAuthorised, what, "ask an admin why the grant was removed");
        }
        rights.send_replace(new);
        if tables.changed().await.is_err() {
            // The agent is stopping, which ends the tail with a better error.
            return std::future::pending().await;
        }
    }
}

/// Removes the records that the team may not read from a response that another agent has sent to this one.
pub(super) fn filter_proxied(frame: Bytes, rights: &Rights) -> Result<Response, Failure> {
    let filtered = match Response::decode(frame) {
        Ok((_, Response::Found { committed, next, records })) => {
            let records = retain_found(records, |record| rights.can_read_record(record));
            records.ok().map(|records| Response::Found { committed, next, records })
        }
        Ok((_, response @ (Response::End { .. } | Response::Base(_) | Response::Failed(_)))) => Some(response),
        _ => None,
    };
    let what = "this agent has no copy of the log, and cannot filter the records that another agent has sent";
    filtered.ok_or_else(|| read_failed(Code::Unavailable, what, "ask another agent"))
}
