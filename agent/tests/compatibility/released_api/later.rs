//! The released async API: each future keeps its output type and is `Send`, as `tokio::spawn` requires.

use bytes::Bytes;
use quorate::api::{
    Appended, AutopilotExplained, AutopilotState, Member, Operated, Status, TagsChange, TagsOf, Transferred, Verb,
};
use quorate::client::{Client, ClientError, ConnectOptions, EntryTail, Item, Tail};
use quorate::facts::Picture;
use quorate::raft::wal::Entry;
use quorate::server::{self, Agent};
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcError, RpcRecv, RpcSend, RpcStream};
use quorate_transport::{DialError, Endpoint, Event, Events, ExchangeError, PeerInfo, Reason, Refused, SendError};
use std::net::SocketAddr;
use std::time::Duration;

const _: fn(&Client, ConnectOptions, &mut Tail, &mut EntryTail, &mut Agent) =
    |client, options, tail, entries, agent| {
        later! {
            Client::connect(options) => Result<Client, ClientError>;
            client.append(&[]) => Result<Appended, ClientError>;
            client.append_within(&[], Duration::ZERO) => Result<Appended, ClientError>;
            client.members() => Result<Vec<Member>, ClientError>;
            client.status() => Result<Status, ClientError>;
            client.facts(true) => Result<Picture, ClientError>;
            client.leave() => Result<(), ClientError>;
            client.transfer(Some("b")) => Result<Transferred, ClientError>;
            client.autopilot_config(Vec::new()) => Result<Vec<(String, String)>, ClientError>;
            client.autopilot_state() => Result<AutopilotState, ClientError>;
            client.autopilot_explain("b") => Result<AutopilotExplained, ClientError>;
            client.forget("b") => Result<Vec<u64>, ClientError>;
            client.tags(Some("b"), &TagsChange::default()) => Result<TagsOf, ClientError>;
            client.operate("b", Verb::Drain) => Result<Operated, ClientError>;
            client.barrier() => Result<u64, ClientError>;
            client.wait_for(7) => Result<u64, ClientError>;
            client.close() => ();
            tail.next() => Option<Result<Item, ClientError>>;
            entries.next() => Option<Result<Entry, ClientError>>;
            agent.ended() => Result<(), server::Error>;
        }
    };

const _: fn(&Endpoint, &mut Events, SocketAddr, &Refused) = |endpoint, events, addr, why| {
    later! {
        endpoint.dial(addr, None) => Result<PeerInfo, DialError>;
        endpoint.send_bulk_wait(7, &[]) => Result<(), SendError>;
        endpoint.exchange(7, Bytes::new()) => Result<Bytes, ExchangeError>;
        endpoint.close(why) => ();
        events.recv() => Option<Event>;
    }
};

const _: fn(&RpcClient, &RpcConnection, SocketAddr) = |client, connection, addr| {
    later! {
        client.connect(addr, Duration::ZERO) => Result<RpcConnection, DialError>;
        client.close() => ();
        connection.open() => Result<RpcStream, RpcError>;
        connection.closed() => Reason;
    }
};

const _: fn(&mut RpcStream, &mut RpcRecv, &mut RpcSend) = |stream, recv, send| {
    later! {
        stream.recv() => Result<Option<Bytes>, RpcError>;
        stream.send(Vec::new()) => Result<(), RpcError>;
        stream.finish() => Result<(), RpcError>;
        recv.recv() => Result<Option<Bytes>, RpcError>;
        send.send(Vec::new()) => Result<(), RpcError>;
        send.flush() => Result<(), RpcError>;
        send.finish() => Result<(), RpcError>;
        send.stopped() => ();
    }
};
