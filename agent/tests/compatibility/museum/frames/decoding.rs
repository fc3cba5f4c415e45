//! Decodes a sample into JSON, and encodes it again.

use super::bodies::{BODIES, Decoded};
use quorate_node::machine::checkpoint_marker::CheckpointMarker;
use quorate_node::machine::internal_command::{self, InternalCommand};
use quorate_node::node::{LogMessage, PeerMessage};
use quorate_node::wire::{decode_peer, encode_peer};
use quorate_protocol::api::Append;
use quorate_protocol::codec::{self, Malformed};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::Configuration;
use quorate_raft::wal::Entry;
use serde_json::{Value, json};

pub(crate) fn decode(kind: &str, bytes: &[u8]) -> Result<Decoded, Malformed> {
    match kind {
        "request" => request(bytes),
        "response" => response(bytes),
        "peer" => peer(bytes),
        "milestone" => marker(bytes),
        "service" | "round" => internal_command(bytes),
        _ => (BODIES.iter().find(|body| body.kind == kind).ok_or(Malformed("kind of sample"))?.decode)(bytes),
    }
}

fn request(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let (id, request) = Request::decode(bytes.to_vec().into())?;
    let meaning = match &request {
        Request::Ask(body) => json!({"body": body, "id": id}),
        Request::Tail(body) | Request::TailWithProgress(body) => json!({"body": body, "id": id}),
        Request::OnTerms(append, body) => json!({"body": body, "id": id, "append": append_fields(append)}),
        Request::Records(from, filter) => json!({"body": (from, filter), "id": id}),
        Request::Bind(body) => json!({"body": body, "id": id}),
        Request::Append(_) => Value::Null,
    };
    let has_field_names = matches!(bytes[0], 4 | 5 | 7);
    Ok(Decoded { meaning, encoded: (!has_field_names).then(|| request.encode(id).concat()) })
}

fn response(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let (id, response) = Response::decode(bytes.to_vec().into())?;
    let meaning = match &response {
        Response::Answer(body) => json!({"body": body, "id": id}),
        Response::Failed(body) => json!({"body": body, "id": id}),
        Response::Notification(body) => json!({"body": body, "id": id}),
        Response::Overview(body) => json!({"body": body, "id": id}),
        Response::Kept(body) => json!({"body": body, "id": id}),
        Response::Opened(body) => json!({"body": body, "id": id}),
        Response::Consumers(body) => json!({"body": body, "id": id}),
        Response::Streams(body) => json!({"body": body, "id": id}),
        Response::Producers(body) => json!({"body": body, "id": id}),
        Response::Topics(body) => json!({"body": body, "id": id}),
        Response::Members(body) => json!({"body": body, "id": id}),
        Response::Base(body) => json!({"body": body, "id": id}),
        _ => Value::Null,
    };
    let has_field_names = matches!(bytes[0], 72 | 74 | 76 | 77 | 82 | 84 | 85);
    Ok(Decoded { meaning, encoded: (!has_field_names).then(|| response.encode(id).concat()) })
}

fn peer(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let message = decode_peer(bytes.to_vec().into())?;
    let meaning = match &message {
        PeerMessage::Log(_, message) => log_message(message),
        PeerMessage::View(body) => json!({"body": body}),
        PeerMessage::News(body) => json!({"body": body}),
        PeerMessage::Shards(body) => json!({"body": body}),
        PeerMessage::Access(body) => json!({"body": body}),
        PeerMessage::SigningKey(body) => json!({"body": body}),
        PeerMessage::Lineage(body) => json!({"body": body}),
        PeerMessage::Stability(body) => json!({"body": body}),
        _ => Value::Null,
    };
    let has_field_names = matches!(bytes[0], 9 | 41 | 43..=47);
    Ok(Decoded { meaning, encoded: (!has_field_names).then(|| encode_peer(&message).concat()) })
}

fn log_message(message: &LogMessage) -> Value {
    match message {
        LogMessage::Raft(raft) => {
            json!({"body": raft.message, "seed": raft.seed, "wall": raft.wall, "entries": positions(&raft.entries)})
        }
        LogMessage::Ask { id, timeout_ms, ask } => json!({"body": (id, timeout_ms, ask)}),
        LogMessage::Answered { id, result } => json!({"body": (id, result)}),
        LogMessage::Forwarded { id, result: Err(body) } => json!({"body": body, "id": id}),
        LogMessage::ForwardOnTerms { id, append, terms } => {
            json!({"body": terms, "id": id, "append": append_fields(append)})
        }
        LogMessage::State { seed, message } => json!({"body": message, "seed": seed}),
        _ => Value::Null,
    }
}

fn marker(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let marker = CheckpointMarker::of(bytes)?.ok_or(Malformed("checkpoint marker"))?;
    let configuration: Configuration = codec::decode(bytes, "configuration")?;
    Ok(Decoded { meaning: json!({"body": (&marker, &configuration)}), encoded: Some(marker.encode(&configuration)) })
}

fn internal_command(bytes: &[u8]) -> Result<Decoded, Malformed> {
    let (lease_clock_us, commands) = internal_command::decode(bytes).map_err(|_| Malformed("internal command"))?;
    let body = match &commands[..] {
        [InternalCommand::Hold(hold)] => json!({"hold": hold}),
        [InternalCommand::Release(name)] => json!({"release": name}),
        [InternalCommand::Open(request)] => json!({"open": request}),
        [InternalCommand::Consume(request)] => json!({"consume": request}),
        [InternalCommand::Stream(policy)] => json!({"stream": policy}),
        [InternalCommand::Remember(retention)] => json!({"remember": retention}),
        [InternalCommand::Expire(offset)] => json!({"expire": offset}),
        [InternalCommand::Clock(time)] => json!({"clock": time}),
        [InternalCommand::Machine(command)] => json!({"machine": command}),
        [InternalCommand::ClockReport(report)] => json!({"clock_report": report}),
        [InternalCommand::DeletionReport(report)] => json!({"deletion_report": report}),
        [InternalCommand::SegmentEnd(end)] => json!({"segment_end": end}),
        [InternalCommand::Round(step)] => json!(step),
        _ => return Err(Malformed("internal command")),
    };
    let encoded = internal_command::encode(lease_clock_us, &commands).into();
    Ok(Decoded { meaning: json!({"body": body, "running_us": lease_clock_us}), encoded: Some(encoded) })
}

fn append_fields(append: &Append) -> Value {
    json!([append.timeout_ms, append.hops, &*append.on_behalf_of, hex::encode(&append.batch)])
}

/// Returns the index, term, chain hash and record count of each entry.
fn positions(entries: &[Entry]) -> Value {
    entries.iter().map(Entry::header).map(|of| json!([of.index, of.term, of.chain, of.count])).collect()
}
