//! Error types of the endpoint. Each error says which side failed and what to do about it, and none contains
//! unsanitised text from a peer.

use quorate_primitives::NodeId;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_certs::{CertsError, Refusal};

use crate::{Code, Refused};

/// An error from binding or configuring an endpoint.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum BindError {
    /// The port is already in use.
    InUse {
        /// The requested bind address.
        addr: SocketAddr,
    },
    /// The address does not belong to this machine.
    NotOurs {
        /// The requested bind address.
        addr: SocketAddr,
    },
    /// The OS denied permission to bind the port.
    Forbidden {
        /// The requested bind address.
        addr: SocketAddr,
    },
    /// Any other I/O error.
    Io {
        /// The requested bind address.
        addr: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The identity (certificate and key) is unusable.
    #[error(transparent)]
    Identity(#[from] CertsError),
    /// The certificate is not an agent certificate for this agent's name.
    Name {
        /// The certificate's subject.
        subject: String,
        /// The name of this agent.
        name: String,
    },
    /// The call was made outside a tokio runtime.
    NoRuntime,
    /// An option has an invalid value.
    Option {
        /// A description of the invalid option.
        what: &'static str,
        /// A hint on how to fix the value.
        next: &'static str,
    },
}

impl BindError {
    /// Returns a description of the error and a hint on how to fix it. `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::InUse { addr } => [
                format!("UDP port {} is in use ({addr})", addr.port()),
                "stop the other process, or choose another --bind".into(),
            ],
            Self::NotOurs { addr } => {
                [format!("{} is not an address of this machine", addr.ip()), "choose another --bind".into()]
            }
            Self::Forbidden { addr } => {
                [format!("this user must not use UDP port {} ({addr})", addr.port()), "choose a port above 1023".into()]
            }
            Self::Io { addr, source } => [format!("cannot bind UDP {addr} ({source})"), "choose another --bind".into()],
            Self::Identity(error) => error.what_and_next(),
            Self::Name { subject, name } => [
                format!("the certificate belongs to {subject}, but this agent is {name}"),
                format!("use the certificate of {name}"),
            ],
            Self::NoRuntime => [
                "there is no tokio runtime (an endpoint runs on the runtime of its caller)".into(),
                "bind it inside of one".into(),
            ],
            Self::Option { what, next } => [format!("{what} cannot be used"), (*next).into()],
        }
    }
}

/// An error from an outgoing connection attempt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
#[non_exhaustive]
pub enum DialError {
    /// No response was received from the address.
    NoAnswer {
        /// The dialled address.
        addr: SocketAddr,
        /// The time spent waiting for a response.
        waited: Duration,
    },
    /// The peer's certificate was rejected locally.
    #[error("{addr} is not trusted: {why}")]
    NotTrusted {
        /// The dialled address.
        addr: SocketAddr,
        /// The reason why the certificate was rejected.
        why: Refusal,
    },
    /// The peer rejected our certificate.
    #[error("{addr} does not trust us: {why}")]
    TheyRefused {
        /// The dialled address.
        addr: SocketAddr,
        /// The reason why the certificate was rejected.
        why: Refusal,
    },
    /// The peer closed the connection with a reason.
    #[error("{addr} refused: {why}")]
    Closed {
        /// The dialled address.
        addr: SocketAddr,
        /// The peer's close code and sanitised reason text.
        why: Refused,
    },
    /// The two sides have no protocol version in common.
    Version {
        /// The dialled address.
        addr: SocketAddr,
        /// The lowest and highest protocol version supported locally.
        ours: (u16, u16),
        /// A description of the peer's supported versions, as far as they are known.
        theirs: String,
    },
    /// A node other than the expected one responded.
    OtherNode {
        /// The dialled address.
        addr: SocketAddr,
        /// The expected node id.
        expected: NodeId,
        /// The id of the node that responded.
        found: NodeId,
    },
    /// The address belongs to this endpoint.
    Myself {
        /// The dialled address.
        addr: SocketAddr,
    },
    /// Local validation or the admission policy rejected the peer.
    #[error("{addr} was refused by this side: {why}")]
    WeRefused {
        /// The dialled address.
        addr: SocketAddr,
        /// The close code and reason text.
        why: Refused,
    },
    /// The connection failed for another reason.
    #[error("the connection to {addr} failed: {why}")]
    Failed {
        /// The dialled address.
        addr: SocketAddr,
        /// A locally generated description of the failure.
        why: String,
    },
    /// The address cannot be dialled from this socket.
    Address {
        /// The rejected address.
        addr: SocketAddr,
        /// The reason why the address cannot be dialled.
        why: String,
    },
    /// This endpoint is closed.
    #[error("this endpoint is closed")]
    Closing,
}

