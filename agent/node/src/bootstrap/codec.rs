//! Disk and wire encodings of the bootstrap protocol. Integers are little-endian.
//!
//! Decoding bounds every field and rejects trailing bytes. The encodings that are hashed or signed are in `content` and
//! `statement`.
//!
//! The file `DATA/formation` (at most 8 KiB):
//! ```text
//!  0  8  "quopledg"
//!  8  2  version, 1
//! 10  2  zero
//! 12  4  length of the body in bytes
//! 16  4  CRC32C of bytes 0..16 and the body
//! 20     body: u64 node id of this directory, u64 round floor, u8 stage (0 no bootstrap vote, 1 signed, 2 committed,
//!        3 log created), and unless the stage is 0 the proposal and its statements
//! ```
//! A proposal:
//! ```text
//!  0 16  cluster id
//! 16  8  round, not zero
//! 24  8  maximum size of a record value, in bytes
//! 32  1  number of initial members: 1, 3, 5 or 7
//! 33     for each, sorted by node id: u64 node id, 32 bytes of key, u8 length and text of the name
//! ```
//! Statements, one group for each initial member, in the same order:
//! ```text
//!  0  1  flags: 1 bootstrap vote, 2 Paxos promise, 4 Paxos vote
//!  1     if bootstrap vote: 64 bytes of signature
//!        if promise: u64 ballot, u8 0 (no earlier vote), 1 (commit) or 2 (abort), u64 ballot of that vote, signature
//!        if Paxos vote: u64 ballot, u8 1 (commit) or 2 (abort), signature
//! ```
//! A report, in a frame of the peer class:
//! ```text
//!  0 32  key
//! 32  1  expected number of agents
//! 33  8  maximum size of a record value, in bytes
//! 41  8  round floor
//! 49  1  flags: 1 has a log, 2 has a bootstrap vote, 4 rejects a proposal
//! 50     if it has a log: 16 bytes of log id
//!        if bootstrap vote: the proposal and its statements
//!        if rejection: 16 bytes of proposal id, 64 bytes of signature
//! ```
//! The format does not detect a rollback, in which the file is replaced with an intact older copy.

use super::content::{InitialMember, put_content};
use super::keys::Signature;
use super::proposal::{Proposal, is_expectable};
use super::record::{BootstrapVote, Record};
use super::report::Report;
use super::statement::{Ballot, Statement, Verdict, put_vote, verdict_byte};
use super::statement_set::StatementSet;
use quorate_protocol::codec::Malformed;
use quorate_protocol::limits;
use quorate_raft::NodeId;

const MAGIC: &[u8; 8] = b"quopledg";
const VERSION: u16 = 1;
/// Size of the file header in bytes.
const HEADER_BYTES: usize = 20;
/// Maximum size of the file that stores the bootstrap state. This is enough for the largest case: seven initial members
/// with all their signed votes and promises.
const FILE_BYTES_MAX: usize = 8 << 10;

type Read<T> = Result<T, Malformed>;

/// A cursor over the bytes that remain to be decoded.
struct Cursor<'a> {
    bytes: &'a [u8],
    what: &'static str,
}

impl Cursor<'_> {
    fn take<const N: usize>(&mut self) -> Read<[u8; N]> {
        let (first, rest) = self.bytes.split_first_chunk::<N>().ok_or(Malformed(self.what))?;
        self.bytes = rest;
        Ok(*first)
    }
    fn u8(&mut self) -> Read<u8> {
        Ok(self.take::<1>()?[0])
    }
    fn u64(&mut self) -> Read<u64> {
        self.take().map(u64::from_le_bytes)
    }
    fn node(&mut self) -> Read<NodeId> {
        NodeId::new(self.u64()?).map_or_else(|| self.malformed(), Ok)
    }
    fn text(&mut self) -> Read<String> {
        let len = self.u8()?.into();
        let (text, rest) = self.bytes.split_at_checked(len).ok_or(Malformed(self.what))?;
        self.bytes = rest;
        let text = std::str::from_utf8(text).map_err(|_| Malformed(self.what))?;
        limits::check_name(text).map_err(|_| Malformed(self.what))?;
        Ok(text.to_owned())
    }
    fn expect_end(self) -> Read<()> {
        if self.bytes.is_empty() { Ok(()) } else { Err(Malformed(self.what)) }
    }
    fn malformed<T>(&self) -> Read<T> {
        Err(Malformed(self.what))
    }
}

