//! Executes the steps by which an agent enters a cluster, as the server does. [`crate::entry`] chooses them.

use super::bootstrap_file;
use super::logs::LogName;
use super::plan::{MS, SECOND, TokenFile, letter};
use super::world::World;
use crate::entry::{Certificate, Directory, Flags, Founding, Situation, Step, Survey, Token};
use quorate_raft::wal;
use std::net::SocketAddr;

/// The pause after which an agent looks at its clock again.
const RETRY_US: u64 = 500 * MS;

impl World {
    /// Executes steps until the node of `machine` may run. Returns `None` if the agent waits, and starts again later.
    pub(super) fn enter(&mut self, machine: usize, mut survey: Option<Survey>) -> Option<Founding> {
        loop {
            let step = self.situation(machine, survey.clone()).next_step();
            let m = &mut self.machines[machine];
            m.identity.is_waiting = matches!(step, Step::Enrol | Step::AwaitClock);
            match step {
                Step::Run(founding) => return Some(founding),
                Step::Search => survey = Some(Survey::default()),
                Step::CreateAuthority => self.create_authority(machine),
                Step::Inquire => survey = Some(self.survey(machine)),
                Step::SignProvisional => m.sign_provisional(),
                Step::RecordMeeting => m.identity.has_met_cluster = true,
                Step::Discard => {
                    let kept = (m.join.clone(), m.identity.has_met_cluster, m.identity.lacks_token);
                    self.empty_disk(machine);
                    let m = &mut self.machines[machine];
                    (m.join, m.identity.has_met_cluster, m.identity.lacks_token) = kept;
                    survey = None;
                }
                // `access_clients` sends the requests, and starts the agent when it has a certificate.
                Step::Enrol => {
                    m.identity.certified = None;
                    return None;
                }
                Step::AwaitClock => {
                    self.counters.count("starts with an unset clock");
                    self.start_at(machine, self.at + RETRY_US);
                    return None;
                }
                Step::Refuse(refusal) => {
                    panic!("the plan gives {} flags that are refused: {refusal:?}", letter(machine))
                }
            }
        }
    }

    fn situation(&self, machine: usize, survey: Option<Survey>) -> Situation {
        let m = &self.machines[machine];
        let token = match () {
            () if !self.has_own_authority() || m.identity.has_init_flag || m.identity.initial.is_some() => None,
            () if !self.plan.knobs.has_cluster_token => Some(Token::Join),
            () => Some(if m.is_light { Token::Light } else { Token::Server }),
        };
        let is_joining = token == Some(Token::Join);
        let flags = Flags {
            init: m.identity.has_init_flag,
            bootstrap: m.bootstrap && token.is_none(),
            expect: if is_joining { 0 } else { m.expect },
            // An agent with a join token asks any member.
            has_join_addresses: !m.join.is_empty() || is_joining,
            token,
        };
        let has_token = m.identity.has_foreign_certificate == (m.tokens == TokenFile::Wrong);
        let certificate = match m.identity.certified {
            _ if !self.has_own_authority() => Certificate::Outside,
            None => Certificate::Missing,
            Some(_) if m.is_provisional() => Certificate::Provisional(has_token.then_some(0)),
            Some(_) => Certificate::Issued,
        };
        // Reading the disk could consume an injected fault, so that is done only where it matters.
        let folder = m.is_provisional().then(|| LogName::Main.folder(&m.disk));
        let stored_log = folder.as_ref().and_then(|folder| wal::peek(&**folder).ok()?.log_id);
        let record = folder.and_then(|folder| bootstrap_file::load(&*folder, m.node).ok());
        let directory = Directory {
            certificate,
            has_log: m.log_id().or(stored_log).is_some() || !m.is_provisional() && !m.main.durable.log.is_empty(),
            vote: record.and_then(|record| Some(record.bootstrap_vote?.proposal.id())),
            has_met_cluster: m.identity.has_met_cluster,
            has_new_authority: m.identity.initial.is_some() && self.checker.access_table().authority().is_none(),
            ..Directory::default()
        };
        Situation { flags, directory, survey, now_secs: m.wall(self.at).0 / SECOND as i64 }
    }

    /// Sets the clock of `machine` if it is so far behind that an agent without a log waits for it.
    pub(super) fn set_unset_clock(&mut self, machine: usize) {
        let m = &mut self.machines[machine];
        if m.main.durable.log.is_empty() && m.has_unset_clock(self.at) {
            m.wall_us = 0;
        }
    }

    /// Lets each founder without a log ask its join addresses, and enter again if it must.
    pub(super) fn inquire(&mut self) {
        for machine in 0..self.machines.len() {
            let m = &self.machines[machine];
            if !m.accepts_requests() || !m.is_provisional() || m.log_id().is_some() {
                continue;
            }
            let survey = Some(self.survey(machine));
            let step = self.situation(machine, survey.clone()).next_step();
            if !matches!(step, Step::Run(_)) {
                self.log(format_args!("{} enters again: {step:?}", letter(machine)));
                self.end_process(machine);
                if self.enter(machine, survey).is_some() {
                    self.start_at(machine, self.at);
                }
            }
        }
    }

    /// Returns whether the founder `machine` gets an answer to its probe from an agent that waits at `addr`.
    pub(super) fn finds_waiting_agent(&self, machine: usize, addr: SocketAddr) -> bool {
        let is_waiting = |other: usize| {
            let it = &self.machines[other];
            it.addr == addr
                && it.identity.is_waiting
                && !it.identity.has_met_cluster
                && self.are_connected(machine, other)
        };
        self.machines[machine].is_provisional() && (0..self.machines.len()).any(is_waiting)
    }
}
