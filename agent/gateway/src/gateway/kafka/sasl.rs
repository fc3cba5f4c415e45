//! Authenticates a connection with SASL/PLAIN (RFC 4616). The password is an API token, and the user name is ignored.

use super::codec::request::{Head, Request, key};
use super::codec::response::Response;
use super::error::{Error, ErrorCode};
use super::frame::{Close, read_body, read_head, write, write_frame};
use super::port::Port;
use crate::gateway::backend::Refusal;
use crate::gateway::caller::Caller;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

/// The maximum size of a request before authentication.
const REQUEST_BYTES_MAX: usize = 4 << 10;
const SETTINGS: &str = "; set sasl.mechanism=PLAIN, SASL in security.protocol, and a token from `quorate token create api` as the password";

pub(super) struct Authentication {
    pub(super) caller: Arc<Caller>,
    /// The head of the first request, if the client has sent no token. Its body is still to be read.
    pub(super) first_request: Option<Head>,
}

/// Serves ApiVersions and SASL until the client has shown a token, or sends another request and needs none.
pub(super) async fn authenticate(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    port: &Port,
) -> Result<Authentication, Close> {
    let (backend, mut has_mechanism) = (&port.backend, false);
    loop {
        let head = read_head(stream).await?;
        if ![key::API_VERSIONS, key::SASL_HANDSHAKE, key::SASL_AUTHENTICATE].contains(&head.key) {
            let caller = backend
                .authenticate(None)
                .map_err(|_| Close::Because("the client has sent no token", SETTINGS.into()))?;
            return Ok(Authentication { caller, first_request: Some(head) });
        }
        check_size(head.body_bytes)?;
        let refused = |code, what: &str| Error::new(code, format!("{what}{SETTINGS}"));
        let (error, response): (Error, fn(_) -> Response) = match read_body(stream, head).await?.0 {
            Request::SaslHandshake { mechanism } if mechanism != "PLAIN" => (
                refused(ErrorCode::UnsupportedSaslMechanism, "the SASL mechanism is not supported"),
                Response::SaslHandshake,
            ),
            Request::SaslHandshake { .. } => {
                has_mechanism = true;
                port.count(head, None);
                write(stream, head, Response::SaslHandshake(Ok(()))).await?;
                if head.version == 0 {
                    return authenticate_unframed(stream, port).await;
                }
                continue;
            }
            Request::SaslAuthenticate { .. } if !has_mechanism => {
                (refused(ErrorCode::IllegalSaslState, "the client has chosen no mechanism"), Response::SaslAuthenticate)
            }
            Request::SaslAuthenticate { message } => match backend.authenticate(Some(password(&message))) {
                Ok(caller) => {
                    port.count(head, None);
                    write(stream, head, Response::SaslAuthenticate(Ok(()))).await?;
                    return Ok(Authentication { caller, first_request: None });
                }
                Err(Refusal::Token { what, .. }) => {
                    (refused(ErrorCode::SaslAuthenticationFailed, &what), Response::SaslAuthenticate)
                }
                // Clients retry a closed connection, but not a failed authentication.
                Err(unavailable) => return Err(close_for(unavailable)),
            },
            _ => {
                port.count(head, None);
                write(stream, head, Response::ApiVersions).await?;
                continue;
            }
        };
        let detail = format!(": {}", error.message().unwrap_or_default());
        port.count(head, Some(&error));
        write(stream, head, response(Err(error))).await?;
        return Err(Close::Because("authentication has failed", detail));
    }
}

/// Serves the exchange after version 0 of the handshake. Its messages have only a length, so no error can be sent.
async fn authenticate_unframed(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    port: &Port,
) -> Result<Authentication, Close> {
    let bytes = stream.read_u32().await? as usize;
    check_size(bytes)?;
    let mut message = vec![0; bytes];
    stream.read_exact(&mut message).await?;
    let caller = port.backend.authenticate(Some(password(&message))).map_err(close_for)?;
    write_frame(stream, &0_u32.to_be_bytes()).await?;
    Ok(Authentication { caller, first_request: None })
}

fn check_size(bytes: usize) -> Result<(), Close> {
    if bytes > REQUEST_BYTES_MAX {
        return Err(Close::because("a request before authentication is larger than 4 KiB"));
    }
    Ok(())
}

fn close_for(refusal: Refusal) -> Close {
    match refusal {
        Refusal::Token { what, .. } => Close::Because("authentication has failed", format!(": {what}{SETTINGS}")),
        Refusal::Unavailable(why) => Close::Because("tokens cannot be checked now", format!(": {why}")),
    }
}

/// Returns the last part of `AUTHORIZATION_ID \0 USER \0 PASSWORD`, without the newline that a file may have added.
fn password(message: &[u8]) -> &str {
    message
        .splitn(3, |byte| *byte == 0)
        .nth(2)
        .and_then(|password| str::from_utf8(password).ok())
        .unwrap_or_default()
        .trim()
}
