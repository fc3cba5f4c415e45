//! The limits on the TCP connections of the endpoints.

use crate::server::open_files::open_files_max;
use quorate_gateway::accept::Eviction;

/// Evicts the connection that has been idle longest.
pub(super) const EVICTION: Eviction =
    Eviction { compared: usize::MAX, victims: "the longest idle ones", close_idle: None };
/// The usual limit on open files, for which the connection limits are chosen.
const USUAL_FILE_LIMIT: usize = 1024;

/// Returns `connections`, reduced in proportion if the process may open fewer files than usual.
pub(super) fn scaled_to_file_limit(connections: usize) -> usize {
    let files = open_files_max().unwrap_or(USUAL_FILE_LIMIT);
    (connections * files.min(USUAL_FILE_LIMIT) / USUAL_FILE_LIMIT).max(2)
}
