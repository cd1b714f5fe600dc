//! Explains certificate problems, and logs those of failed handshakes at a limited rate.

use std::{
    collections::HashMap,
    fmt, io,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Minimum interval between two warnings with the same cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the cause of a certificate error and its fix, or `None` if `error` is not about a certificate.
pub(super) fn cause(error: &Error) -> Option<&'static str> {
    use AlertDescription as Alert;
    use CertificateError as Invalid;
    Some(match error {
        Error::InvalidCertificate(Invalid::UnknownIssuer | Invalid::BadSignature) => {
            "the certificate is not signed by a CA in ca.crt; add its CA to ca.crt, or append the intermediate \
             certificates to the certificate's file"
        }
        Error::InvalidCertificate(Invalid::Expired | Invalid::ExpiredContext { .. }) => {
            "the certificate or an intermediate certificate has expired; renew it"
        }
        Error::InvalidCertificate(Invalid::NotValidYet | Invalid::NotValidYetContext { .. }) => {
            "the certificate is not valid yet; check the clocks of this machine and of the issuer"
        }
        Error::InvalidCertificate(Invalid::NotValidForName | Invalid::NotValidForNameContext { .. }) => {
            "the certificate is not a node certificate; issue one with the subject alternative name DNS:galoo-node"
        }
        Error::InvalidCertificate(Invalid::InvalidPurpose | Invalid::InvalidPurposeContext { .. }) => {
            "the certificate lacks an extended key usage; a node needs serverAuth and clientAuth, and an operator \
             needs clientAuth"
        }
        Error::InvalidCertificate(_) => {
            "the certificate is invalid; it must be an X.509 v3 certificate that is not itself a CA, followed by its \
             intermediate certificates"
        }
        Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate,
        ) => "the peer rejected this node's certificate; check its CA, host names and expiry with `galoo cert list`",
        _ => return None,
    })
}

/// Returns the cause and the fix if a TLS handshake failed because of either side's certificate.
pub fn certificate_problem(error: &io::Error) -> Option<&'static str> {
    cause(error.get_ref()?.downcast_ref()?)
}

/// The time of the last warning for each cause. The causes are a fixed set.
#[derive(Default)]
pub(super) struct FailureLog(Mutex<HashMap<&'static str, Instant>>);

impl FailureLog {
    pub(super) fn record(&self, peer: &dyn fmt::Display, error: &io::Error) {
        match certificate_problem(error) {
            Some(cause) if self.is_due(cause) => tracing::warn!(%peer, %error, cause, "TLS handshake failed"),
            _ => tracing::debug!(%peer, %error, "TLS handshake failed"),
        }
    }

    fn is_due(&self, cause: &'static str) -> bool {
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned.get(cause).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            warned.insert(cause, Instant::now());
        }
        is_due
    }
}
