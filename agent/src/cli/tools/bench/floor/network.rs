//! Measures raw network latency: round trips on one QUIC stream with mutual TLS over loopback.
//!
//! It bypasses Quorate's transport, because a baseline that included our own overhead would flatter the results. It
//! uses throwaway certificates.

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Endpoint, RecvStream, SendStream, ServerConfig};
use quorate_certs::{AgentName, Authority, ClusterId, Identity, Subject, Tls, Validity, Verdict};
use quorate_cli::load::latency::Latencies;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const ALPN: &[u8] = b"quorate-bench-echo/1";
/// Number of round trips before the measurement starts.
const WARM_UP: u32 = 200;
/// Timeout of a round trip. The measurement fails if it expires.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the read buffer.
const CHUNK_BYTES: usize = 64 << 10;

type BoxError = Box<dyn Error + Send + Sync>;

/// Measures round trips of `bytes` bytes for `duration`. Client and server each have their own thread and runtime, like
/// two processes.
pub(super) fn measure(bytes: usize, duration: Duration) -> Result<Latencies, String> {
    let (server, client, name) = configurations().map_err(|e| e.to_string())?;
    let (addr_tx, addr_rx) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    std::thread::scope(|scope| {
        let echo = scope.spawn(move || run(serve(server, addr_tx, stopped)));
        let result = run(async {
            let addr = addr_rx.await?;
            measure_round_trips(client, addr, &name, bytes.max(1), duration).await
        });
        drop(stop);
        let served = echo.join().map_err(|_| "the echo server ended early".to_owned())?;
        match (result, served) {
            (Ok(all), _) => Ok(all),
            (Err(_), Err(why)) | (Err(why), Ok(())) => Err(why.to_string()),
        }
    })
}

fn run<T>(what: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(what)
}

/// Returns server and client configurations that authenticate each other, and the server name.
fn configurations() -> Result<(ServerConfig, ClientConfig, String), BoxError> {
    let cluster = ClusterId::random()?;
    let authority = Authority::create(cluster)?;
    let dir = tempfile::tempdir()?;
    let tls = |name: &str| -> Result<Tls, BoxError> {
        let subject = Subject::agent(cluster, AgentName::new(name)?);
        Ok(Tls::new(&Identity::load(&authority.issue_to(&subject, Validity::default(), dir.path())?)?)?)
    };
    let (server_tls, client_tls) = (tls("there")?, tls("here")?);
    let server = QuicServerConfig::try_from(server_tls.server(&[ALPN], &Verdict::new())?)?;
    let client = QuicClientConfig::try_from(client_tls.client(ALPN, &Verdict::new())?)?;
    Ok((ServerConfig::with_crypto(Arc::new(server)), ClientConfig::new(Arc::new(client)), client_tls.server_name()))
}

async fn serve(
    config: ServerConfig,
    addr_tx: oneshot::Sender<SocketAddr>,
    stopped: oneshot::Receiver<()>,
) -> Result<(), BoxError> {
    let endpoint = Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into())?;
    let _ = addr_tx.send(endpoint.local_addr()?);
    let echo = async {
        let connection = endpoint.accept().await.ok_or("the socket closed")?.await?;
        let (mut send, mut recv) = connection.accept_bi().await?;
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Some(read) = recv.read(&mut chunk).await? {
            send.write_all(&chunk[..read]).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = echo => result,
        // The client has finished or failed.
        _ = stopped => Ok(()),
    }
}

async fn measure_round_trips(
    config: ClientConfig,
    addr: SocketAddr,
    name: &str,
    bytes: usize,
    duration: Duration,
) -> Result<Latencies, BoxError> {
    let mut endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into())?;
    endpoint.set_default_client_config(config);
    let connection = tokio::time::timeout(TIMEOUT, endpoint.connect(addr, name)?).await??;
    let (mut send, mut recv) = connection.open_bi().await?;
    let (request, mut response) = (vec![7; bytes], vec![0; bytes]);
    for _ in 0..WARM_UP {
        tokio::time::timeout(TIMEOUT, round_trip(&mut send, &mut recv, &request, &mut response)).await??;
    }
    let mut all = Latencies::default();
    let began = Instant::now();
    while began.elapsed() < duration {
        let since = Instant::now();
        tokio::time::timeout(TIMEOUT, round_trip(&mut send, &mut recv, &request, &mut response)).await??;
        all.record(since.elapsed());
    }
    connection.close(0_u32.into(), b"");
    Ok(all)
}

async fn round_trip(
    send: &mut SendStream,
    recv: &mut RecvStream,
    request: &[u8],
    response: &mut [u8],
) -> Result<(), BoxError> {
    send.write_all(request).await?;
    recv.read_exact(response).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_benchmark_measures_round_trips_over_mutual_tls() {
        let percentiles = measure(4096, Duration::from_millis(50)).unwrap().percentiles();
        assert!(percentiles.samples > 0 && percentiles.p50_us > 0.0, "{percentiles:?}");
    }
}
