//! Chooses the TLS configuration from the ClientHello.
//!
//! A QUIC stack fails the handshake when only one side lists protocols (RFC 9001, section 8.1). Some clients offer
//! `felix/1` and others send no list, so the broker chooses a configuration only once it has the whole ClientHello.
//! That may take several CRYPTO frames, because post-quantum key shares do not fit one datagram.

use std::any::Any;
use std::sync::Arc;

use felix_model::codec::{Cursor as _, Length, Prefixed};
use quinn_proto::crypto::{
    ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig, Session,
    UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, TransportErrorCode};

use crate::limits::CLIENT_HELLO_BYTES_MAX;

/// The protocol clients may offer.
pub(crate) const CLIENT_PROTOCOL: &[u8] = b"felix/1";

/// Two complete TLS configurations, of which each connection uses one.
pub(crate) struct EitherAlpn {
    /// For clients that send no protocol list.
    pub(crate) without: Arc<dyn ServerConfig>,
    /// For clients that send a protocol list. It accepts only [`CLIENT_PROTOCOL`], and refuses other protocols with TLS
    /// alert 120 (`no_application_protocol`).
    pub(crate) with: Arc<dyn ServerConfig>,
}

impl ServerConfig for EitherAlpn {
    fn initial_keys(
        &self,
        version: u32,
        destination: &ConnectionId,
    ) -> Result<Keys, UnsupportedVersion> {
        self.with.initial_keys(version, destination)
    }

    fn retry_tag(&self, version: u32, original: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.with.retry_tag(version, original, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        params: &TransportParameters,
    ) -> Box<dyn Session> {
        Box::new(Undecided {
            config: self,
            version,
            params: *params,
            hello: Vec::new(),
            chosen: None,
        })
    }
}

/// Buffers the ClientHello until it is complete, then delegates to a session with the chosen configuration.
struct Undecided {
    config: Arc<EitherAlpn>,
    version: u32,
    params: TransportParameters,
    hello: Vec<u8>,
    chosen: Option<Box<dyn Session>>,
}

impl Undecided {
    fn choose(&mut self) -> Result<Option<Vec<u8>>, TransportError> {
        let offers = match client_hello_offers_protocols(&self.hello) {
            Hello::Incomplete if self.hello.len() < CLIENT_HELLO_BYTES_MAX => return Ok(None),
            Hello::Incomplete => {
                return Err(TransportError {
                    code: TransportErrorCode::CRYPTO_BUFFER_EXCEEDED,
                    frame: None,
                    reason: "the ClientHello is too long".into(),
                });
            }
            Hello::Protocols => true,
            // The TLS library refuses a malformed ClientHello with the right alert.
            Hello::NoProtocols | Hello::Other => false,
        };
        let config = if offers {
            &self.config.with
        } else {
            &self.config.without
        };
        self.chosen = Some(Arc::clone(config).start_session(self.version, &self.params));
        Ok(Some(std::mem::take(&mut self.hello)))
    }
}

impl Session for Undecided {
    fn initial_keys(&self, destination: &ConnectionId, side: Side) -> Keys {
        match &self.chosen {
            Some(session) => session.initial_keys(destination, side),
            None => {
                // Either configuration will do here, because the initial keys depend only on the connection id and the
                // QUIC version.
                let session =
                    Arc::clone(&self.config.without).start_session(self.version, &self.params);
                session.initial_keys(destination, side)
            }
        }
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        self.chosen.as_ref()?.handshake_data()
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.chosen.as_ref()?.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.chosen.as_ref()?.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.chosen.as_ref()?.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.chosen
            .as_ref()
            .is_none_or(|session| session.is_handshaking())
    }

    fn read_handshake(&mut self, buffer: &[u8]) -> Result<bool, TransportError> {
        if let Some(session) = &mut self.chosen {
            return session.read_handshake(buffer);
        }
        self.hello.extend_from_slice(buffer);
        let Some(hello) = self.choose()? else {
            return Ok(false);
        };
        match &mut self.chosen {
            Some(session) => session.read_handshake(&hello),
            None => Ok(false),
        }
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.chosen
            .as_ref()
            .map_or(Ok(None), |session| session.transport_parameters())
    }

