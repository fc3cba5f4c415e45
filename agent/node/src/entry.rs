//! Decides how an agent enters a cluster: it founds one, joins one, waits or refuses.
//!
//! The server and the simulator describe the agent's [`Situation`], execute the [`Step`] that follows from it, and repeat
//! that until the step is [`Step::Run`]. A founder that runs but has no log yet goes on asking, and stops as soon as
//! the step is another. The node does the rest: `node/formation/` creates or finds the log.
//!
//! All state is in the data directory, so a crash between two steps changes nothing.

use quorate_primitives::EARLIEST_TIME_SECS;
use quorate_raft::mutant;
use std::collections::BTreeSet;

/// Everything that the decision depends on.
#[derive(Clone, Debug)]
pub struct Situation {
    /// The agent's settings.
    pub flags: Flags,
    /// The contents of its data directory.
    pub directory: Directory,
    /// What the join addresses have answered, or `None` if they have not been asked.
    pub survey: Option<Survey>,
    /// The time of the wall clock, in seconds since the Unix epoch.
    pub now_secs: i64,
}

/// The settings that concern the entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// `--init`.
    pub init: bool,
    /// `--bootstrap`.
    pub bootstrap: bool,
    /// `--expect`, or 0.
    pub expect: usize,
    /// Whether `--join` is given.
    pub has_join_addresses: bool,
    /// The kind of token that the agent has now.
    pub token: Option<Token>,
}

/// A kind of token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    /// A join token, which an existing cluster has issued.
    Join,
    /// A cluster token for servers.
    Server,
    /// A cluster token for light agents.
    Light,
    /// The token is malformed, or has not been read.
    Unknown,
}

/// The contents of a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Directory {
    /// The agent's certificate.
    pub certificate: Certificate,
    /// Whether the agent belongs to a log.
    pub has_log: bool,
    /// Whether an earlier agent has left files of a log, which a new certificate would not match.
    pub has_foreign_log: bool,
    /// The id of the log that the agent has voted to create.
    pub vote: Option<[u8; 16]>,
    /// Whether an agent of a cluster has proved this agent's token.
    pub has_met_cluster: bool,
    /// Whether an earlier agent has left its cluster.
    pub has_left: bool,
    /// Whether the agent has created an authority, and has not recorded it in a log yet.
    pub has_new_authority: bool,
}

/// The origin of an agent's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Certificate {
    /// The agent has none.
    #[default]
    Missing,
    /// The agent has signed it with a cluster token. The field is that token's position among those that it has now,
    /// or `None` if it lacks the token or the certificate does not fit the agent.
    Provisional(Option<usize>),
    /// The cluster's own authority has issued it.
    Issued,
    /// The operator has provided it.
    Outside,
}

/// The answers of the agents at the join addresses that have proved a cluster token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// Whether one of them belongs to a cluster.
    pub has_member: bool,
    /// Whether that cluster has the id in this agent's provisional certificate.
    pub has_same_cluster_id: bool,
    /// The ids of their logs.
    pub logs: BTreeSet<[u8; 16]>,
}

/// What the agent does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Start the node, or let it continue.
    Run(Founding),
    /// Make sure that no agent at all answers at the join addresses. An empty [`Survey`] reports that.
    Search,
    /// Create a certificate authority, and a certificate from it.
    CreateAuthority,
    /// Ask the join addresses whether they belong to a cluster.
    Inquire,
    /// Sign a provisional certificate with the first cluster token.
    SignProvisional,
    /// Record that the agent has met a cluster.
    RecordMeeting,
    /// Delete the provisional certificate, and the node that it belongs to.
    Discard,
    /// Exchange the token for a certificate at a join address.
    Enrol,
    /// Wait until the clock has been set.
    AwaitClock,
    /// Exit, because only the operator can resolve this.
    Refuse(Refusal),
}

