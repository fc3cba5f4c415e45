//! `quorate certs`: creates the certificate authority, and issues, renews and inspects certificates.
//!
//! It never prints a private key. Only `renew` overwrites files.

use super::output::{CliError, Exit, Ui};
use super::{Global, confirm, find};
use clap::Subcommand;
use quorate_certs::{
    AgentName, ApiHost, ApiSubject, Authority, CertsError, ClusterId, Date, Finding, Identity, Inspection, Kind,
    NameError, Principal, PrincipalError, Role, Scope, Severity, Subject, Validity,
};
use quorate_protocol::access::check_team;
use quorate_protocol::limits::printable;
use serde::Serialize;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Subcommands of `quorate certs`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Create the certificate authority (CA) of a new cluster: OUT/ca.pem and OUT/ca.key
    Init {
        /// The directory for the two files; keep ca.key off the machines that run agents
        #[arg(long, env = "QUORATE_OUT", value_name = "DIR")]
        out: PathBuf,
        /// The id of an existing cluster, to replace its authority [default: a new cluster]
        #[arg(long, env = "QUORATE_CLUSTER", value_name = "ID")]
        cluster: Option<ClusterId>,
    },
    /// Issue a certificate for an agent, a client or the HTTP API: OUT/NAME/{ca.pem,cert.pem,key.pem}
    #[command(subcommand)]
    Issue(Issue),
    /// Renew a certificate: issue a new certificate and key for the same name, role and cluster
    ///
    /// The files in OUT/NAME are replaced, even if the certificate has expired. Copy them to the machine that uses
    /// them; an agent reloads them on SIGHUP, without a restart. The old certificate stays valid until it expires.
    Renew {
        /// The name of a certificate in OUT, or TEAM/NAME
        #[arg(value_name = "NAME", required_unless_present = "authority", value_parser = full_name)]
        name: Option<String>,
        /// Renew the certificate of the authority; certificates that it has issued stay valid
        #[arg(long, env = "QUORATE_AUTHORITY", value_parser = super::switch())]
        authority: bool,
        /// The directory of the authority
        #[arg(long, env = "QUORATE_OUT", value_name = "DIR")]
        out: PathBuf,
        /// Replace files without asking
        #[arg(long)]
        yes: bool,
    },
    /// Show the contents of a certificate
    Inspect {
        /// A certificate file, or a directory that contains one [default: the --certs directory]
        #[arg(value_name = "PATH")]
        path: Option<PathBuf>,
    },
    /// Check that a certificate directory is usable; exits with 9 if not
    Verify {
        /// The directory to check [default: the --certs directory]
        #[arg(value_name = "DIR")]
        path: Option<PathBuf>,
    },
}

/// The kinds of certificate that `quorate certs issue` can create.
#[derive(Debug, Subcommand)]
pub(crate) enum Issue {
    /// Issue a certificate for an agent
    Agent {
        /// The name: 1 to 63 of the characters a-z, 0-9 and -
        #[arg(value_name = "NAME")]
        name: AgentName,
        /// The directory of the authority; the new files go to DIR/NAME
        #[arg(long, env = "QUORATE_OUT", value_name = "DIR")]
        out: PathBuf,
    },
    /// Issue a certificate for a client: a program or a person that uses the cluster
    Client {
        /// The name: 1 to 63 of the characters a-z, 0-9 and -; TEAM/NAME for a member of a team
        #[arg(value_name = "NAME", value_parser = full_name)]
        name: String,
        /// The role of the client: read, append or admin; each role includes the ones before it
        #[arg(long, env = "QUORATE_ROLE", value_name = "ROLE")]
        role: Role,
        /// The directory of the authority; the new files go to DIR/NAME
        #[arg(long, env = "QUORATE_OUT", value_name = "DIR")]
        out: PathBuf,
    },
    /// Issue a server certificate for the HTTP API, to be used with `quorate agent --api-certs`
    Api {
        /// The name of the new directory, such as a1-api: 1 to 63 of the characters a-z, 0-9 and -
        #[arg(value_name = "NAME")]
        name: AgentName,
        /// An IP address at which clients reach the API. Separate several with commas; may be repeated
        #[arg(long, value_name = "ADDRESS", value_delimiter = ',', required_unless_present = "host", value_parser = reachable_ip)]
        ip: Vec<IpAddr>,
        /// A host name at which clients reach the API. The authority permits only names that end in
        /// .CLUSTER.quorate.internal
        #[arg(long, value_name = "HOST", value_delimiter = ',')]
        host: Vec<String>,
        /// The directory of the authority; the new files go to DIR/NAME
        #[arg(long, env = "QUORATE_OUT", value_name = "DIR")]
        out: PathBuf,
    },
}

