//! Renews a development agent's certificate at startup if it is about to expire. `quorate certs renew` cannot do this,
//! because that command does not use the development CA.
//! Certificates that were not issued by this user's development CA are never changed.

use super::authority::{AUTHORITY, authority, authority_home, certs_error};
use crate::cli::output::CliError;
use quorate_certs::{Date, Validity, inspect, warns_from};
use std::ffi::OsStr;
use std::path::Path;

/// Renews the identity in `certs` if it has expired, expires soon, or was issued by a clock that was ahead.
pub(super) fn renew_if_expiring(certs: &Path) -> Result<(), CliError> {
    let Ok(certificate) = inspect(certs) else { return Ok(()) };
    if (certificate.not_before..warns_from(certificate.not_before, certificate.not_after)).contains(&Date::now()) {
        return Ok(());
    }
    let ours = inspect(&authority_home()?.join(AUTHORITY));
    let issuer = inspect(&certs.join("ca.pem"));
    let is_ours = ours.is_ok_and(|ours| issuer.is_ok_and(|issuer| issuer.fingerprint == ours.fingerprint));
    if let (true, Some(data), Some(name)) = (is_ours, certs.parent(), certs.file_name().and_then(OsStr::to_str)) {
        authority()?.renew(name, Validity::default(), data).map_err(|e| certs_error(&e))?;
    }
    Ok(())
}
