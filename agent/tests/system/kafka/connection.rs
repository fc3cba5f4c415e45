//! A connection to the Kafka port. The crate `kafka-protocol` encodes its requests and decodes its responses.

use crate::harness::cluster::WAIT_TIMEOUT;
use bytes::{BufMut, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    self, ApiKey, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::io::{self, ErrorKind, Read, Write};
use std::marker::PhantomData;
use std::net::{SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

/// A request that the port serves. The same trait of `kafka-protocol` needs the broker's half of that crate too.
pub(super) trait Request: Encodable {
    const KEY: i16;
    const SERVED: RangeInclusive<i16>;
    type Response: Decodable;
}

macro_rules! served {
    ($($key:ident, $request:ident, $response:ident, $versions:expr;)*) => {
        /// The requests that the port serves, with their versions.
        pub(super) const SERVED: [(ApiKey, RangeInclusive<i16>); 25] = [$((ApiKey::$key, $versions)),*];

        $(impl Request for messages::$request {
            const KEY: i16 = ApiKey::$key as i16;
            const SERVED: RangeInclusive<i16> = $versions;
            type Response = messages::$response;
        })*
    };
}

served! {
    Produce, ProduceRequest, ProduceResponse, 3..=8;
    Fetch, FetchRequest, FetchResponse, 4..=11;
    ListOffsets, ListOffsetsRequest, ListOffsetsResponse, 1..=5;
    Metadata, MetadataRequest, MetadataResponse, 0..=8;
    OffsetCommit, OffsetCommitRequest, OffsetCommitResponse, 2..=7;
    OffsetFetch, OffsetFetchRequest, OffsetFetchResponse, 1..=7;
    FindCoordinator, FindCoordinatorRequest, FindCoordinatorResponse, 0..=2;
    JoinGroup, JoinGroupRequest, JoinGroupResponse, 0..=5;
    Heartbeat, HeartbeatRequest, HeartbeatResponse, 0..=3;
    LeaveGroup, LeaveGroupRequest, LeaveGroupResponse, 0..=2;
    SyncGroup, SyncGroupRequest, SyncGroupResponse, 0..=3;
    DescribeGroups, DescribeGroupsRequest, DescribeGroupsResponse, 0..=4;
    ListGroups, ListGroupsRequest, ListGroupsResponse, 0..=4;
    SaslHandshake, SaslHandshakeRequest, SaslHandshakeResponse, 1..=1;
    ApiVersions, ApiVersionsRequest, ApiVersionsResponse, 0..=2;
    CreateTopics, CreateTopicsRequest, CreateTopicsResponse, 2..=4;
    DeleteTopics, DeleteTopicsRequest, DeleteTopicsResponse, 1..=5;
    DeleteRecords, DeleteRecordsRequest, DeleteRecordsResponse, 0..=2;
    InitProducerId, InitProducerIdRequest, InitProducerIdResponse, 0..=1;
    DescribeConfigs, DescribeConfigsRequest, DescribeConfigsResponse, 1..=2;
    AlterConfigs, AlterConfigsRequest, AlterConfigsResponse, 0..=2;
    SaslAuthenticate, SaslAuthenticateRequest, SaslAuthenticateResponse, 0..=1;
    DeleteGroups, DeleteGroupsRequest, DeleteGroupsResponse, 0..=1;
    IncrementalAlterConfigs, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, 0..=1;
    OffsetDelete, OffsetDeleteRequest, OffsetDeleteResponse, 0..=0;
}

/// The result of a request, or of one partition in it.
pub(super) type Outcome<T> = Result<T, ResponseError>;

/// Converts an error code.
pub(super) fn outcome(code: i16) -> Outcome<()> {
    ResponseError::try_from_code(code).map_or(Ok(()), Err)
}

/// Encodes the body of a request.
#[track_caller]
pub(super) fn encoded(version: i16, request: &impl Encodable) -> Vec<u8> {
    let mut body = Vec::new();
    request.encode(&mut body, version).unwrap();
    body
}

/// Builds a frame from any body. The header has the format that this version of the request requires.
pub(super) fn frame(key: i16, version: i16, correlation_id: i32, body: &[u8]) -> Vec<u8> {
    let header = RequestHeader::default().with_request_api_key(key).with_request_api_version(version);
    let header = header.with_correlation_id(correlation_id).with_client_id(Some("test".into()));
    let mut frame = vec![0; 4];
    header.encode(&mut frame, ApiKey::try_from(key).map_or(1, |key| key.request_header_version(version))).unwrap();
    frame.extend_from_slice(body);
    let length = frame.len() as i32 - 4;
    (&mut frame[..4]).put_i32(length);
    frame
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    correlation_id: i32,
}

/// A request whose response has not been read.
pub(super) struct Pending<R> {
    correlation_id: i32,
    version: i16,
    request: PhantomData<R>,
}

fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

impl Connection {
    pub(super) fn plain(addr: SocketAddr) -> Self {
        Self { stream: Box::new(connect(addr)), correlation_id: 0 }
    }

    /// Connects with one version of TLS, and trusts the authority in the file `ca`.
    pub(super) fn tls(
        addr: SocketAddr,
        ca: &Path,
        version: &'static rustls::SupportedProtocolVersion,
    ) -> io::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(quorate_certs::provider());
        let config = config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let mut session =
            rustls::ClientConnection::new(Arc::new(config.with_no_client_auth()), addr.ip().into()).unwrap();
        let mut socket = connect(addr);
        session.complete_io(&mut socket)?;
        Ok(Self { stream: Box::new(rustls::StreamOwned::new(session, socket)), correlation_id: 0 })
    }

    /// Authenticates with SASL/PLAIN.
    #[track_caller]
    pub(super) fn log_in(&mut self, user: &str, password: &str) -> Outcome<()> {
        outcome(self.call(&SaslHandshakeRequest::default().with_mechanism("PLAIN".into())).error_code)?;
        let credentials = format!("\0{user}\0{password}");
        outcome(self.call(&SaslAuthenticateRequest::default().with_auth_bytes(credentials.into())).error_code)
    }

    /// Like [`Self::log_in`], but returns `None` if the agent closes the connection, after which clients retry.
    #[track_caller]
    pub(super) fn try_log_in(&mut self, token: &str) -> Option<Outcome<()>> {
        outcome(self.call(&SaslHandshakeRequest::default().with_mechanism("PLAIN".into())).error_code).unwrap();
        self.send(&SaslAuthenticateRequest::default().with_auth_bytes(format!("\0user\0{token}").into()));
        // The error code follows the correlation id.
        self.read_frame().map(|frame| outcome(i16::from_be_bytes([frame[4], frame[5]])))
    }

    /// Writes any bytes. If the agent has closed the connection, the next read reports that.
    #[track_caller]
    pub(super) fn write(&mut self, bytes: &[u8]) {
        if let Err(error) = self.stream.write_all(bytes).and_then(|()| self.stream.flush()) {
            assert!(is_closed(&error), "cannot write: {error}");
        }
    }

    /// Reads a frame without its length. Returns `None` if the agent has closed the connection.
    #[track_caller]
    pub(super) fn read_frame(&mut self) -> Option<Bytes> {
        let mut length = [0; 4];
        if let Err(error) = self.stream.read_exact(&mut length) {
            assert!(is_closed(&error), "the agent neither responds nor closes the connection: {error}");
            return None;
        }
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame).unwrap();
        Some(frame.into())
    }

    /// Returns all bytes until the agent closes the connection.
    #[track_caller]
    pub(super) fn read_until_closed(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Err(error) = self.stream.read_to_end(&mut bytes) {
            assert!(is_closed(&error), "the agent does not close the connection: {error}");
        }
        bytes
    }

    #[track_caller]
    pub(super) fn send_at<R: Request>(&mut self, version: i16, request: &R) -> Pending<R> {
        self.correlation_id += 1;
        self.write(&frame(R::KEY, version, self.correlation_id, &encoded(version, request)));
        Pending { correlation_id: self.correlation_id, version, request: PhantomData }
    }

    /// Sends a request in its highest served version.
    #[track_caller]
    pub(super) fn send<R: Request>(&mut self, request: &R) -> Pending<R> {
        self.send_at(*R::SERVED.end(), request)
    }

    /// Reads the next response, and asserts that it belongs to `pending` and has no trailing bytes.
    #[track_caller]
    pub(super) fn receive<R: Request>(&mut self, pending: Pending<R>) -> R::Response {
        let what = format!("{:?} {}", ApiKey::try_from(R::KEY).unwrap(), pending.version);
        let Some(mut frame) = self.read_frame() else { panic!("{what}: the agent has closed the connection") };
        let header_version = ApiKey::try_from(R::KEY).unwrap().response_header_version(pending.version);
        assert_eq!(
            ResponseHeader::decode(&mut frame, header_version).unwrap().correlation_id,
            pending.correlation_id,
            "{what}"
        );
        let response = R::Response::decode(&mut frame, pending.version).expect(&what);
        assert!(frame.is_empty(), "{what}: the response ends with {frame:?}");
        response
    }

    #[track_caller]
    pub(super) fn call_at<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let pending = self.send_at(version, request);
        self.receive(pending)
    }

    /// Sends a request in its highest served version, and reads the response.
    #[track_caller]
    pub(super) fn call<R: Request>(&mut self, request: &R) -> R::Response {
        self.call_at(*R::SERVED.end(), request)
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}
