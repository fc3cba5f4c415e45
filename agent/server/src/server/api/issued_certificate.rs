//! The certificate that the cluster's own authority issues for the API's IP addresses and the allowed DNS names.
//!
//! It is renewed after half of its lifetime, after a rotation, and when the addresses or names change. `DATA/api.pem`
//! holds the key and the chain in PEM, so that a restarted agent serves without a leader.

use crate::server::data_dir::archive::API_CERTIFICATE;
use crate::server::data_dir::files;
use crate::server::rpc::context::Context;
use quorate_certs::{ApiCertificate, ApiHost, ClusterId, Date, PrivateKey, Validity, certificates_to_pem};
use quorate_client::client::enrol::time_until;
use quorate_gateway::gateway::listener::Tls;
use quorate_node::machine::access::AccessTable;
use quorate_node::node::Certified;
use quorate_primitives::Backoff;
use quorate_protocol::access::{AccessCall, AccessRequest, ApiCertificateRequest};
use quorate_protocol::api::RequestKind;
use quorate_protocol::codec;
use quorate_protocol::log;
use quorate_protocol::wire::rpc::Response;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::rustls::ServerConfig;

const ATTEMPT_TIMEOUT_MS: u32 = 5_000;
/// The pause after an attempt doubles between these bounds, until the certificate needs no renewal.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The longest interval between two checks of the clock and of the machine's addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which a certificate without a DNS name is replaced, because GnuTLS refuses it. A data directory of
/// version 0.1.1 may have one.
const WITHOUT_DNS_NAME_SECS: i64 = 15;
/// Failures are logged as a warning once they have lasted longer than an election, and then at the second interval.
const WARNING_DELAY: Duration = Duration::from_secs(15);
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// The addresses of `--advertise`, which follows its host name, and of `--kafka-advertise`.
pub(super) struct Advertised {
    pub(super) agent: watch::Receiver<Option<SocketAddr>>,
    pub(super) kafka: Option<SocketAddr>,
}

/// The present certificate, and what is needed to renew it.
pub(super) struct IssuedCertificate {
    data: PathBuf,
    /// The addresses of the ports that use TLS.
    bound: Vec<IpAddr>,
    advertised: Advertised,
    present: Option<ApiCertificate>,
    config: watch::Sender<Option<Arc<ServerConfig>>>,
}

impl IssuedCertificate {
    /// Starts with the stored certificate, unless it is damaged or belongs to another cluster.
    pub(super) fn load(data: &Path, cluster: ClusterId, bound: Vec<IpAddr>, advertised: Advertised) -> Self {
        let path = data.join(API_CERTIFICATE);
        let stored =
            files::read(&path).and_then(|pem| Ok(pem.map(|pem| ApiCertificate::from_pem(&path, &pem)).transpose()?));
        let stored = stored.inspect_err(|error| {
            let [what, _] = error.what_and_next();
            log::warn!("{what}; the agent requests a new certificate for the HTTP API");
        });
        let present = stored.ok().flatten().filter(|stored| stored.issuing_cluster() == Some(cluster));
        let config = watch::Sender::new(present.as_ref().map(ApiCertificate::server_config));
        Self { data: data.to_owned(), bound, advertised, present, config }
    }

    pub(super) fn subscribe(&self) -> Tls {
        self.config.subscribe()
    }

    /// Obtains and renews the certificate, and warns if it does not cover `kafka_host`. Runs until it is aborted.
    pub(super) async fn renew(mut self, mut context: Context, kafka_host: Option<String>) {
        let (mut backoff, mut warn_at, mut was_covered) = (RETRY, None, true);
        loop {
            let (table, ips) = (context.access.borrow_and_update().clone(), self.addresses());
            let left = self.due_at(&ips, table.as_ref()).map_or(Duration::ZERO, time_until);
            if !left.is_zero() {
                (backoff, warn_at) = (RETRY, None);
                let missing =
                    kafka_host.as_ref().filter(|host| self.present.as_ref().is_some_and(|it| !it.covers(host)));
                if let Some(host) = missing.filter(|_| was_covered) {
                    let what =
                        "Kafka clients will reject the API certificate, which lacks the name in --kafka-advertise";
                    log::warn!("{what}; run `quorate ca names --add {host}`");
                }
                was_covered = missing.is_none();
                if let Ok(Err(_)) = timeout(left.min(CHECK_INTERVAL), context.access.changed()).await {
                    return;
                }
                continue;
            }
            if let Err(why) = self.attempt(&context, ips).await {
                let text = match self.present.as_ref().map(|present| present.validity().not_after) {
                    Some(end) => format!("the certificate of the HTTP API is valid until {end}, and was not renewed"),
                    None => "the HTTP API has no certificate yet, so clients cannot connect".to_owned(),
                };
                let now = Instant::now();
                if *warn_at.get_or_insert(now + WARNING_DELAY) <= now {
                    warn_at = Some(now + WARNING_INTERVAL);
                    log::warn!("{text}: {why}");
                } else {
                    log::debug!("{text}: {why}");
                }
            }
            // Pause after a success too: by a clock that is far ahead, a new certificate is due at once.
            sleep(backoff.advance()).await;
        }
    }

