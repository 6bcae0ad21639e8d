//! Connects to a broker over QUIC, over TCP, or through another broker.

mod connection;
mod quic;
mod tcp;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

pub(crate) use self::connection::{Connection, RecvStream, SendStream, StreamLost, Traffic};
use self::quic::Quic;
use crate::address::Address;
use crate::config::BadConfig;

/// The likely reasons why a broker never answers.
pub(crate) const SILENCE_CAUSES: &str = "it is down, or a firewall drops UDP and TCP to its port";

/// How long the preferred transport (QUIC or TCP) is tried alone before the other one starts too.
const HEAD_START: Duration = Duration::from_millis(500);

/// How long TCP stays preferred after it connected before QUIC did. The preference expires, because QUIC may have
/// failed only while the broker was starting.
const TCP_PREFERENCE: Duration = Duration::from_secs(300);

/// How a client reaches brokers. Both transports use the same port number, and have the same features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    /// QUIC, or TCP if QUIC has not connected after half a second.
    #[default]
    Auto,
    /// Only QUIC, which needs UDP.
    Quic,
    /// Only TLS on TCP.
    Tcp,
}

impl Transport {
    pub(crate) fn from_env() -> Result<Self, BadConfig> {
        let name = std::env::var_os("FELIX_TRANSPORT").unwrap_or_default();
        match name.to_string_lossy().trim().to_ascii_lowercase().as_str() {
            "" | "auto" => Ok(Self::Auto),
            "quic" => Ok(Self::Quic),
            "tcp" => Ok(Self::Tcp),
            other => Err(BadConfig::Environment {
                why: format!("FELIX_TRANSPORT is {other:?}; set it to auto, quic or tcp"),
            }),
        }
    }
}

/// Why a handshake failed. The messages are shown to users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialFailed {
    #[error("{0}")]
    Name(io::Error),
    #[error("no UDP socket: {0}")]
    Socket(#[from] io::Error),
    #[error("{0}")]
    Connect(#[from] quinn::ConnectError),
    #[error("{0}")]
    Handshake(#[from] quinn::ConnectionError),
    #[error("timed out; it is down, or a firewall drops UDP to its port")]
    Silence,
    #[error(
        "it takes no more connections: it is stopping, or has reached `connections` or `connections_per_ip`"
    )]
    Full,
    #[error("over TCP: {0}")]
    Tcp(io::Error),
    #[error("through another broker: {0}")]
    Relay(io::Error),
    #[error("{0}; {1}")]
    Both(Box<Self>, Box<Self>),
}

impl DialFailed {
    /// Whether a transport got no answer at all.
    pub(crate) fn is_silent(&self) -> bool {
        if let Self::Both(first, second) = self {
            return first.is_silent() || second.is_silent();
        }
        matches!(self, Self::Silence)
    }

    /// Whether the failure is final: trying TCP as well would give the same result.
    fn is_final(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::Handshake(_) | Self::Full)
    }
}

/// Makes the connections of one client.
#[derive(Debug)]
pub(crate) struct Dialer {
    transport: Transport,
    quic: Quic,
    tls: Arc<rustls::ClientConfig>,
    subscription_window: u32,
    prefers_tcp_until: Mutex<Option<Instant>>,
}

impl Dialer {
    pub(crate) fn new(
        transport: Transport,
        tls: rustls::ClientConfig,
        subscription_window: u32,
    ) -> Result<Self, BadConfig> {
        let tls = Arc::new(tls);
        Ok(Self {
            transport,
            quic: Quic::new(Arc::clone(&tls), subscription_window)?,
            tls,
            subscription_window,
            prefers_tcp_until: Mutex::default(),
        })
    }

    /// Connects to a broker. If that fails or is slow, also tries to relay through `via`, a TCP connection to another
    /// broker.
    pub(crate) async fn dial(
        &self,
        address: &Address,
        server_name: &str,
        via: Option<Connection>,
    ) -> Result<Connection, DialFailed> {
        let direct = Box::pin(async {
            let mut outcome = Err(DialFailed::Name(io::Error::other(
                "the host name resolves to no address",
            )));
            for remote in address.resolve().await.map_err(DialFailed::Name)? {
                outcome = self.dial_directly(remote, server_name).await;
                if outcome.is_ok() {
                    break;
                }
            }
            outcome
        });
        let Some(Connection::Tcp(via, remote)) = via else {
            return direct.await;
        };
        let relayed = async {
            let socket = async { via.relay(&address.to_string()).map_err(io::Error::other) };
            let client = tcp::dial(socket, server_name, &self.tls, self.subscription_window).await;
            Ok(Connection::Tcp(client.map_err(DialFailed::Relay)?, remote))
        };
        race(direct, relayed).await
    }