/// Whether and how a node without a log may create one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// It only joins.
    Never,
    /// Without asking, because no other agent can have a log under its new authority.
    AtOnce,
    /// After its other join addresses have answered without a log.
    Alone,
    /// As one of this many agents.
    Together(usize),
}

/// A reason not to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The directory has a log, but no certificate.
    ForeignLog,
    /// `--init` is given after the agent has left its cluster.
    InitAfterLeaving,
    /// A token is given without `--join`.
    NoJoinAddress,
    /// A cluster token is given with `--bootstrap`.
    ClusterTokenWithBootstrap,
    /// A light token is given with `--expect`.
    LightTokenWithExpect,
    /// A join token is given with `--bootstrap` or `--expect`.
    JoinTokenWithFounding,
    /// The token cannot be used.
    UnknownToken,
}

impl Situation {
    /// Returns what the agent does next.
    #[must_use]
    pub fn next_step(&self) -> Step {
        let Flags { init, bootstrap, expect, token, .. } = self.flags;
        let by_flags = match expect {
            _ if bootstrap => Founding::Alone,
            0 => Founding::Never,
            _ => Founding::Together(expect),
        };
        let step = match (self.directory.certificate, token) {
            (Certificate::Missing, _) if init => self.initialise(),
            (Certificate::Missing, Some(token)) => self.use_token(token),
            (Certificate::Provisional(position), _) if !self.directory.has_log => self.continue_founding(position),
            (Certificate::Issued, _) if self.directory.has_new_authority => Step::Run(Founding::AtOnce),
            // The same command starts the founders and the agents that join later.
            (Certificate::Issued, Some(_)) if !bootstrap => Step::Run(Founding::Never),
            _ => Step::Run(by_flags),
        };
        if self.is_clock_set() || !self.needs_clock(step) { step } else { Step::AwaitClock }
    }

    fn is_clock_set(&self) -> bool {
        self.now_secs >= EARLIEST_TIME_SECS || mutant!(FoundsWithUnsetClock)
    }

    /// A cluster dates its authority and its tokens when it is founded. An enrolment would spend a use of the token on a
    /// certificate that is not valid yet.
    fn needs_clock(&self, step: Step) -> bool {
        match step {
            Step::Search | Step::CreateAuthority | Step::Inquire | Step::SignProvisional | Step::Enrol => true,
            Step::Run(founding) => founding != Founding::Never && !self.directory.has_log,
            Step::RecordMeeting | Step::Discard | Step::AwaitClock | Step::Refuse(_) => false,
        }
    }

    fn initialise(&self) -> Step {
        if self.directory.has_foreign_log {
            Step::Refuse(Refusal::ForeignLog)
        } else if self.directory.has_left {
            // The flag may still be in a unit file, and would create a second cluster at an address that clients know.
            Step::Refuse(Refusal::InitAfterLeaving)
        } else if self.flags.has_join_addresses && self.survey.is_none() {
            Step::Search
        } else {
            Step::CreateAuthority
        }
    }

    fn use_token(&self, token: Token) -> Step {
        if let Some(refusal) = self.refusal(token) {
            return Step::Refuse(refusal);
        }
        let may_found = self.flags.expect > 0 && !self.directory.has_met_cluster && !self.directory.has_left;
        match &self.survey {
            _ if !may_found => Step::Enrol,
            None => Step::Inquire,
            Some(survey) if survey.has_member => Step::RecordMeeting,
            Some(_) => Step::SignProvisional,
        }
    }

    fn refusal(&self, token: Token) -> Option<Refusal> {
        let Flags { bootstrap, expect, has_join_addresses, .. } = self.flags;
        Some(match token {
            _ if self.directory.has_foreign_log => Refusal::ForeignLog,
            _ if !has_join_addresses && (token == Token::Join || expect == 0) => Refusal::NoJoinAddress,
            Token::Server | Token::Light if bootstrap => Refusal::ClusterTokenWithBootstrap,
            Token::Light if expect > 0 => Refusal::LightTokenWithExpect,
            Token::Join if bootstrap || expect > 0 => Refusal::JoinTokenWithFounding,
            Token::Unknown => Refusal::UnknownToken,
            Token::Join | Token::Server | Token::Light => return None,
        })
    }