    /// Returns the addresses under which clients can reach the ports, the most important first.
    fn addresses(&self) -> Vec<IpAddr> {
        let (everywhere, mut own): (Vec<IpAddr>, Vec<IpAddr>) = self.bound.iter().partition(|ip| ip.is_unspecified());
        if !everywhere.is_empty() {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let mut all: Vec<_> =
                interfaces.iter().filter(|it| !it.is_link_local()).map(if_addrs::Interface::ip).collect();
            all.retain(|ip| ip.is_ipv4() || everywhere.iter().any(IpAddr::is_ipv6));
            all.sort_by_key(|ip| (!ip.is_loopback(), *ip));
            own.extend(all);
        }
        let mut ips = Vec::new();
        let advertised = [*self.advertised.agent.borrow(), self.advertised.kafka];
        for ip in advertised.into_iter().flatten().map(|addr| addr.ip()).chain(own).map(|ip| ip.to_canonical()) {
            if ips.len() < ApiCertificateRequest::IPS_MAX && !ips.contains(&ip) {
                ips.push(ip);
            }
        }
        ips
    }

    /// Returns when to renew the certificate, or `None` if a new one is needed now.
    fn due_at(&self, ips: &[IpAddr], table: Option<&AccessTable>) -> Option<Date> {
        let present = self.present.as_ref()?;
        let (hosts, Validity { not_before, not_after }) = (present.subject()?.hosts, present.validity());
        let names = hosts.iter().filter_map(|host| if let ApiHost::Name(name) = host { Some(name) } else { None });
        let is_usable = not_before <= Date::now()
            && ips.iter().all(|ip| hosts.contains(&ApiHost::Ip(*ip)))
            && table.is_none_or(|table| names.eq(&table.head().dns_names))
            && table.and_then(AccessTable::authority).is_none_or(|open| present.is_signed_by(&open.certificate));
        let lifetime = Validity::starting(not_after, Duration::ZERO).not_before.unix() - not_before.unix();
        let age_max = if present.has_dns_name() { lifetime / 2 } else { WITHOUT_DNS_NAME_SECS.min(lifetime / 2) };
        is_usable.then(|| not_after.plus_seconds(age_max - lifetime))
    }

    async fn attempt(&mut self, context: &Context, ips: Vec<IpAddr>) -> Result<(), String> {
        let key = PrivateKey::generate().map_err(|error| error.to_string())?;
        let csr = key.csr().map_err(|error| error.to_string())?;
        let mut call = AccessCall::new(&AccessRequest::ApiCertificate(ApiCertificateRequest { csr, ips }));
        call.caller = context.name.to_string();
        let request = RequestKind::Access { call, timeout_ms: ATTEMPT_TIMEOUT_MS };
        let certified = match context.request(request, Duration::from_millis(ATTEMPT_TIMEOUT_MS.into())).await {
            Some(Response::Machine(body)) => codec::decode::<Certified>(&body, "certificate from the leader"),
            Some(Response::Failed(failure)) => return Err(failure.what),
            _ => return Err("no leader has responded".into()),
        };
        let pem = key.pem().to_owned() + &certificates_to_pem(&certified.map_err(|why| why.to_string())?.chain);
        let certificate = ApiCertificate::from_pem(Path::new("the leader's response"), pem.as_bytes());
        let certificate = certificate.map_err(|error| error.to_string())?;
        let data = self.data.clone();
        let saved = tokio::task::spawn_blocking(move || files::write(&data, API_CERTIFICATE, pem.as_bytes())).await;
        if let Ok(Err(error)) = saved {
            log::warn!("the certificate of the HTTP API is used, but was not stored: {error}");
        }
        self.config.send_replace(Some(certificate.server_config()));
        if let Some(subject) = certificate.subject() {
            log::info!("the certificate of {subject} was issued until {}", certificate.validity().not_after);
        }
        self.present = Some(certificate);
        Ok(())
    }
}
