//! Tests TLS files as people save them, and their renewal.

use rustls::pki_types::ServerName;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

#[test]
fn certificates_and_keys_are_read_in_every_common_form() {
    let files = Files::new();
    let identity = files.renew();
    assert_eq!(converted_identity(&files.cert, &files.key), None);
    let pem = [&files.cert, &files.key].map(|file| std::fs::read_to_string(file).unwrap());
    let saved = pem.map(|pem| format!("\u{feff}  {}", pem.replace('\n', "\r\n  ")));
    let utf16 = |text: &String| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let forms: [[Vec<u8>; 2]; 3] = [
        saved.each_ref().map(utf16),
        saved.map(String::into_bytes),
        [identity.chain[0].to_vec(), identity.key.secret_der().into()],
    ];
    for [cert, key] in forms {
        std::fs::write(&files.cert, cert).unwrap();
        std::fs::write(&files.key, key).unwrap();
        assert_eq!(Identity::read(&files.cert, &files.key).unwrap(), identity);
        let (cert, _) = converted_identity(&files.cert, &files.key).unwrap();
        assert_eq!(parse_certificates(&cert).unwrap(), identity.chain);
    }
}

#[test]
fn a_wrong_file_is_named_with_the_cause_and_never_quoted() {
    let files = Files::new();
    files.renew();
    let section = |label| format!("-----BEGIN {label}-----\nc2VzYW1l\n-----END {label}-----\n");
    for (bytes, cause) in [
        (Vec::new(), "no private key"),
        (section("ENCRYPTED PRIVATE KEY").into(), "is encrypted"),
        (
            section("PRIVATE KEY").replace('\n', " ").into(),
            "not valid PEM",
        ),
        (b"\x30\x82\x09\x00\x02\x01\x03".into(), "PKCS#12"),
        (vec![b'x'; 5 << 20], "4MiB at most"),
    ] {
        std::fs::write(&files.key, bytes).unwrap();
        let error = Identity::read(&files.cert, &files.key).unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("key.pem") && error.contains(cause),
            "{error}"
        );
        assert!(!error.contains("c2VzYW1l"), "{error}");
    }
}

#[tokio::test]
async fn a_renewed_certificate_is_served_and_a_half_written_one_is_not() {
    let files = Files::new();
    let first = files.renew();
    let server = reloading_server_config(&files.cert, &files.key, None, &[]).unwrap();
    assert!(connects(&server, &first, None).await);
    let second = files.renew();
    server.reload();
    assert!(connects(&server, &second, None).await);
    assert!(!connects(&server, &first, None).await);
    std::fs::write(&files.key, first.key.secret_der()).unwrap();
    server.reload();
    assert!(connects(&server, &second, None).await);
}

#[tokio::test]
async fn with_a_client_authority_only_its_certificates_are_accepted() {
    let files = Files::new();
    let own = files.renew();
    let server = reloading_server_config(&files.cert, &files.key, Some(&files.cert), &[]).unwrap();
    assert!(connects(&server, &own, Some(own.clone())).await);
    assert!(!connects(&server, &own, Identity::self_signed().ok()).await);
    assert!(!connects(&server, &own, None).await);
}

struct Files {
    cert: PathBuf,
    key: PathBuf,
    _directory: TempDir,
}

impl Files {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self {
            cert: directory.path().join("cert.pem"),
            key: directory.path().join("key.pem"),
            _directory: directory,
        }
    }

    fn renew(&self) -> Identity {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&self.cert, made.cert.pem()).unwrap();
        std::fs::write(&self.key, made.signing_key.serialize_pem()).unwrap();
        Identity::read(&self.cert, &self.key).unwrap()
    }
}

async fn connects(
    server: &Reloading<Arc<ServerConfig>>,
    trusted: &Identity,
    presented: Option<Identity>,
) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.chain[0].clone()).unwrap();
    let connector = TlsConnector::from(Arc::new(client_config(roots, presented).unwrap()));
    let (client_end, server_end) = duplex(64 * 1024);
    let accept = async {
        let mut stream = TlsAcceptor::from(server.get()).accept(server_end).await?;
        stream.write_all(b"!").await?;
        stream.flush().await
    };
    // With TLS 1.3 a client learns that its certificate was refused only when it reads.
    let connect = async {
        let name = ServerName::try_from("localhost").unwrap();
        connector.connect(name, client_end).await?.read_u8().await
    };
    let (accepted, connected) = tokio::join!(accept, connect);
    accepted.is_ok() && connected.is_ok()
}
