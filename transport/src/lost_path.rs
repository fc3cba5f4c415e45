//! Closes the other connections to an agent whose main connection has ended without a goodbye.
//!
//! Connections do not migrate, so a changed address breaks all of them. The main connection finds that out within
//! seconds, and is replaced. An idle bulk or RPC connection would still look open, and lose the next requests.

use std::sync::Arc;

use crate::inner::Inner;
use crate::table::{Class, Link};
use crate::{Code, Refused};

/// Closes the bulk and outgoing RPC connections to the peer of `lost`. Those that were opened after `lost` fell silent
/// use the new path, and stay open.
pub(crate) fn close_dependents(inner: &Inner, lost: &Link) {
    let Some(heard_at) = lost.heard_at() else { return };
    let why = Refused::new(Code::Deadline, "the main connection was lost");
    let links: Vec<Arc<Link>> = inner.table().links_to(lost.info.node).cloned().collect();
    for link in links.iter().filter(|link| link.class == Class::Bulk && link.session.opened_at <= heard_at) {
        link.close(&why);
    }
    for session in inner.sessions.dialled(&lost.session.principal) {
        let is_rpc = links.iter().all(|link| !Arc::ptr_eq(&link.session, &session));
        if is_rpc && session.opened_at <= heard_at {
            session.conn.close(why.code.to_varint(), why.reason_bytes());
        }
    }
}
