//! Parses certificates and keys as people save them: PEM in any text encoding, indented or not, or DER.
//!
//! No error quotes the input, which may be a private key.

use std::fs::File;
use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::text;

/// The size limit of a file: twenty times the size of a bundle of all public certificate authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

const DAMAGED: &str =
    "it is not valid PEM; BEGIN and END each need a line of their own, with base64 between them";

/// Reads a file of certificates or a key, and returns it as plain PEM.
pub fn read_pem(file: &Path) -> io::Result<Vec<u8>> {
    to_pem(&read_bytes(file)?)
}

pub(super) fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    text::read_bytes(File::open(file)?, FILE_BYTES_MAX)
}

fn to_pem(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let label = match (PrivateKeyDer::try_from(bytes), bytes) {
        (Ok(PrivateKeyDer::Pkcs1(_)), _) => "RSA PRIVATE KEY",
        (Ok(PrivateKeyDer::Sec1(_)), _) => "EC PRIVATE KEY",
        (Ok(_), _) => "PRIVATE KEY",
        (_, [0x30, 0x82, _, _, 0x02, 0x01, 0x03, ..] | [0x30, 0x80, 0x02, 0x01, 0x03, ..]) => {
            let message = "it is a PKCS#12 bundle; convert it with `openssl pkcs12 -nodes`";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        // DER begins with a SEQUENCE tag and a long-form length. These bytes are never valid UTF-8.
        (_, [0x30, 0x81..=0x83, ..]) => "CERTIFICATE",
        _ => {
            // Comments between certificates may be in any encoding, and concatenated files may have byte-order marks in
            // the middle.
            let text =
                text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into());
            let lines = text.lines();
            let trimmed = lines.flat_map(|line| [line.trim_matches([' ', '\t', '\u{feff}']), "\n"]);
            return Ok(trimmed.collect::<String>().into());
        }
    };
    let base64 = STANDARD.encode(bytes);
    Ok(format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n").into())
}

/// Converts a chain and its key to plain PEM, if a plain PEM parser would misread the files. On `None`, the caller
/// should give `felix-client` the file names instead, so that the client picks up a renewed certificate.
#[must_use]
pub fn converted_identity(cert: &Path, key: &Path) -> Option<(Vec<u8>, Vec<u8>)> {
    let raw_cert = read_bytes(cert).ok()?;
    let raw_key = read_bytes(key).ok()?;
    let cert = to_pem(&raw_cert).ok()?;
    let key = to_pem(&raw_key).ok()?;
    let plain = parse_certificates(&raw_cert) == parse_certificates(&cert)
        && parse_key(&raw_key) == parse_key(&key);
    (!plain).then_some((cert, key))
}

/// Whether this CA file is a regular file in plain PEM. Only then can `felix-client` be given its path. The client
/// parses only plain PEM, and rereads the file to pick up a rotated authority.
#[must_use]
pub fn is_plain_pem(file: &Path) -> bool {
    let parse = |pem: io::Result<Vec<u8>>| parse_certificates(&pem.ok()?).ok();
    file.is_file() && parse(read_bytes(file)) == parse(read_pem(file))
}

/// Parses one or more certificates from plain PEM.
pub fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err("it holds no certificate".into()),
        Ok(found) => Ok(found),
        Err(_) => Err(DAMAGED.into()),
    }
}

/// Parses one or more certificates of trusted authorities from plain PEM.
pub fn parse_roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for root in parse_certificates(pem)? {
        roots.add(root).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// Parses the first private key from plain PEM.
pub fn parse_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| {
        if String::from_utf8_lossy(pem).contains("ENCRYPTED") {
            "the key is encrypted; remove its passphrase with `openssl pkey`".into()
        } else if matches!(error, pem::Error::NoItemsFound) {
            "it holds no private key".into()
        } else {
            DAMAGED.into()
        }
    })
}