    fn write_handshake(&mut self, buffer: &mut Vec<u8>) -> Option<Keys> {
        self.chosen.as_mut()?.write_handshake(buffer)
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.chosen.as_mut()?.next_1rtt_keys()
    }

    fn is_valid_retry(&self, original: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.chosen
            .as_ref()
            .is_some_and(|session| session.is_valid_retry(original, header, payload))
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        match &self.chosen {
            Some(session) => session.export_keying_material(output, label, context),
            None => Err(ExportKeyingMaterialError),
        }
    }
}

/// Whether the ClientHello received so far has a protocol list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hello {
    Incomplete,
    Protocols,
    NoProtocols,
    /// Not a well-formed ClientHello.
    Other,
}

/// TLS extension number of the protocol list (RFC 7301).
const EXTENSION_ALPN: u16 = 16;

/// Parses a ClientHello (RFC 8446, section 4.1.2) and looks for the ALPN extension.
fn client_hello_offers_protocols(mut bytes: &[u8]) -> Hello {
    let Some([kind, high, middle, low]) = bytes.field::<[u8; 4]>() else {
        return Hello::Incomplete;
    };
    if kind != 1 {
        return Hello::Other;
    }
    let length = u32::from_be_bytes([0, high, middle, low]);
    match bytes.get(..length as usize) {
        Some(body) => read_body(body).unwrap_or(Hello::Other),
        None => Hello::Incomplete,
    }
}

fn read_body(mut body: &[u8]) -> Option<Hello> {
    let _version_and_random: [u8; 2 + 32] = body.field()?;
    skip::<u8>(&mut body)?; // the session id
    skip::<u16>(&mut body)?; // the cipher suites
    skip::<u8>(&mut body)?; // the compression methods
    let length: u16 = body.field().unwrap_or_default();
    let mut extensions = body.get(..usize::from(length))?;
    while let Some(kind) = extensions.field::<u16>() {
        skip::<u16>(&mut extensions)?;
        if kind == EXTENSION_ALPN {
            return Some(Hello::Protocols);
        }
    }
    Some(Hello::NoProtocols)
}

/// Skips bytes that have a length of type `L` in front.
fn skip<L: Length>(from: &mut &[u8]) -> Option<()> {
    Prefixed::<L>::parse(from, |_| Some(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let mut body = vec![3, 3];
        body.extend([7; 32]);
        body.extend([0, 0, 2, 0x13, 0x01, 1, 0]);
        body.extend(u16::try_from(extensions.len()).unwrap().to_be_bytes());
        body.extend(extensions);
        let mut out = vec![1, 0];
        out.extend(u16::try_from(body.len()).unwrap().to_be_bytes());
        out.extend(body);
        out
    }

    #[test]
    fn a_protocol_list_is_found_among_other_extensions() {
        let other = [0, 43, 0, 3, 2, 3, 4];
        let list = [
            0, 16, 0, 10, 0, 8, 7, b'f', b'e', b'l', b'i', b'x', b'/', b'1',
        ];
        assert_eq!(
            client_hello_offers_protocols(&hello(&other)),
            Hello::NoProtocols
        );
        assert_eq!(
            client_hello_offers_protocols(&hello(&[&other[..], &list[..]].concat())),
            Hello::Protocols
        );
        assert_eq!(
            client_hello_offers_protocols(&hello(&[])),
            Hello::NoProtocols
        );
    }

    #[test]
    fn every_prefix_of_a_hello_is_incomplete_and_no_prefix_panics() {
        let whole = hello(&[0, 43, 0, 3, 2, 3, 4]);
        for cut in 0..whole.len() {
            assert_eq!(
                client_hello_offers_protocols(&whole[..cut]),
                Hello::Incomplete,
                "{cut}"
            );
        }
    }

    #[test]
    fn damaged_lengths_are_left_to_the_tls_library() {
        let mut whole = hello(&[0, 43, 0, 3, 2, 3, 4]);
        let at = whole.len() - 4;
        whole[at] = 200;
        assert_eq!(client_hello_offers_protocols(&whole), Hello::Other);
        assert_eq!(client_hello_offers_protocols(&[2, 0, 0, 0]), Hello::Other);
    }
}
