//! The health probes. They need no token, so their responses name nothing of the cluster.

use super::backend::{Backend, Probe};
use super::problem::Problem;
use axum::Router;
use axum::routing::get;
use std::sync::Arc;

/// The path of each probe, with the texts for its success and its failure.
const PROBES: [(&str, Probe, &str, &str); 3] = [
    ("/livez", Probe::Alive, "alive\n", "this agent does not answer"),
    ("/readyz", Probe::Reads, "ready\n", "this agent cannot serve reads"),
    ("/writez", Probe::Writes, "writable\n", "nothing can be written through this agent"),
];

pub(super) fn is_probe(path: &str) -> bool {
    PROBES.iter().any(|(known, ..)| *known == path)
}

pub(super) fn routes(backend: &Arc<dyn Backend>) -> Router {
    PROBES.into_iter().fold(Router::new(), |router, (path, probe, passed, failed)| {
        let backend = Arc::clone(backend);
        let respond = move || async move {
            if backend.probe(probe).await {
                return Ok(passed);
            }
            let why = backend.why_reads_are_refused().filter(|_| probe == Probe::Reads).unwrap_or(failed);
            Err(Problem::unreachable(why).with_hint("use another agent; `quorate status` shows the cause"))
        };
        router.route(path, get(respond))
    })
}
