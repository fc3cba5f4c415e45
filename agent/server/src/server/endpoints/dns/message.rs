//! The DNS protocol apart from the contents of the zone: validation of queries, EDNS, and truncation of responses.

use super::directory::Directory;
use super::zone::{self, Records};
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable, BinEncoder};
use quorate_protocol::log;
use std::net::IpAddr;

/// The largest UDP payload that no IPv6 path fragments. Responses advertise it in EDNS.
pub(super) const UNFRAGMENTED_BYTES: u16 = 1232;
/// The TC flag, in the third byte of the header.
const TRUNCATED: u8 = 0x02;

/// The transport protocol over which a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// A complete response, which may be larger than its client accepts.
pub(super) struct Response {
    message: Message,
    transport: Transport,
    /// The largest message that the client accepts, in bytes.
    accepted: u16,
}

/// Returns the response to the message in `bytes`, which arrived at the address `local`.
///
/// Returns `None` if the message has no header or is itself a response. Responses are ignored because two servers could
/// otherwise answer each other forever.
pub(super) async fn respond(
    bytes: &[u8],
    transport: Transport,
    local: IpAddr,
    directory: &Directory,
) -> Option<Response> {
    let header = Header::from_bytes(bytes).ok().filter(|header| header.metadata.message_type == MessageType::Query)?;
    let mut message = Message::response(header.metadata.id, header.metadata.op_code);
    message.metadata = Metadata::response_from_request(&header.metadata);
    let Ok(request) = Message::from_vec(bytes) else {
        let is_query = header.metadata.op_code == OpCode::Query;
        message.metadata.response_code = if is_query { ResponseCode::FormErr } else { ResponseCode::NotImp };
        if header.counts.additionals > 0 {
            // Without an OPT record the client would conclude that this server has no EDNS (RFC 6891, section 7).
            message.edns.get_or_insert_with(Edns::new).set_max_payload(UNFRAGMENTED_BYTES);
        }
        return Some(Response { message, transport, accepted: 512 });
    };
    if let [query] = &request.queries[..] {
        message.add_query(query.clone());
    }
    if let Some(requested) = &request.edns {
        // Unknown options and flags are ignored (RFC 6891, section 6.1); the DO flag is copied (RFC 3225, section 3).
        let mut edns = Edns::new();
        edns.set_max_payload(UNFRAGMENTED_BYTES).set_dnssec_ok(requested.flags().dnssec_ok);
        message.set_edns(edns);
    }
    let found = match validate(&request) {
        Ok(query) => zone::lookup(query.name(), query.query_type(), local, directory).await,
        Err(code) => Err(code),
    };
    match found {
        Ok(Records { answers, additionals }) => (message.answers, message.additionals) = (answers, additionals),
        Err(code) => message.metadata.response_code = code,
    }
    message.metadata.authoritative = matches!(message.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    if message.authoritative && message.answers.is_empty() {
        // The SOA record gives the TTL of a negative answer (RFC 2308, section 3).
        let zone = message.queries.first().and_then(|query| zone::zone_of(query.name(), directory));
        message.add_authorities(zone.map(zone::soa));
    }
    let accepted = if transport == Transport::Udp { request.max_payload() } else { u16::MAX };
    Some(Response { message, transport, accepted })
}

/// Returns the question of `request`, or the response code that rejects it.
fn validate(request: &Message) -> Result<&Query, ResponseCode> {
    if request.version() != 0 {
        return Err(ResponseCode::BADVERS);
    }
    if request.op_code != OpCode::Query {
        return Err(ResponseCode::NotImp);
    }
    let [query] = &request.queries[..] else { return Err(ResponseCode::FormErr) };
    match (query.query_class(), query.query_type()) {
        (_, RecordType::OPT) => Err(ResponseCode::FormErr),
        (_, RecordType::AXFR | RecordType::IXFR) => Err(ResponseCode::Refused),
        (DNSClass::IN | DNSClass::ANY, _) => Ok(query),
        _ => Err(ResponseCode::Refused),
    }
}

impl Response {
    /// Encodes the response in at most `limit` bytes, and in no more than the client accepts.
    pub(super) fn encode(&self, limit: u16) -> Option<Vec<u8>> {
        let limit = limit.min(self.accepted);
        let mut bytes = encode(&self.message, limit)?;
        if bytes[2] & TRUNCATED != 0 && !self.message.additionals.is_empty() {
            // Additional records are optional, so a response without them is not truncated (RFC 2181, section 9).
            let mut required = self.message.clone();
            required.additionals.clear();
            bytes = encode(&required, limit)?;
        }
        if self.transport == Transport::Tcp {
            // Clear the TC flag over TCP: there is no larger transport to retry with, and resolvers would discard the
            // records that did fit.
            bytes[2] &= !TRUNCATED;
        }
        Some(bytes)
    }
}

/// Encodes as many records as fit into `limit` bytes, and sets the TC flag if any are left out.
fn encode(message: &Message, limit: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    message.emit(&mut encoder).inspect_err(|error| log::debug!("cannot encode a DNS response ({error})")).ok()?;
    Some(bytes)
}
