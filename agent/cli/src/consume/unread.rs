//! Measures how much of standard output its reader has not taken yet.

/// Returns the number of bytes that wait in standard output, if that is a pipe or, on Linux, a Unix socket. Once a
/// socket's reader has closed it, all bytes count as unread, because the kernel has discarded those that were.
pub(super) fn unread_bytes() -> usize {
    #[cfg(unix)]
    if let Ok(stat) = rustix::fs::fstat(std::io::stdout()) {
        use rustix::fs::FileType;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Fifo => return rustix::io::ioctl_fionread(std::io::stdout()).map_or(0, |bytes| bytes as usize),
            #[cfg(target_os = "linux")]
            FileType::Socket => {
                static READER: std::sync::OnceLock<Option<socket::Reader>> = std::sync::OnceLock::new();
                let reader = READER.get_or_init(|| socket::Reader::of(stat.st_ino.try_into().ok()?));
                return reader.as_ref().map_or(0, |reader| reader.unread_bytes().unwrap_or(usize::MAX));
            }
            _ => {}
        }
    }
    0
}

/// Node.js and systemd give their children a Unix socket where a shell gives a pipe. Only the reader's end knows the
/// number of unread bytes, and sock_diag(7) is the way to ask it.
#[cfg(target_os = "linux")]
mod socket {
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};
    use std::os::fd::OwnedFd;

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const REQUEST_BYTES: u32 = 40;
    /// Where a response's first attribute begins, after `nlmsghdr` and `unix_diag_msg`.
    const ATTRIBUTE_AT: usize = 32;

    /// The flag that requests an attribute, and the attribute's type in the response.
    struct Attribute {
        flag: u32,
        kind: u16,
    }

    const PEER: Attribute = Attribute { flag: 0x04, kind: 2 };
    const QUEUE_LENGTH: Attribute = Attribute { flag: 0x10, kind: 4 };

    /// The other end of a Unix socket.
    pub(super) struct Reader {
        kernel: OwnedFd,
        inode: u32,
    }

    impl Reader {
        /// Returns `None` unless `inode` is a connected Unix socket of this network namespace.
        pub(super) fn of(inode: u32) -> Option<Self> {
            let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
            let kernel = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
            let reader = Self { inode: query(&kernel, inode, &PEER)?, kernel };
            reader.unread_bytes().map(|_| reader)
        }

        /// Returns `None` if the reader has closed its end.
        pub(super) fn unread_bytes(&self) -> Option<usize> {
            query(&self.kernel, self.inode, &QUEUE_LENGTH)?.try_into().ok()
        }
    }

    /// Returns the first number in `attribute` of the socket `inode`.
    fn query(kernel: &OwnedFd, inode: u32, attribute: &Attribute) -> Option<u32> {
        let (all_states, no_cookie) = ([0xff; 4], [0xff; 8]);
        let request = [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &[0; 8],
            &[AddressFamily::UNIX.as_raw().try_into().ok()?, 0, 0, 0],
            &all_states,
            &inode.to_ne_bytes(),
            &attribute.flag.to_ne_bytes(),
            &no_cookie,
        ];
        send(kernel, &request.concat(), SendFlags::empty()).ok()?;
        let mut response = [0; 128];
        recv(kernel, &mut response, RecvFlags::empty()).ok()?;
        let is_at = |offset: usize, value: u16| response[offset..].starts_with(&value.to_ne_bytes());
        let number = response[ATTRIBUTE_AT + 4..].first_chunk().copied().map(u32::from_ne_bytes);
        number.filter(|_| is_at(4, SOCK_DIAG_BY_FAMILY) && is_at(ATTRIBUTE_AT + 2, attribute.kind))
    }
}
