//! The certificate in the directory of `--api-certs`: loading it, reloading it, and warning before it expires.

use quorate_certs::{ApiCertificate, CertsError, Date, Validity, warns_from};
use quorate_gateway::gateway::listener::Tls;
use quorate_protocol::log;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;

/// The interval between two warnings that the certificate expires.
const WARNING_INTERVAL: Duration = Duration::from_hours(6);

/// The certificate that was last loaded from a directory. Clones share it.
#[derive(Clone, Debug)]
pub(in crate::server) struct CertificateFiles {
    dir: PathBuf,
    config: watch::Sender<Option<Arc<ServerConfig>>>,
    validity: watch::Sender<Validity>,
}

impl CertificateFiles {
    /// Loads the certificate. An expired one is accepted, because it must not keep a voter from starting.
    pub(super) fn load(dir: &Path) -> Result<Self, CertsError> {
        let certificate = ApiCertificate::load(dir)?;
        let config = watch::Sender::new(Some(certificate.server_config()));
        Ok(Self { dir: dir.to_owned(), config, validity: watch::Sender::new(certificate.validity()) })
    }

    /// Loads the files again, for new connections. After an error the present certificate stays in use.
    pub(in crate::server) fn reload(&self) -> Result<(), CertsError> {
        let (certificate, path, now) = (ApiCertificate::load(&self.dir)?, self.dir.join("cert.pem"), Date::now());
        let Validity { not_before, not_after } = certificate.validity();
        if now < not_before {
            return Err(CertsError::NotYetValid { path, not_before, now });
        }
        if now > not_after {
            return Err(CertsError::Expired { path, not_after, now });
        }
        self.config.send_replace(Some(certificate.server_config()));
        self.validity.send_replace(certificate.validity());
        log::info!("the certificate of the HTTP API was reloaded; it is valid until {not_after}");
        Ok(())
    }

    pub(super) fn subscribe(&self) -> Tls {
        self.config.subscribe()
    }

    /// Warns periodically while the certificate is invalid or expires soon. Runs until it is aborted.
    pub(super) async fn warn_of_expiry(self) {
        let (mut validity, dir) = (self.validity.subscribe(), self.dir.display());
        loop {
            let (Validity { not_before, not_after }, now) = (*validity.borrow_and_update(), Date::now());
            if now < not_before {
                log::warn!("the certificate of the HTTP API is not valid before {not_before}; check the clock");
            } else if now >= warns_from(not_before, not_after) {
                let verb = if now > not_after { "expired" } else { "expires" };
                log::warn!(
                    "the certificate of the HTTP API {verb} at {not_after}; replace the files in {dir}, then send SIGHUP"
                );
            }
            let _ = timeout(WARNING_INTERVAL, validity.changed()).await;
        }
    }
}
