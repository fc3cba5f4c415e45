//! The names that are known to belong to the cluster, with which `revoke` and `grant` notice a misspelled one.

use crate::cli::find::Route;
use quorate_client::client::{AccessList, Client};
use quorate_protocol::access::CredentialKind;
use quorate_protocol::limits::printable;
use quorate_protocol::spelling::nearest;
use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of names in a message.
const SHOWN_MAX: usize = 5;

/// The names of agents and clients. A team that is known only by its grants appears as `TEAM/`.
pub(super) struct KnownNames(BTreeSet<String>);

/// The reason why a name may not be the one that was meant.
pub(super) struct Doubt {
    what: String,
    pub(super) hint: Option<String>,
    /// Whether the name is that of a team. The doubt then remains even if a client has the same name.
    pub(super) is_team: bool,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.hint.as_deref().unwrap_or("check the spelling"))
    }
}

impl KnownNames {
    /// Collects the names in `list` and those of the members. The cluster does not list the certificates of an outside
    /// authority, so this adds those in the directories next to the command's own.
    pub(super) async fn collect(client: &Client, list: &AccessList, route: &Route) -> Self {
        let listed = list.credentials.iter().filter(|it| it.kind != CredentialKind::Name && !it.name.is_empty());
        let mut names: BTreeSet<_> = listed.map(|it| it.name.clone()).collect();
        names.extend(list.grants.iter().map(|grant| format!("{}/", grant.team)));
        names.extend(client.members().await.unwrap_or_default().into_iter().map(|member| member.name));
        if route.identity.renews_at().is_none() {
            let issued = quorate_certs::owners_in(&route.certs.join("..")).into_iter();
            names.extend(issued.filter(|it| it.subject().cluster == route.identity.cluster()).map(|it| it.name()));
        }
        Self(names)
    }

    /// Returns why a revocation of `name` may miss the party that was meant, with a suggestion.
    pub(super) fn doubt_about_client(&self, name: &str) -> Option<Doubt> {
        let members_of = |team: &str| {
            let prefix = format!("{team}/");
            shown(self.clients().filter(|known| known.starts_with(&prefix)))
                .unwrap_or_else(|| printable(&prefix) + "NAME")
        };
        if self.teams().any(|team| team == name) {
            return Some(Doubt {
                what: format!("this does not cover the team {name}"),
                hint: Some(format!("revoke each member of the team: {}", members_of(name))),
                is_team: true,
            });
        }
        let last = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
        let namesakes = shown(self.clients().filter(|known| last(known) == last(name)));
        let near = namesakes.or_else(|| nearest(name, self.clients()).map(printable));
        let near = near.or_else(|| nearest(name, self.teams()).map(members_of));
        let is_id = name.len() == 16 && hex::decode(name).is_ok();
        let near = near.or_else(|| is_id.then(|| format!("--id {name}")));
        (!self.0.contains(name)).then(|| Doubt {
            what: format!("no agent or client {name} is known"),
            hint: suggestion(near),
            is_team: false,
        })
    }

    /// Returns a warning with a suggestion if no member of `team` is known.
    pub(super) fn doubt_about_team(&self, team: &str) -> Option<Doubt> {
        let members = || self.clients().filter_map(|known| known.split_once('/'));
        let others = self.teams().filter(|other| *other != team);
        let near = members().find(|(_, member)| *member == team).map(|(its, _)| its).or_else(|| nearest(team, others));
        let hint = match near {
            None if self.0.contains(team) => Some(format!("grants do not apply to {team}, which has no team")),
            near => suggestion(near.map(printable)),
        };
        members().all(|(known, _)| known != team).then(|| Doubt {
            what: format!("no member of the team {team} is known"),
            hint,
            is_team: true,
        })
    }

    fn teams(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|known| Some(known.split_once('/')?.0))
    }

    fn clients(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str).filter(|name| !name.ends_with('/'))
    }
}

fn shown<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let more = if names.len() > SHOWN_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| printable(&names[..names.len().min(SHOWN_MAX)].join(", ")) + more)
}

fn suggestion(near: Option<String>) -> Option<String> {
    near.map(|near| format!("did you mean {near}?"))
}