impl DialError {
    /// Returns a description of the error and a hint on how to fix it (possibly empty). `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::NoAnswer { addr, waited } => [
                format!("no answer over UDP from {addr} within {} ms", waited.as_millis()),
                "check the address, the port and the firewalls".into(),
            ],
            Self::Version { addr, ours, theirs } => [
                format!("{addr} uses another protocol version: this side supports {}..{}, {theirs}", ours.0, ours.1),
                "upgrade the older program".into(),
            ],
            Self::OtherNode { addr, expected, found } => [
                format!("{addr} is node {found}, expected {expected}"),
                "its data directory was replaced or the address moved".into(),
            ],
            Self::Myself { addr } => [format!("{addr} is the address of this agent"), "remove it from the list".into()],
            Self::Address { addr, why } => {
                [format!("cannot connect to {addr} ({why})"), "check the address and --bind".into()]
            }
            // `Display` normally calls this method. These variants have their own `#[error]` format, so calling
            // `to_string` here does not recurse.
            Self::NotTrusted { .. }
            | Self::TheyRefused { .. }
            | Self::Closed { .. }
            | Self::WeRefused { .. }
            | Self::Failed { .. }
            | Self::Closing => [self.to_string(), String::new()],
        }
    }

    /// Returns the dialled address, if the error refers to one.
    pub fn addr(&self) -> Option<SocketAddr> {
        match self {
            Self::NoAnswer { addr, .. }
            | Self::NotTrusted { addr, .. }
            | Self::TheyRefused { addr, .. }
            | Self::Closed { addr, .. }
            | Self::Version { addr, .. }
            | Self::OtherNode { addr, .. }
            | Self::Myself { addr }
            | Self::WeRefused { addr, .. }
            | Self::Failed { addr, .. }
            | Self::Address { addr, .. } => Some(*addr),
            Self::Closing => None,
        }
    }

    /// Returns the close code sent by the peer, if any.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Closed { why, .. } => Some(why.code),
            Self::Version { .. } => Some(Code::Version),
            _ => None,
        }
    }

    /// Returns the reason why either side rejected the other's certificate, if that caused the error.
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::NotTrusted { why, .. } | Self::TheyRefused { why, .. } => Some(why),
            _ => None,
        }
    }
}

/// An error from sending a frame or datagram. No part of it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no open connection to the node.
    #[error("not connected to that node; wait for PeerUp")]
    NotConnected,
    /// The send queue for the node is full.
    #[error("the queue to that node is full ({queued} of {max} bytes); it reads more slowly than this agent writes")]
    Full {
        /// The number of queued bytes.
        queued: usize,
        /// The queue's capacity in bytes.
        max: usize,
    },
    /// The frame or datagram exceeds the size limit.
    #[error("a frame of {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The rejected length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The frame is empty. Frames must contain at least one byte.
    #[error("a frame cannot be empty")]
    Empty,
}

/// An error from a request-response exchange. After the `Send` error, the request was not sent. After any other error,
/// the peer may or may not have received the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExchangeError {
    /// The request was not sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// No response arrived before the timeout.
    #[error("no response within {} ms", .0.as_millis())]
    Deadline(Duration),
    /// The connection was closed.
    #[error("the connection ended: {0}")]
    Lost(String),
    /// The peer declined to respond.
    #[error("the other side did not respond: {0}")]
    Declined(Code),
}