    /// Decides for an agent that has a provisional certificate, but no log.
    fn continue_founding(&self, token_position: Option<usize>) -> Step {
        let Directory { vote, has_met_cluster, .. } = self.directory;
        if has_met_cluster {
            // The founders may know this node from gossip, and would report it as failed. A vote would bind it to a
            // founding that has not happened.
            let keeps_node = vote.is_none() && self.survey.as_ref().is_some_and(|survey| survey.has_same_cluster_id);
            return if keeps_node { Step::Enrol } else { Step::Discard };
        }
        if self.survey.as_ref().is_some_and(|survey| survey.shows_cluster_of_others(vote)) {
            return Step::RecordMeeting;
        }
        // Founders meet under their first token. After a vote, the others may already depend on this node.
        let is_current = match vote {
            _ if mutant!(FounderKeepsOldToken) => true,
            None => token_position == Some(0),
            Some(_) => token_position.is_some() || self.survey.is_some(),
        };
        if is_current && self.flags.expect > 0 {
            Step::Run(Founding::Together(self.flags.expect))
        } else {
            Step::Discard
        }
    }
}

impl Survey {
    /// Returns whether there is a cluster that an agent with this `vote` has not helped to found.
    fn shows_cluster_of_others(&self, vote: Option<[u8; 16]>) -> bool {
        vote.map_or(self.has_member, |own| !self.logs.is_empty() && !self.logs.contains(&own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server() -> Situation {
        let flags = Flags { expect: 3, has_join_addresses: true, token: Some(Token::Server), ..Flags::default() };
        Situation { flags, directory: Directory::default(), survey: None, now_secs: EARLIEST_TIME_SECS }
    }

    #[test]
    fn agent_that_has_met_a_cluster_never_founds_one() {
        let certificates = [Certificate::Missing, Certificate::Provisional(Some(0)), Certificate::Issued];
        for (certificate, survey) in certificates.into_iter().flat_map(|it| [(it, None), (it, Some(Survey::default()))])
        {
            let directory = Directory { certificate, has_met_cluster: true, ..Directory::default() };
            let step = Situation { directory, survey, ..server() }.next_step();
            assert!(
                [Step::Enrol, Step::Discard, Step::Run(Founding::Never)].contains(&step),
                "{certificate:?}: {step:?}"
            );
        }
    }

    #[test]
    fn founder_follows_its_first_token_until_it_has_voted() {
        let step = |position, vote| {
            let directory = Directory { certificate: Certificate::Provisional(position), vote, ..Directory::default() };
            Situation { directory, survey: Some(Survey::default()), ..server() }.next_step()
        };
        let run = Step::Run(Founding::Together(3));
        assert_eq!([Some(0), Some(1), None].map(|position| step(position, None)), [run, Step::Discard, Step::Discard]);
        assert_eq!([Some(1), None].map(|position| step(position, Some([1; 16]))), [run; 2]);
    }

    #[test]
    fn unset_clock_delays_every_way_to_found_but_no_member() {
        let outside = Directory { certificate: Certificate::Outside, ..Directory::default() };
        let step = |flags, directory| Situation { flags, directory, survey: None, now_secs: 120 }.next_step();
        let (init, bootstrap) =
            (Flags { init: true, ..Flags::default() }, Flags { bootstrap: true, ..Flags::default() });
        for (flags, directory) in
            [(server().flags, Directory::default()), (init, Directory::default()), (bootstrap, outside)]
        {
            assert_eq!(step(flags, directory), Step::AwaitClock, "{flags:?}");
        }
        assert_eq!(step(bootstrap, Directory { has_log: true, ..outside }), Step::Run(Founding::Alone));
    }
}
