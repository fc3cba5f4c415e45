//! A UDP relay in front of an agent, which drops packets on demand.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

/// Relays UDP packets between one client and one agent.
pub(crate) struct Relay {
    pub(crate) addr: SocketAddr,
    drops_replies: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Relay {
    pub(crate) async fn to(agent: SocketAddr) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (addr, drops_replies) = (socket.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
        let drops = Arc::clone(&drops_replies);
        let task = tokio::spawn(async move {
            let (mut buffer, mut client) = (vec![0; 1 << 16], None);
            while let Ok((length, sender)) = socket.recv_from(&mut buffer).await {
                let receiver = if sender == agent {
                    client.filter(|_| !drops.load(Ordering::SeqCst))
                } else {
                    client = Some(sender);
                    Some(agent)
                };
                if let Some(receiver) = receiver {
                    let _ = socket.send_to(&buffer[..length], receiver).await;
                }
            }
        });
        Self { addr, drops_replies, task }
    }

    /// Sets whether the agent's packets are dropped. The client's packets are always delivered.
    pub(crate) fn drop_replies(&self, drops: bool) {
        self.drops_replies.store(drops, Ordering::SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}