    async fn dial_directly(
        &self,
        remote: SocketAddr,
        server_name: &str,
    ) -> Result<Connection, DialFailed> {
        let quic = async { Ok(Connection::Quic(self.quic.dial(remote, server_name).await?)) };
        let tcp = async {
            let client = tcp::dial(
                tcp::open(remote),
                server_name,
                &self.tls,
                self.subscription_window,
            )
            .await;
            Ok(Connection::Tcp(client.map_err(DialFailed::Tcp)?, remote))
        };
        let prefers_tcp = Some(Instant::now()) < *self.prefers_tcp_until.lock();
        match self.transport {
            Transport::Quic => quic.await,
            Transport::Tcp => tcp.await,
            Transport::Auto if prefers_tcp => race(tcp, quic).await,
            Transport::Auto => {
                let connection = race(quic, tcp).await?;
                if matches!(connection, Connection::Tcp(..)) {
                    tracing::info!(%remote, "the broker does not answer over UDP; using TCP");
                    *self.prefers_tcp_until.lock() = Some(Instant::now() + TCP_PREFERENCE);
                }
                Ok(connection)
            }
        }
    }

    /// Waits until the brokers have been told that their QUIC connections are closed. For TCP, the kernel does this.
    pub(crate) async fn drained(&self) {
        self.quic.drained().await;
    }
}

/// Runs `first`, and also starts `second` once `first` has failed or has run for `HEAD_START`. Returns the first
/// success or final error.
async fn race<T>(
    first: impl Future<Output = Result<T, DialFailed>>,
    second: impl Future<Output = Result<T, DialFailed>>,
) -> Result<T, DialFailed> {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let is_decided =
        |outcome: &Result<T, _>| outcome.as_ref().err().is_none_or(DialFailed::is_final);
    let (first, second) = match timeout(HEAD_START, &mut first).await {
        Ok(outcome) if is_decided(&outcome) => return outcome,
        Ok(outcome) => (outcome, second.await),
        Err(_) => tokio::select! {
            biased;
            outcome = &mut first => match is_decided(&outcome) {
                true => return outcome,
                false => (outcome, second.await),
            },
            outcome = &mut second => match is_decided(&outcome) {
                true => return outcome,
                false => (first.await, outcome),
            },
        },
    };
    match (first, second) {
        (Ok(connection), _) | (_, Ok(connection)) => Ok(connection),
        (Err(failed), _) | (_, Err(failed)) if failed.is_final() => Err(failed),
        (Err(first), Err(second)) => Err(DialFailed::Both(first.into(), second.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn after(millis: u64, outcome: Result<&str, DialFailed>) -> Result<&str, DialFailed> {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        outcome
    }

    #[tokio::test(start_paused = true)]
    async fn tcp_is_used_only_if_quic_gets_no_answer() {
        let refused = || Err(DialFailed::Tcp(io::Error::other("refused")));
        let judged = || Err(DialFailed::Handshake(quinn::ConnectionError::Reset));
        let silence = || Err(DialFailed::Silence);
        for (quic, tcp, expected) in [
            (after(400, Ok("quic")), after(0, Ok("tcp")), "quic"),
            (after(900, Ok("quic")), after(0, Ok("tcp")), "tcp"),
            (after(900, Ok("quic")), after(0, refused()), "quic"),
            (after(0, silence()), after(0, Ok("tcp")), "tcp"),
            (after(0, judged()), after(0, Ok("tcp")), "reset by peer"),
            (after(900, judged()), after(0, refused()), "reset by peer"),
            (
                after(900, silence()),
                after(0, refused()),
                "port; over TCP: refused",
            ),
        ] {
            let outcome = race(quic, tcp)
                .await
                .map_or_else(|it| it.to_string(), str::to_owned);
            assert!(outcome.ends_with(expected), "{outcome}");
        }
    }
}