fn reachable_ip(text: &str) -> Result<IpAddr, &'static str> {
    match text.trim().trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err("give the addresses that clients connect to, not the one to listen on"),
        Ok(ip) => Ok(ip),
        Err(_) => Err("it is not an IP address; write it without a port, and use --host for a name"),
    }
}

/// Validates the syntax of `NAME` or `TEAM/NAME`.
fn full_name(text: &str) -> Result<String, NameError> {
    text.splitn(2, '/').try_for_each(quorate_certs::valid_name).map(|()| text.to_owned())
}

#[derive(Serialize)]
struct InspectionJson<'a> {
    v: u32,
    #[serde(flatten)]
    inspection: &'a Inspection,
}

#[derive(Serialize)]
struct VerificationJson<'a> {
    v: u32,
    path: &'a Path,
    usable: bool,
    findings: &'a [Finding],
}

pub(crate) fn run(global: &Global, command: CertsCommand, ui: &Ui) -> Result<(), CliError> {
    match command {
        CertsCommand::Init { out, cluster } => init(&out, cluster, ui),
        CertsCommand::Issue(Issue::Agent { name, out }) => {
            issue(&out, |cluster| Ok(Subject::agent(cluster, name).into()), ui)
        }
        CertsCommand::Issue(Issue::Client { name, role, out }) => {
            issue(&out, |cluster| Principal::client(cluster, role, &name), ui)
        }
        CertsCommand::Issue(Issue::Api { name, ip, host, out }) => {
            let hosts = ip.into_iter().map(ApiHost::Ip).chain(host.into_iter().map(ApiHost::Name)).collect();
            issue_api(&out, &ApiSubject { name, hosts }, ui)
        }
        CertsCommand::Renew { name: Some(name), out, authority: false, yes } => renew(&out, &name, yes, ui),
        CertsCommand::Renew { name: None, out, yes, .. } => renew_authority(&out, yes, ui),
        CertsCommand::Renew { name: Some(name), authority: true, .. } => Err(CliError::new(
            Exit::Usage,
            format!(
                "--authority and {name} cannot be used together (the first renews the authority, the second one certificate)"
            ),
            "use only one of them",
        )),
        CertsCommand::Inspect { path } => {
            let path = path_or_certs(global, path)?;
            show(&quorate_certs::inspect(&path).map_err(certs_error)?, ui)
        }
        CertsCommand::Verify { path } => verify(&path_or_certs(global, path)?, ui),
    }
}

fn certs_error(error: CertsError) -> CliError {
    match error {
        CertsError::Unknown { .. } => CliError::from_parts(Exit::NotFound, error.what_and_next()),
        error => find::identity_error(&error),
    }
}

fn path_or_certs(global: &Global, path: Option<PathBuf>) -> Result<PathBuf, CliError> {
    path.or_else(|| global.certs.clone()).ok_or_else(|| {
        CliError::new(Exit::Usage, "no certificate was given (neither PATH nor --certs)", "give a file or a directory")
    })
}

fn init(out: &Path, cluster: Option<ClusterId>, ui: &Ui) -> Result<(), CliError> {
    let cluster = cluster.map_or_else(ClusterId::random, Ok).map_err(certs_error)?;
    Authority::create(cluster).and_then(|authority| authority.save(out)).map_err(certs_error)?;
    show(&quorate_certs::inspect(&out.join("ca.pem")).map_err(certs_error)?, ui)?;
    let out = out.display();
    ui.note(&format!(
        "next: quorate certs issue agent a1 --out {out}   (keep {out}/ca.key secret, and keep a copy in a safe place)"
    ));
    Ok(())
}

/// Loads the certificate authority in `out`, with the id of its cluster.
fn authority_of_cluster(out: &Path) -> Result<(Authority, ClusterId), CliError> {
    let authority = Authority::load(out).map_err(certs_error)?;
    match authority.scope() {
        Scope::Cluster(cluster) => Ok((authority, cluster)),
        Scope::Dev => Err(CliError::new(
            Exit::Config,
            format!("{} is the authority of --dev (it is for agents with --dev only)", out.display()),
            "make one for your cluster with `quorate certs init`",
        )),
    }
}

