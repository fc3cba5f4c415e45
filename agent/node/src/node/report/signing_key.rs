//! The problems of the signing key, for `doctor`. They make no agent unhealthy.

use super::parts::ReportSources;
use super::problems::join_names;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;

const MISSING: &str = "this agent leads without the signing key, so no certificate can be issued or renewed";

pub(super) fn problems(ReportSources { host, cx, .. }: ReportSources<'_>) -> Vec<Problem> {
    let problem = |cause: Cause, text| Problem { code: Some(cause.code()), text };
    let missing = cx.leading.signing_key.is_missing.then(|| problem(Cause::SigningKeyMissing, MISSING.to_owned()));
    let departed = host.access.as_ref().map(|table| cx.departed_holders(host, table)).filter(|names| !names.is_empty());
    let text =
        departed.map(|names| format!("the signing key may still be on the former disk of {}", join_names(names)));
    missing.into_iter().chain(text.map(|text| problem(Cause::HolderDeparted, text))).collect()
}
