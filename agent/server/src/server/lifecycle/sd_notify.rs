//! Reports the agent's state (ready, waiting, stopping) to the service manager through `NOTIFY_SOCKET`; see
//! sd_notify(3).
//!
//! Sending never blocks. If the variable is unset, nothing is sent.

#[cfg(target_os = "linux")]
mod socket {
    use std::ffi::OsStr;
    use std::io;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    /// Parses a socket path, or an abstract socket name with the prefix `@`, as used by podman and by systemd in
    /// containers.
    fn address(socket: &OsStr) -> io::Result<SocketAddr> {
        match socket.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(socket),
        }
    }

    pub(super) fn send(to: &OsStr, text: &str) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.send_to_addr(text.as_bytes(), &address(to)?).map(|_| ())
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn sd_notify_supports_path_and_abstract_sockets() {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("notify");
            let name = format!("@quorate-test-{}", std::process::id());
            for to in [path.as_os_str(), OsStr::new(&name)] {
                let listener = UnixDatagram::bind_addr(&address(to).unwrap()).unwrap();
                send(to, "READY=1").unwrap();
                let mut text = [0; 64];
                let len = listener.recv(&mut text).unwrap();
                assert_eq!(&text[..len], b"READY=1", "{}", to.display());
            }
            assert!(send(dir.path().join("nobody").as_os_str(), "READY=1").is_err());
        }
    }
}

/// Sends `state`, which consists of `KEY=VALUE` lines, to the service manager. The message is lost if the manager is
/// not listening.
#[cfg(target_os = "linux")]
fn notify(state: &str) {
    if let Some(to) = std::env::var_os("NOTIFY_SOCKET").filter(|to| !to.is_empty())
        && let Err(error) = socket::send(&to, state)
    {
        quorate_protocol::log::debug!("cannot notify the service manager (NOTIFY_SOCKET={}): {error}", to.display());
    }
}

#[cfg(not(target_os = "linux"))]
fn notify(_state: &str) {}

/// Notifies the service manager that the agent is listening.
pub(super) fn ready(addr: std::net::SocketAddr) {
    notify(&format!("READY=1\nSTATUS=listening on {addr}"));
}

/// Reports what the agent is waiting for before it can start. `systemctl status` shows this text.
pub(super) fn waiting(what: &str) {
    notify(&format!("STATUS=waiting: {}", what.replace('\n', " ")));
}

/// Notifies the service manager that the agent is stopping.
pub(super) fn stopping() {
    notify("STOPPING=1");
}