fn proposal(rest: &mut Cursor<'_>) -> Read<Proposal> {
    let (cluster, round, record_bytes_max) = (rest.take()?, rest.u64()?, rest.u64()?);
    let count: usize = rest.u8()?.into();
    if !is_expectable(count) {
        return rest.malformed();
    }
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        members.push(InitialMember { node: rest.node()?, key: rest.take()?, name: rest.text()? });
    }
    let is_ascending = members.windows(2).all(|two| matches!(two, [a, b] if a.node < b.node));
    let decoded = Proposal::new(cluster, round, record_bytes_max, members).filter(|_| is_ascending);
    decoded.ok_or(Malformed(rest.what))
}

fn vote(rest: &mut Cursor<'_>) -> Read<Option<Verdict>> {
    match rest.u8()? {
        0 => Ok(None),
        1 => Ok(Some(Verdict::Lives)),
        2 => Ok(Some(Verdict::Dead)),
        _ => rest.malformed(),
    }
}

fn put_statements(out: &mut Vec<u8>, proposal: &Proposal, statements: &StatementSet) {
    for member in proposal.founders() {
        let signed = statements.of(member.node).cloned().unwrap_or_default();
        let bits = [signed.bootstrap_vote.is_some(), signed.promised.is_some(), signed.voted.is_some()];
        out.push(bits.iter().zip([1, 2, 4]).map(|(is, bit)| if *is { bit } else { 0 }).sum());
        if let Some(signature) = signed.bootstrap_vote {
            out.extend_from_slice(&signature);
        }
        if let Some((ballot, voted, signature)) = signed.promised {
            out.extend_from_slice(&ballot.0.to_le_bytes());
            put_vote(out, voted);
            out.extend_from_slice(&signature);
        }
        if let Some((ballot, verdict, signature)) = signed.voted {
            out.extend_from_slice(&ballot.0.to_le_bytes());
            out.push(verdict_byte(verdict));
            out.extend_from_slice(&signature);
        }
    }
}

fn statements(rest: &mut Cursor<'_>, proposal: &Proposal) -> Read<StatementSet> {
    let mut statements = StatementSet::default();
    for member in proposal.founders() {
        let bits = rest.u8()?;
        if bits > 7 {
            return rest.malformed();
        }
        if bits & 1 != 0 {
            statements.insert(member.node, Statement::BootstrapVote, rest.take()?);
        }
        if bits & 2 != 0 {
            let ballot = Ballot(rest.u64()?);
            let (verdict, at) = (vote(rest)?, Ballot(rest.u64()?));
            let voted = match verdict {
                Some(verdict) => Some((at, verdict)),
                None if at == Ballot::FOUNDING => None,
                None => return rest.malformed(),
            };
            statements.insert(member.node, Statement::Promised { ballot, voted }, rest.take()?);
        }
        if bits & 4 != 0 {
            let ballot = Ballot(rest.u64()?);
            let Some(verdict) = vote(rest)? else { return rest.malformed() };
            statements.insert(member.node, Statement::Voted { ballot, verdict }, rest.take()?);
        }
    }
    Ok(statements)
}

