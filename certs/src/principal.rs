//! The owner of a certificate or token, including its team. This module does no authorization and verifies no
//! signatures.

use std::fmt;

use x509_parser::prelude::{FromDer, X509Certificate};

use crate::subject::{URI_BYTES_MAX, names_in};
use crate::{AgentName, ClusterId, NameError, Role, Subject, SubjectError};

/// The team name that is reserved for Quorate itself.
const RESERVED_TEAM: &str = "quorate";

/// An agent, a client, or a client that is a member of a team.
///
/// A team's member has the URI `spiffe://<cluster-id>.quorate.internal/team/<team>/<read|append>/<name>`. [`Subject`]
/// rejects that form, so a program that does not know teams cannot mistake a member for an unrestricted client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    subject: Subject,
    team: Option<AgentName>,
}

/// The reason why a name and a role do not form a [`Principal`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PrincipalError {
    /// The name of the client or of its team is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The team has the reserved name `quorate`.
    #[error("the team name `{RESERVED_TEAM}` is reserved")]
    ReservedTeam,
    /// The role is `admin`, but a team's member can have only the role `read` or `append`.
    #[error("a team's member can have only the role read or append")]
    TeamRole,
}

impl From<Subject> for Principal {
    fn from(subject: Subject) -> Self {
        Self { subject, team: None }
    }
}

impl Principal {
    /// Creates the principal of the client `name`, which is `NAME` or `TEAM/NAME`.
    pub fn client(cluster: ClusterId, role: Role, name: &str) -> Result<Self, PrincipalError> {
        let Some((team, name)) = name.split_once('/') else {
            return Ok(Subject::client(cluster, role, AgentName::new(name)?).into());
        };
        let (team, name) = (AgentName::new(team)?, AgentName::new(name)?);
        if team.as_str() == RESERVED_TEAM {
            return Err(PrincipalError::ReservedTeam);
        }
        if role == Role::Admin {
            return Err(PrincipalError::TeamRole);
        }
        Ok(Self { subject: Subject::client(cluster, role, name), team: Some(team) })
    }

    /// Returns the cluster, the role and the name *without the team*. The subject alone must not be used to authorize
    /// or to identify a team's member.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Returns the team, if this is a team's member.
    pub fn team(&self) -> Option<&AgentName> {
        self.team.as_ref()
    }

    /// Returns the full name: `TEAM/NAME` for a team's member, otherwise `NAME`.
    pub fn name(&self) -> String {
        match &self.team {
            Some(team) => format!("{team}/{}", self.subject.name()),
            None => self.subject.name().to_string(),
        }
    }

    /// Returns the permission level. Agents have the admin role.
    pub fn role(&self) -> Role {
        self.subject.role()
    }

    /// Whether this is an agent rather than a client.
    pub fn is_agent(&self) -> bool {
        self.subject.is_agent()
    }

    /// Returns the URI that identifies this principal in a certificate.
    pub fn uri(&self) -> String {
        let Some(team) = &self.team else { return self.subject.uri() };
        format!("spiffe://{}/team/{team}/{}/{}", self.subject.cluster.zone(), self.role(), self.subject.name())
    }

    /// Parses the output of [`uri`](Self::uri). Any other form is rejected.
    pub fn from_uri(uri: &str) -> Result<Self, SubjectError> {
        let member = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once(".quorate.internal/team/"));
        let Some((cluster, path)) = member.filter(|_| uri.len() <= URI_BYTES_MAX) else {
            return Subject::from_uri(uri).map(Self::from);
        };
        let [team, role, name] = path.split('/').collect::<Vec<_>>()[..] else { return Err(SubjectError::Uri) };
        Self::client(cluster.parse()?, role.parse()?, &format!("{team}/{name}")).map_err(|error| match error {
            PrincipalError::Name(error) => SubjectError::Name(error),
            PrincipalError::ReservedTeam | PrincipalError::TeamRole => SubjectError::Uri,
        })
    }

    /// Extracts the principal from a DER-encoded certificate. This authenticates nothing: TLS must already have
    /// verified the chain.
    pub fn from_der(certificate: &[u8]) -> Result<Self, SubjectError> {
        match X509Certificate::from_der(certificate) {
            Ok(([], parsed)) => Self::from_x509(&parsed),
            _ => Err(SubjectError::Certificate),
        }
    }

    pub(crate) fn from_x509(parsed: &X509Certificate<'_>) -> Result<Self, SubjectError> {
        let (uri, dns) = names_in(parsed)?;
        let principal = Self::from_uri(uri)?;
        principal.subject.check_dns(&dns)?;
        Ok(principal)
    }
}

impl fmt::Display for Principal {
    /// Formats as `agent a1`, `client ci (append)` or `client shop/ci (append)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.team {
            Some(_) => write!(f, "client {} ({})", self.name(), self.role()),
            None => fmt::Display::fmt(&self.subject, f),
        }
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.uri())
    }
}
