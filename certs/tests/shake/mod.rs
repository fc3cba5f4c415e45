//! An in-memory TLS handshake for tests.

use rustls::{ClientConnection, ServerConnection};

/// Exchanges bytes between `client` and `server` until the handshake completes, or one side fails and the other has
/// received its alert. Returns the client's and the server's result.
pub(crate) fn run_handshake(
    client: &mut ClientConnection,
    mut server: ServerConnection,
) -> (Result<(), rustls::Error>, Result<(), rustls::Error>) {
    let (mut at_client, mut at_server) = (Ok(()), Ok(()));
    for _ in 0..10 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            server.read_tls(&mut rest).unwrap();
            at_server = at_server.and(server.process_new_packets().map(|_| ()));
        }
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            at_client = at_client.and(client.process_new_packets().map(|_| ()));
        }
    }
    (at_client, at_server)
}
