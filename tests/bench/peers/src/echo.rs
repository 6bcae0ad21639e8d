//! Measures the transport alone, by echoing 256-byte messages over QUIC or over TLS on TCP, between two threads on
//! loopback. Prints one JSON object.
//!
//! ```text
//! echo quic|tls CERTIFICATE KEY IN_FLIGHT SECONDS
//! ```

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

type Failed = Box<dyn Error + Send + Sync>;

const MESSAGE_BYTES: usize = 256;
const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

fn main() -> Result<(), Failed> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [transport, certificate, key, in_flight, seconds] = arguments.as_slice() else {
        return Err("usage: echo quic|tls CERTIFICATE KEY IN_FLIGHT SECONDS".into());
    };
    let is_quic = transport == "quic";
    let (in_flight, time) = (in_flight.parse()?, Duration::from_secs(seconds.parse()?));
    let (certificate, key) = (
        CertificateDer::from_pem_file(certificate)?,
        PrivateKeyDer::from_pem_file(key)?,
    );
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;
    let (listening, address) = mpsc::channel();
    std::thread::spawn(move || run(serve(is_quic, certificate, key, listening)));
    let address = address.recv()?;
    run(async {
        if is_quic {
            let config = quinn::ClientConfig::with_root_certificates(Arc::new(roots))?;
            let endpoint = quinn::Endpoint::client(ANY_PORT.into())?;
            let connection = endpoint.connect_with(config, address, "localhost")?.await?;
            let (send, receive) = connection.open_bi().await?;
            load(tokio::io::join(receive, send), in_flight, time).await
        } else {
            let config = ClientConfig::builder()
                .with_root_certificates(roots)
                .with_no_client_auth();
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let stream =
                TlsConnector::from(Arc::new(config)).connect("localhost".try_into()?, socket);
            load(stream.await?, in_flight, time).await
        }
    })
}

fn run(work: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(work)
}

async fn serve(
    is_quic: bool,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    listening: mpsc::Sender<SocketAddr>,
) -> Result<(), Failed> {
    if is_quic {
        let config = quinn::ServerConfig::with_single_cert(vec![certificate], key)?;
        let endpoint = quinn::Endpoint::server(config, ANY_PORT.into())?;
        listening.send(endpoint.local_addr()?)?;
        let connection = endpoint
            .accept()
            .await
            .ok_or("the endpoint closed")?
            .await?;
        let (send, receive) = connection.accept_bi().await?;
        echo(tokio::io::join(receive, send)).await
    } else {
        let config = ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?;
        let listener = TcpListener::bind(ANY_PORT).await?;
        listening.send(listener.local_addr()?)?;
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        echo(TlsAcceptor::from(Arc::new(config)).accept(socket).await?).await
    }
}

async fn echo(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), Failed> {
    let mut buffer = vec![0; 64 * 1024];
    while let read @ 1.. = stream.read(&mut buffer).await? {
        stream.write_all(&buffer[..read]).await?;
        stream.flush().await?;
    }
    Ok(())
}

/// Sends as many bytes as have come back, so that the same number stays in flight.
async fn load(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    in_flight: usize,
    time: Duration,
) -> Result<(), Failed> {
    let mut buffer = vec![7; in_flight * MESSAGE_BYTES];
    let mut times = hdrhistogram::Histogram::<u64>::new(3)?;
    let (began, mut returned, mut total) = (Instant::now(), buffer.len(), 0);
    while began.elapsed() < time {
        let sent = Instant::now();
        stream.write_all(&buffer[..returned]).await?;
        stream.flush().await?;
        returned = stream.read(&mut buffer).await?;
        times.record(u64::try_from(sent.elapsed().as_nanos())?)?;
        total += returned;
    }
    let micros = |quantile: f64| times.value_at_quantile(quantile) as f64 / 1000.0;
    let per_second = (total / MESSAGE_BYTES) as f64 / began.elapsed().as_secs_f64();
    println!(
        "{}",
        serde_json::json!({ "p50_us": micros(0.5), "p99_us": micros(0.99), "per_second": per_second })
    );
    Ok(())
}
