//! Spreads the tails of one session over several connections, because an agent allows only 64 streams on each.

use super::connection::{Connection, Connector};
use super::error::ClientError;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The maximum number of tails on one connection. The remaining streams are for requests, probes and events.
const TAILS_MAX: usize = 48;

/// A connection for one tail. It counts as used for as long as the tail keeps this.
pub(super) type TailConnection = Arc<Connection>;

/// The connections to one agent. The first is the session's own.
pub(super) struct TailConnections(tokio::sync::Mutex<Vec<TailConnection>>);

impl TailConnections {
    pub(super) fn new(connection: Connection) -> Self {
        Self(tokio::sync::Mutex::new(vec![Arc::new(connection)]))
    }

    /// Returns a connection that has room for another tail, and opens one if there is none.
    pub(super) async fn get(&self, dialler: &Connector, deadline: Instant) -> Result<TailConnection, ClientError> {
        let unreachable = |why: String| ClientError::Unreachable { why };
        let mut all = timeout_at(deadline, self.0.lock()).await.map_err(|_| unreachable("still connecting".into()))?;
        let Connector::Quic(dialler) = dialler else { return Ok(Arc::clone(&all[0])) };
        let first = Arc::as_ptr(&all[0]).addr();
        all.retain(|one| Arc::as_ptr(one).addr() == first || Arc::strong_count(one) > 1 && one.is_open());
        if let Some(connection) = all.iter().find(|connection| Arc::strong_count(connection) <= TAILS_MAX) {
            return Ok(Arc::clone(connection));
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        let connection = dialler.connect(all[0].remote(), timeout).await.map_err(|e| unreachable(e.to_string()))?;
        // The tail checks the log id and the health of the session's agent, and a load balancer may have chosen another.
        let [known, reached] = [all[0].welcome(), connection.welcome()];
        if (known.node, known.boot_id) != (reached.node, reached.boot_id) {
            return Err(unreachable("the address of the agent leads to another one".into()));
        }
        let connection = Arc::new(Connection::Quic(connection));
        all.push(Arc::clone(&connection));
        Ok(connection)
    }
}
