//! A loopback address, owned by the test, that never responds.

use std::net::UdpSocket;

/// Keeps the address bound until it is dropped, so that the test cannot reach another program there.
pub(crate) struct UnresponsiveAddr(UdpSocket);

impl UnresponsiveAddr {
    pub(crate) fn new() -> Self {
        Self(UdpSocket::bind("127.0.0.1:0").unwrap())
    }

    pub(crate) fn addr(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}
