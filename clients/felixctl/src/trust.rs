//! Chooses the authorities that `felixctl` trusts and the client certificate that it presents.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use felix_process::tls;
use rustls::{ClientConfig, RootCertStore};

use crate::exit::Failure;

/// Files for connections to an `https` listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The authority that signed the listener's certificate, if the machine does not already trust that authority.
    pub ca_file: Option<PathBuf>,
    /// Whether to trust the system's authorities in addition to `ca_file`.
    pub system_roots: bool,
    /// The client certificate.
    pub identity: Option<Identity>,
}

/// A certificate and its key, as files (PEM).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The chain, leaf first.
    pub cert_file: PathBuf,
    /// The leaf's private key.
    pub key_file: PathBuf,
}

/// The TLS configuration for `url`. It trusts the named authority, or else the machine's own.
pub(crate) fn client_config(url: &str, files: &Tls) -> Result<ClientConfig, Failure> {
    let mut roots = RootCertStore::empty();
    if let Some(file) = &files.ca_file {
        roots = tls::read_roots(file).map_err(|error| Failure::usage(error.to_string()))?;
    }
    if (files.ca_file.is_none() || files.system_roots) && url.contains("https://") {
        // Skip certificates that cannot be parsed, because some machines have one in their store.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(
                Failure::usage("this machine has no certificate authorities")
                    .with_hint("give the control plane's authority with --ca-file"),
            );
        }
    }
    let identity = files.identity.as_ref().map(Identity::read).transpose()?;
    tls::client_config(roots, identity).map_err(|error| unusable(&error))
}

impl Identity {
    /// Presents this certificate to brokers.
    pub(crate) fn present(
        self,
        client: felix_client::Builder,
    ) -> Result<felix_client::Builder, Failure> {
        self.read()?;
        Ok(
            match tls::converted_identity(&self.cert_file, &self.key_file) {
                Some((chain, key)) => client.client_identity_pem(chain, key),
                None => client.client_identity_files(self.cert_file, self.key_file),
            },
        )
    }

    fn read(&self) -> Result<tls::Identity, Failure> {
        tls::Identity::read(&self.cert_file, &self.key_file).map_err(|error| unusable(&error))
    }
}

fn unusable(error: &tls::TlsRefused) -> Failure {
    Failure::usage(error.to_string()).with_hint(
        "--client-cert-file names the certificate chain and --client-key-file its private key, both PEM",
    )
}

/// Trusts the brokers whose certificates were signed by an authority in this file.
pub(crate) fn trust_brokers(
    client: felix_client::Builder,
    file: &Path,
) -> Result<felix_client::Builder, Failure> {
    let pem = tls::read_pem(file).map_err(|error| error.to_string());
    let pem = pem
        .and_then(|pem| tls::parse_roots(&pem).map(|_| pem))
        .map_err(|why| Failure::usage(format!("{}: {why}", file.display())))?;
    Ok(match tls::is_plain_pem(file) {
        true => client.ca_file(file),
        false => client.ca_pem(pem),
    })
}

/// Returns each certificate in a file as PEM, and drops the file's other contents.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<String>, Failure> {
    let all = tls::read_certificates(file).map_err(|error| Failure::usage(error.to_string()))?;
    let pem = |der: &[u8]| {
        let lines: String = der
            .chunks(48)
            .map(|it| STANDARD.encode(it) + "\n")
            .collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    };
    Ok(all.iter().map(|der| pem(der)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn a_file_without_a_certificate_is_refused_by_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("ca.pem");
        let tls = trusting(&file);
        let refused = client_config("https://x", &tls).expect_err("no file");
        assert_eq!(refused.exit, Exit::Usage);
        std::fs::write(&file, "not a certificate").expect("written");
        let refused = client_config("https://x", &tls).expect_err("no certificate");
        assert!(refused.message.contains("ca.pem"), "{}", refused.message);
    }

    #[test]
    fn a_named_authority_is_the_only_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = crate::dev::certificates(directory.path()).expect("certificates");
        assert!(client_config("https://x", &trusting(&files.ca)).is_ok());
        assert!(client_config("http://x", &Tls::default()).is_ok());
    }

    #[test]
    fn a_client_certificate_must_be_readable_and_match_its_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = crate::dev::certificates(directory.path()).expect("certificates");
        let with = |cert_file: &Path, key_file: &Path| Tls {
            identity: Some(Identity {
                cert_file: cert_file.to_owned(),
                key_file: key_file.to_owned(),
            }),
            ..trusting(&files.ca)
        };
        let good = with(&files.certificate, &files.key);
        assert!(client_config("https://x", &good).is_ok());
        for wrong in [
            with(&files.key, &files.certificate),
            with(&files.ca, &files.key),
        ] {
            let refused = client_config("https://x", &wrong).expect_err("they do not fit");
            assert_eq!(refused.exit, Exit::Usage);
            assert!(refused.hint.is_some_and(|hint| hint.contains("PEM")));
        }
    }

    fn trusting(ca_file: &Path) -> Tls {
        Tls {
            ca_file: Some(ca_file.to_owned()),
            ..Tls::default()
        }
    }
}