impl Record {
    /// Encodes this bootstrap state as the contents of the file `DATA/formation` of `node`.
    #[must_use]
    pub fn encode(&self, node: NodeId) -> Vec<u8> {
        let mut body = Vec::with_capacity(1024);
        body.extend_from_slice(&node.get().to_le_bytes());
        body.extend_from_slice(&self.floor.to_le_bytes());
        body.push(self.bootstrap_vote.as_ref().map_or(0, |p| 1 + u8::from(p.lives) + u8::from(p.lives && p.founded)));
        if let Some(vote) = &self.bootstrap_vote {
            put_content(&mut body, vote.proposal.content());
            put_statements(&mut body, &vote.proposal, &vote.words);
        }
        let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out), &body);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&body);
        out
    }

    /// Decodes the file `DATA/formation` into the node id and the bootstrap state that it stores.
    ///
    /// An agent that cannot read this file must not act as if it had never voted. If such an agent has no log, the
    /// operator is asked to wipe its data directory.
    ///
    /// # Errors
    /// Returns an error if the bytes are not a valid formation file.
    pub fn decode(bytes: &[u8]) -> Result<(NodeId, Self), Malformed> {
        if bytes.len() > FILE_BYTES_MAX {
            return Err(Malformed("formation file (too long)"));
        }
        let (head, body) = bytes.split_at_checked(HEADER_BYTES).ok_or(Malformed("formation file (too short)"))?;
        let mut rest = Cursor { bytes: head, what: "formation file" };
        let (magic, version, zero) = (rest.take::<8>()?, u16::from_le_bytes(rest.take()?), rest.take::<2>()?);
        if magic != *MAGIC {
            return Err(Malformed("formation file (wrong file type)"));
        }
        let len = u32::from_le_bytes(rest.take()?) as usize;
        let crc = crc32c::crc32c_append(crc32c::crc32c(head.get(..16).unwrap_or_default()), body);
        if len != body.len() || u32::from_le_bytes(rest.take()?) != crc || zero != [0; 2] {
            return Err(Malformed("formation file (checksum)"));
        }
        if version != VERSION {
            return Err(Malformed("formation file (written by a newer version)"));
        }
        let mut rest = Cursor { bytes: body, what: "formation file" };
        let (node, floor) = (rest.node()?, rest.u64()?);
        let stage = rest.u8()?;
        match stage {
            0 => {
                rest.expect_end()?;
                return Ok((node, Self { floor, bootstrap_vote: None }));
            }
            1..=3 => {}
            _ => return rest.malformed(),
        }
        let proposal = proposal(&mut rest)?;
        let statements = statements(&mut rest, &proposal)?;
        rest.expect_end()?;
        Ok((
            node,
            Self {
                floor,
                bootstrap_vote: Some(BootstrapVote {
                    proposal,
                    words: statements,
                    lives: stage >= 2,
                    founded: stage == 3,
                }),
            },
        ))
    }
}

impl Report {
    /// Encodes this bootstrap report for the wire, without the frame type.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024);
        out.extend_from_slice(&self.key);
        out.push(self.expect);
        out.extend_from_slice(&self.record_bytes_max.to_le_bytes());
        out.extend_from_slice(&self.floor.to_le_bytes());
        let bits = [self.log.is_some(), self.bootstrap_vote.is_some(), self.never.is_some()];
        out.push(bits.iter().zip([1, 2, 4]).map(|(is, bit)| if *is { bit } else { 0 }).sum());
        if let Some(log) = self.log {
            out.extend_from_slice(&log);
        }
        if let Some((proposal, statements)) = &self.bootstrap_vote {
            put_content(&mut out, proposal.content());
            put_statements(&mut out, proposal, statements);
        }
        if let Some((id, signature)) = &self.never {
            out.extend_from_slice(id);
            out.extend_from_slice(signature);
        }
        out
    }

    /// Decodes a report. Signatures are not verified.
    ///
    /// # Errors
    /// Returns an error if the bytes are not a valid report.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut rest = Cursor { bytes, what: "formation report" };
        let key = rest.take()?;
        let (expect, record_bytes_max, floor, bits) = (rest.u8()?, rest.u64()?, rest.u64()?, rest.u8()?);
        if bits > 7 || (expect != 0 && !is_expectable(expect.into())) {
            return rest.malformed();
        }
        let log = if bits & 1 != 0 { Some(rest.take()?) } else { None };
        let vote = if bits & 2 != 0 {
            let proposal = proposal(&mut rest)?;
            let statements = statements(&mut rest, &proposal)?;
            Some((proposal, statements))
        } else {
            None
        };
        let rejection = if bits & 4 != 0 { Some((rest.take()?, rest.take::<64>()? as Signature)) } else { None };
        rest.expect_end()?;
        Ok(Self { key, expect, record_bytes_max, floor, log, bootstrap_vote: vote, never: rejection })
    }
}
