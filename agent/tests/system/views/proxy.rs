//! A TCP proxy in front of the tests' PostgreSQL server that can fail a connection at its next `COMMIT`.

use crate::harness::cluster::wait_until;
use crate::harness::database::Db;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    /// Whether the server gets the `COMMIT`. The client never gets the reply.
    pub(crate) commits: bool,
    /// Whether the connection is closed. Otherwise both sides stay open, and receive nothing more.
    pub(crate) closes: bool,
}

pub(crate) struct Proxy {
    /// The database, as reached through the proxy.
    pub(crate) db: Db,
    armed: Arc<Mutex<Option<Fault>>>,
}

impl Proxy {
    pub(crate) fn to(db: &Db) -> Self {
        let upstream = db.url().split(['@', '/']).nth(3).unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = db.url().replace(&upstream, &listener.local_addr().unwrap().to_string());
        let armed = Arc::<Mutex<_>>::default();
        let shared = Arc::clone(&armed);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (Ok(server), armed) = (TcpStream::connect(&upstream), Arc::clone(&shared)) else { continue };
                thread::spawn(move || relay(client, server, &armed));
            }
        });
        Self { db: Db::Postgres(format!("{url}?sslmode=disable&connect_timeout=2")), armed }
    }

    pub(crate) fn arm(&self, fault: Fault) {
        *self.armed.lock().unwrap() = Some(fault);
    }

    #[track_caller]
    pub(crate) fn wait_triggered(&self) {
        wait_until("a COMMIT reaches the proxy", || self.armed.lock().unwrap().is_none().then_some(()));
    }
}

fn relay(mut client: TcpStream, mut server: TcpStream, armed: &Mutex<Option<Fault>>) {
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let is_muted = Arc::new(AtomicBool::new(false));
    let (mut replies, mut to_client, muted) =
        (server.try_clone().unwrap(), client.try_clone().unwrap(), is_muted.clone());
    // This thread holds both sockets open for as long as the server does.
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = replies.read(&mut buffer) {
            if !muted.load(Ordering::SeqCst) {
                let _ = to_client.write_all(&buffer[..len]);
            }
        }
        let _ = to_client.shutdown(Shutdown::Both);
    });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(len @ 1..) = client.read(&mut buffer) {
        let request = &buffer[..len];
        let fault = armed.lock().unwrap().take_if(|_| request.ends_with(b"COMMIT\0"));
        is_muted.store(fault.is_some(), Ordering::SeqCst);
        if fault.is_none_or(|fault| fault.commits) {
            let _ = server.write_all(request);
        }
        match fault {
            Some(Fault { closes: true, .. }) => break,
            Some(_) => return,
            None => {}
        }
    }
    let _ = server.shutdown(Shutdown::Write);
}
