//! `galoo cert`: creates and lists the certificates of secure mode. These commands do not connect to a cluster.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use galoo_auth::{Authority, CertificateInfo, CertificateRole, IssueError};
use serde_json::json;

use super::{Failure, output};

#[derive(Subcommand)]
pub enum CertCommand {
    /// Create a CA, a node certificate and an operator certificate
    ///
    /// Writes ca.crt, ca.key, node.crt, node.key, operator.crt and operator.key, and never overwrites a file. The CA is
    /// valid for ten years. Nodes do not need ca.key; store it elsewhere.
    #[command(after_help = "Example: galoo cert init --certs-dir certs --hosts db1.example.com,10.0.0.1")]
    Init {
        #[command(flatten)]
        options: CertOptions,
        #[command(flatten)]
        hosts: Hosts,
        #[command(flatten)]
        validity: Validity,
    },
    /// Issue another or a renewed node certificate with the CA in --certs-dir
    #[command(after_help = "Example: galoo cert node --certs-dir certs --hosts db2.example.com --out db2")]
    Node {
        #[command(flatten)]
        options: CertOptions,
        #[command(flatten)]
        hosts: Hosts,
        #[command(flatten)]
        validity: Validity,
        /// Directory for ca.crt, node.crt and node.key
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Issue another or a renewed operator certificate with the CA in --certs-dir
    #[command(after_help = "Example: galoo cert operator --certs-dir certs --days 30 --out ann")]
    Operator {
        #[command(flatten)]
        options: CertOptions,
        #[command(flatten)]
        validity: Validity,
        /// Directory for ca.crt, operator.crt and operator.key
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// List the certificates in a directory, with their roles, names and expiry times
    #[command(after_help = "Example: galoo cert list --certs-dir certs")]
    List {
        #[command(flatten)]
        options: CertOptions,
    },
}

#[derive(Args)]
pub struct CertOptions {
    /// Certificate directory
    #[arg(long, env = "GALOO_CERTS_DIR", value_name = "DIR")]
    certs_dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub struct Hosts {
    /// Host names and IP addresses at which clients reach the node; localhost, 127.0.0.1 and ::1 are always included
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    hosts: Vec<String>,
}

#[derive(Args)]
pub struct Validity {
    /// Days for which node and operator certificates are valid, 1 to 3650, but no longer than their CA
    #[arg(long, default_value_t = 730)]
    days: u32,
}

pub(super) fn run(command: CertCommand) -> Result<(), Failure> {
    let (written, options) = match command {
        CertCommand::Init { options, hosts, validity } => {
            (Authority::init(&options.certs_dir, &hosts.hosts, validity.days), options)
        }
        CertCommand::Node { options, hosts, validity, out } => {
            let authority = Authority::open(&options.certs_dir);
            (authority.and_then(|authority| authority.issue_node(&out, &hosts.hosts, validity.days)), options)
        }
        CertCommand::Operator { options, validity, out } => {
            let authority = Authority::open(&options.certs_dir);
            (authority.and_then(|authority| authority.issue_operator(&out, validity.days)), options)
        }
        CertCommand::List { options } => return list(&options.certs_dir, options.json),
    };
    let written = written.map_err(|error| match error {
        IssueError::Write(..) | IssueError::Signing(_) => Failure::Failed(error.into()),
        _ => Failure::Refused(error.to_string()),
    })?;
    let files: Vec<String> = written.iter().map(|path| path.display().to_string()).collect();
    if options.json {
        output::line(json!({"files": files}))
    } else {
        files.iter().try_for_each(|file| output::line(format_args!("wrote {file}")))
    }
}

fn role(certificate: &CertificateInfo) -> &'static str {
    match certificate.role() {
        _ if certificate.is_ca => "ca",
        Some(CertificateRole::Node) => "node",
        Some(CertificateRole::Operator) => "operator",
        None => "none",
    }
}

fn list(dir: &Path, as_json: bool) -> Result<(), Failure> {
    let mut found = Vec::new();
    for file in ["ca.crt", "node.crt", "operator.crt"].into_iter().filter(|file| dir.join(file).exists()) {
        let certificates =
            CertificateInfo::read(&dir.join(file)).map_err(|error| Failure::Refused(error.to_string()))?;
        found.extend(certificates.into_iter().map(|certificate| (file, certificate)));
    }
    if found.is_empty() {
        let missing = "has no ca.crt, node.crt or operator.crt; create them with `galoo cert init`";
        return Err(Failure::Refused(format!("{} {missing}", dir.display())));
    }
    let expires_at_ms = |certificate: &CertificateInfo| certificate.expires_at_s.saturating_mul(1_000);
    if as_json {
        let rows = found.iter().map(|(file, certificate)| {
            json!({
                "file": file,
                "role": role(certificate),
                "subject": certificate.subject,
                "issuer": certificate.issuer,
                "names": certificate.names,
                "expires_at_ms": expires_at_ms(certificate),
            })
        });
        return output::line(json!(rows.collect::<Vec<_>>()));
    }
    let rows = found.iter().map(|(file, certificate)| {
        let expires = output::time_text(expires_at_ms(certificate)).trim_end_matches(".000").to_owned();
        let names = if certificate.is_ca { certificate.subject.clone() } else { certificate.names.join(",") };
        vec![(*file).to_owned(), role(certificate).to_owned(), expires, certificate.issuer.clone(), names]
    });
    output::table(&["file", "role", "expires (UTC)", "issuer", "names"], rows)
}