fn issue(
    out: &Path,
    owner: impl FnOnce(ClusterId) -> Result<Principal, PrincipalError>,
    ui: &Ui,
) -> Result<(), CliError> {
    let (authority, cluster) = authority_of_cluster(out)?;
    let owner = owner(cluster).map_err(|error| {
        let next = match error {
            PrincipalError::TeamRole => "use --role read or --role append, or a name without a team",
            _ => "choose another name",
        };
        CliError::new(Exit::Usage, error.to_string(), next)
    })?;
    if let Some(team) = owner.team() {
        check_team(team.as_str()).map_err(|why| CliError::new(Exit::Usage, why, "choose another name"))?;
    }
    let dir = authority.issue_for_to(&owner, Validity::default(), out).map_err(|error| match error {
        CertsError::Exists(_) => {
            let next = format!("renew it with `quorate certs renew {} --out {}`", owner.name(), out.display());
            CliError { hint: format!("{next}, or move the old files away"), ..certs_error(error) }
        }
        error => certs_error(error),
    })?;
    show(&quorate_certs::inspect(&dir).map_err(certs_error)?, ui)?;
    if owner.is_agent() {
        ui.note(&format!("next: copy {0} to its machine and run: quorate agent --certs {0} --data DIR", dir.display()));
    } else {
        ui.note(&format!("next: quorate members --addr HOST:PORT --certs {}", dir.display()));
    }
    warn_if_expiring(&dir, ui);
    Ok(())
}

fn issue_api(out: &Path, subject: &ApiSubject, ui: &Ui) -> Result<(), CliError> {
    let (authority, _) = authority_of_cluster(out)?;
    let dir = authority.issue_api_to(subject, Validity::default(), out).map_err(|error| match error {
        CertsError::Exists(_) => {
            let next = format!("choose another name, such as {}-api, or move the old files away", subject.name);
            CliError { hint: next, ..certs_error(error) }
        }
        CertsError::HostName { .. } => CliError::from_parts(Exit::Usage, error.what_and_next()),
        error => certs_error(error),
    })?;
    show(&quorate_certs::inspect(&dir).map_err(certs_error)?, ui)?;
    ui.note(&format!(
        "next: copy {0} to the agent's machine, and start the agent with --api ADDRESS:7381 --api-certs {0}; clients trust {0}/ca.pem",
        dir.display()
    ));
    Ok(())
}

/// Returns the subject of the inspected certificate, if it was issued for the HTTP API.
fn api_subject(inspection: &Inspection) -> Option<ApiSubject> {
    let certificate = quorate_certs::read_certificate(&inspection.path).ok()?;
    ApiSubject::from_der(&certificate).filter(|_| inspection.kind == Kind::Unknown)
}

fn renew(out: &Path, name: &str, yes: bool, ui: &Ui) -> Result<(), CliError> {
    let (authority, _) = authority_of_cluster(out)?;
    let old = out.join(name);
    if let Ok(inspection) = quorate_certs::inspect(&old) {
        let (old, end) = (old.display(), inspection.not_after);
        confirm::proceed(&format!("this replaces the certificate and the key in {old} (valid until {end})"), yes, ui)?;
    }
    let dir = authority.renew(name, Validity::default(), out).map_err(certs_error)?;
    let inspection = quorate_certs::inspect(&dir).map_err(certs_error)?;
    show(&inspection, ui)?;
    let files = format!(
        "next: copy ca.pem, cert.pem and key.pem of {} over the old files on the machine of {name}",
        dir.display()
    );
    ui.note(&if inspection.kind == Kind::Agent || api_subject(&inspection).is_some() {
        format!("{files}, then send SIGHUP to the agent (systemctl reload quorate); no restart is needed")
    } else {
        files
    });
    note_other_authorities(&authority, &dir, ui);
    warn_if_expiring(&dir, ui);
    Ok(())
}

fn renew_authority(out: &Path, yes: bool, ui: &Ui) -> Result<(), CliError> {
    let (authority, _) = authority_of_cluster(out)?;
    let end = authority.validity().not_after;
    confirm::proceed(
        &format!("this replaces the certificate in {}/ca.pem (valid until {end})", out.display()),
        yes,
        ui,
    )?;
    authority.renew_authority(out).map_err(certs_error)?;
    show(&quorate_certs::inspect(&out.join("ca.pem")).map_err(certs_error)?, ui)?;
    let ca = out.join("ca.pem");
    ui.note(&format!(
        "next: copy {} over the ca.pem of every agent and client, then send SIGHUP to the agents; certificates that it issued \
         stay valid",
        ca.display()
    ));
    Ok(())
}

