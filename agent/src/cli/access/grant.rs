//! `quorate grant`: gives a team access to names outside its own prefix, or removes that access.

use super::names::KnownNames;
use super::rows::{GrantObject, grants_table};
use crate::cli::Global;
use crate::cli::find::{self, AgentTarget, Route};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use clap::{ArgGroup, Args, ValueEnum};
use quorate_client::client::Client;
use quorate_protocol::access::{Grant, Resource, Right};
use quorate_protocol::limits::shown;
use serde::Serialize;

/// Arguments of `quorate grant`.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("names").required(true)),
    after_help = "A team needs no grant for the names that begin with TEAM/. Prefixes are compared as bytes, and \"\" matches \
                  all names. A member with the role read cannot write, whatever its team is granted."
)]
pub(crate) struct GrantArgs {
    /// The team: the part before the slash in the names of its members
    #[arg(value_name = "TEAM")]
    team: String,
    /// What the team may do; write includes read
    #[arg(value_name = "RIGHT")]
    right: RightArg,
    /// The streams that begin with this prefix, in the main log and in all topics
    #[arg(long, group = "names", value_name = "PREFIX")]
    stream: Option<String>,
    /// The keys that begin with this prefix
    #[arg(long, group = "names", value_name = "PREFIX")]
    key: Option<String>,
    /// With --key: the store of the keys [default: default]
    #[arg(long, conflicts_with_all = ["stream", "consumer", "lock", "service"], value_name = "STORE")]
    store: Option<String>,
    /// The consumers that begin with this prefix
    #[arg(long, group = "names", value_name = "PREFIX")]
    consumer: Option<String>,
    /// The locks that begin with this prefix
    #[arg(long, group = "names", value_name = "PREFIX")]
    lock: Option<String>,
    /// With write: register the services that begin with this prefix
    #[arg(long, group = "names", value_name = "PREFIX")]
    service: Option<String>,
    /// Remove the grant with exactly this right and prefix
    #[arg(long)]
    remove: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RightArg {
    Read,
    Write,
}

#[derive(Serialize)]
struct GrantsObject<'a> {
    v: u32,
    changed: bool,
    grants: Vec<GrantObject<'a>>,
}

impl GrantArgs {
    fn grant(&self) -> Result<Grant, CliError> {
        let usage = |what: String| CliError::new(Exit::Usage, what, "see `quorate grant --help`");
        let right = match self.right {
            RightArg::Read => Right::Read,
            RightArg::Write => Right::Write,
        };
        let flags = [
            (Resource::Stream, &self.stream),
            (Resource::Key, &self.key),
            (Resource::Consumer, &self.consumer),
            (Resource::Lock, &self.lock),
            (Resource::Service, &self.service),
        ];
        let given = flags.into_iter().find_map(|(resource, prefix)| Some((resource, prefix.as_ref()?)));
        let (resource, prefix) = given.ok_or_else(|| usage("no prefix was given".into()))?;
        let mut grant = Grant::new(&self.team, right, resource, prefix);
        if let Some(store) = &self.store {
            grant = grant.in_store(store);
        }
        grant.check().map_err(usage)?;
        Ok(grant)
    }
}

/// Adds or removes the grant, and prints all grants of its team.
pub(crate) async fn run(global: &Global, args: &GrantArgs, ui: &Ui) -> Result<(), CliError> {
    let grant = args.grant()?;
    let (route, client) = (find::route(global, AgentTarget::Any)?, find::client(global, AgentTarget::Any)?);
    let result = change((&client, &route), &grant, args.remove, ui).await;
    client.close().await;
    let (changed, remaining) = result?;
    let grants: Vec<_> = remaining.iter().map(GrantObject::of).collect();
    if let Some(wider) = remaining.iter().find(|other| args.remove && includes(other, &grant)) {
        if !changed {
            let what = format!("the team {} has this right through its grant for {}", grant.team, shown(&wider.prefix));
            let hint = "nothing was changed; remove that grant, and add narrower ones for what the team still needs";
            return Err(CliError::new(Exit::Refused, what, hint).outcome(Outcome::NotApplied));
        }
        ui.warn("still_granted", &format!("another grant of the team {} still allows this", grant.team));
    }
    if ui.is_json() {
        return ui.json(&GrantsObject { v: 1, changed, grants });
    }
    if grants.is_empty() {
        ui.note(&format!("the team {0} has no grants; it owns the names that begin with {0}/", grant.team));
    } else {
        ui.line(&grants_table(&grants))?;
    }
    match (changed, args.remove) {
        (false, true) => ui.note("nothing was changed: the team had no grant with this right and prefix"),
        (false, false) => ui.note("nothing was changed: the team had this grant already"),
        (true, false) if grant.prefix.ends_with('*') => ui.note("the * is part of the prefix: it is not a wildcard"),
        (true, _) => {}
    }
    Ok(())
}

/// Returns whether the request changed anything, and the team's grants after it.
async fn change(
    (client, route): (&Client, &Route),
    grant: &Grant,
    is_removal: bool,
    ui: &Ui,
) -> Result<(bool, Vec<Grant>), CliError> {
    let changed = if is_removal { client.remove_grant(grant).await } else { client.grant(grant).await };
    let changed = match changed {
        Ok(false) if is_removal => false,
        changed => ui.record_write(changed.map_err(find::idempotent_error))?,
    };
    let listed = client.access_list().await.map_err(|error| find::error(error, false))?;
    if !(is_removal && changed) {
        let doubt = KnownNames::collect(client, &listed, route).await.doubt_about_team(&grant.team);
        doubt.inspect(|doubt| ui.warn("unknown_name", &doubt.to_string()));
    }
    Ok((changed, listed.grants.into_iter().filter(|other| other.team == grant.team).collect()))
}

/// Returns whether `wider` allows everything that `grant` does.
fn includes(wider: &Grant, grant: &Grant) -> bool {
    (wider.resource, &wider.store) == (grant.resource, &grant.store)
        && wider.right >= grant.right
        && grant.prefix.starts_with(&wider.prefix)
}