/// Prints a note if `ca.pem` in `dir` trusts authorities other than `authority`. Renewal keeps those other authorities
/// in the file, so the operator has to remove them manually.
fn note_other_authorities(authority: &Authority, dir: &Path, ui: &Ui) {
    let own_roots = authority.ca_pem().matches("-----BEGIN CERTIFICATE-----").count();
    let trusted = Identity::load(dir).map_or(0, |identity| identity.roots().len());
    if trusted > own_roots {
        ui.note(&format!(
            "note: {}/ca.pem still trusts other authorities too ({}); remove those that no agent or client needs",
            dir.display(),
            trusted - own_roots
        ));
    }
}

/// Warns if the new certificate expires soon. That can happen because a certificate cannot outlive the authority that
/// issued it.
fn warn_if_expiring(dir: &Path, ui: &Ui) {
    if let Some(expiry) = Identity::load(dir).ok().and_then(|identity| identity.ends_soon(Date::now())) {
        ui.note(&format!("warning: {expiry}; {}", expiry.next()));
    }
}

fn show(inspection: &Inspection, ui: &Ui) -> Result<(), CliError> {
    let api = api_subject(inspection);
    let hosts: Vec<_> = api.iter().flat_map(|api| &api.hosts).map(ApiHost::to_string).collect();
    let name = api.as_ref().map(|api| api.name.to_string()).or_else(|| inspection.name.clone());
    if ui.is_json() {
        let json = InspectionJson { v: 1, inspection };
        if api.is_none() {
            return ui.json(&json);
        }
        // `Kind` is exhaustive and released, so it has no variant for these certificates.
        let unprintable =
            |error| CliError::new(Exit::Error, format!("cannot print JSON ({error})"), "omit --format json");
        let mut json = serde_json::to_value(json).map_err(unprintable)?;
        (json["kind"], json["name"], json["hosts"]) = ("api".into(), name.into(), hosts.into());
        return ui.json(&json);
    }
    let kind = match inspection.kind {
        Kind::Authority => "authority",
        Kind::Agent => "agent",
        Kind::Client => "client",
        Kind::Unknown if api.is_some() => "api",
        Kind::Unknown => "unknown",
    };
    let row = |name: &str, value: &str| ui.line(&format!("{name:<12} {}", printable(value)));
    row("file", &inspection.path.display().to_string())?;
    row("kind", kind)?;
    if let Some(name) = &name {
        row("name", name)?;
    }
    if !hosts.is_empty() {
        row("hosts", &hosts.join(", "))?;
    }
    if let Some(role) = inspection.role {
        row("role", role.as_str())?;
    }
    row("cluster", &inspection.cluster.map_or_else(|| "-".into(), |cluster| cluster.to_string()))?;
    row("subject", &inspection.subject)?;
    row("issuer", &inspection.issuer)?;
    row("valid from", &inspection.not_before.to_string())?;
    row("valid until", &inspection.not_after.to_string())?;
    row("serial", &inspection.serial)?;
    row("fingerprint", &inspection.fingerprint)
}

fn verify(path: &Path, ui: &Ui) -> Result<(), CliError> {
    let findings = quorate_certs::verify(path);
    let usable = !findings.is_empty() && findings.iter().all(|finding| finding.severity != Severity::Error);
    if ui.is_json() {
        ui.json(&VerificationJson { v: 1, path, usable, findings: &findings })?;
    } else {
        for finding in &findings {
            let severity = match finding.severity {
                Severity::Good => "ok",
                Severity::Warning => "warning",
                Severity::Error => "error",
            };
            let path = finding.path.display().to_string();
            ui.line(&format!("{severity:<8} {}: {}", printable(&path), printable(&finding.text)))?;
        }
    }
    if usable {
        return Ok(());
    }
    let why = if findings.is_empty() { "it contains no certificate" } else { "see the errors above" };
    let what = format!("{} cannot be used ({why})", path.display());
    Err(CliError::new(
        Exit::Unhealthy,
        what,
        "issue a new certificate with `quorate certs issue`, or renew it with `quorate certs renew`",
    ))
}
