//! Parses and checks the Raft settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::{Config, ConfigRefused, RaftState, StorageBackend};
use crate::ledger::raft::peers::{PeerSecurity, PeerToken, TOKEN_CHARS_MIN, TlsFiles};
use crate::ledger::raft::{Draw, Layout, MemberOptions, PeerOptions, Timing};
use crate::limits::FAILURE_TIMEOUT_MS;

/// The maximum number of Raft members. More members would only slow down every append.
const MEMBERS_MAX: usize = 7;

fn contradiction<T>(text: impl Into<String>) -> Result<T, ConfigRefused> {
    Err(ConfigRefused::Contradiction(text.into()))
}

/// Checks that the Raft settings are consistent.
pub(crate) fn check(config: &Config) -> Result<(), ConfigRefused> {
    if config.backend() != StorageBackend::Raft {
        return match config.raft_peers.is_empty() {
            true => Ok(()),
            false => contradiction("raft_peers needs storage_backend = \"raft\""),
        };
    }
    let peers = peers(&config.raft_peers)?;
    let security = security(config)?;
    if peers.is_empty() {
        return match config.raft_initial_cluster_state {
            RaftState::Existing => Ok(()),
            RaftState::New => {
                contradiction("raft_initial_cluster_state = \"new\" needs raft_peers")
            }
        };
    }
    if !peers.contains_key(&config.raft_node_id) {
        return contradiction(format!(
            "raft_peers has no member {}; it must include this member's raft_node_id",
            config.raft_node_id
        ));
    }
    if security.token.is_none() && security.tls.is_none() {
        return contradiction(
            "raft_peers needs raft_peer_token_file (or raft_peer_token), or raft_tls_cert, raft_tls_key and \
             raft_tls_ca: otherwise any host that reaches the peer listener could write to the ledger",
        );
    }
    let bind = config.raft_bind_addr;
    if security.tls.is_none() && !bind.ip().is_loopback() && !config.allow_plain_http {
        return contradiction(format!(
            "raft_bind_addr = {bind} is reachable from other machines, and Raft would send its token and the \
             tenants' private keys unencrypted; give it raft_tls_cert, raft_tls_key and raft_tls_ca, or set \
             allow_plain_http = true if the network encrypts"
        ));
    }
    Ok(())
}

/// Parses `raft_peers` into addresses by member number.
fn peers(text: &str) -> Result<BTreeMap<u64, String>, ConfigRefused> {
    let mut peers = BTreeMap::new();
    for part in text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let parsed = part.split_once('=').and_then(|(member, address)| {
            let (host, port) = address.rsplit_once(':')?;
            let is_good = !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0);
            let member: u64 = member.trim().parse().ok().filter(|member| *member > 0)?;
            is_good.then(|| (member, address.trim().to_owned()))
        });
        let Some((member, address)) = parsed else {
            return contradiction(format!(
                "raft_peers: `{part}` must have the form `1=host:8444`"
            ));
        };
        if peers.values().any(|known| *known == address) || peers.insert(member, address).is_some()
        {
            return contradiction(format!(
                "raft_peers: `{part}` repeats a number or an address"
            ));
        }
    }
    if peers.len() > MEMBERS_MAX {
        return contradiction(format!(
            "raft_peers lists {} members, but the limit is {MEMBERS_MAX}",
            peers.len()
        ));
    }
    Ok(peers)
}

fn security(config: &Config) -> Result<PeerSecurity, ConfigRefused> {
    let token = match config.raft_peer_token.is_empty() {
        true => None,
        false => match PeerToken::new(&config.raft_peer_token.0) {
            Ok(token) => Some(token),
            Err(chars) => {
                return contradiction(format!(
                    "raft_peer_token has {chars} characters; it needs at least {TOKEN_CHARS_MIN}"
                ));
            }
        },
    };
    let files = (
        &config.raft_tls_cert,
        &config.raft_tls_key,
        &config.raft_tls_ca,
    );
    let tls = match files {
        (None, None, None) => None,
        (Some(cert), Some(key), Some(ca)) => Some(TlsFiles {
            cert: cert.clone(),
            key: key.clone(),
            ca: ca.clone(),
        }),
        _ => {
            return contradiction(
                "raft_tls_cert, raft_tls_key and raft_tls_ca must be set together",
            );
        }
    };
    Ok(PeerSecurity { token, tls })
}

/// Stretches the election timeouts as much as `failure_timeout_ms` exceeds its default.
fn timing(config: &Config) -> Timing {
    let usual = Timing::default();
    let stretch = config.failure_timeout_ms as f64 / FAILURE_TIMEOUT_MS as f64;
    Timing {
        election_min: usual.election_min.mul_f64(stretch),
        election_max: usual.election_max.mul_f64(stretch),
        ..usual
    }
}

/// Builds the member's options, and its peer options if it has peers.
pub(crate) fn member(
    config: &Config,
) -> Result<(MemberOptions, Option<PeerOptions>), ConfigRefused> {
    let peers = peers(&config.raft_peers)?;
    let met = (!peers.is_empty()).then(|| {
        Ok::<_, ConfigRefused>(PeerOptions {
            bind: config.raft_bind_addr,
            security: security(config)?,
        })
    });
    let options = MemberOptions {
        cluster: config.cluster_id.clone(),
        member: config.raft_node_id,
        peers,
        forms: config.raft_initial_cluster_state == RaftState::New,
        timing: timing(config),
        layout: Layout::default(),
        draw: draw(),
    };
    Ok((options, met.transpose()?))
}

/// Returns a source of random numbers from the operating system.
fn draw() -> Draw {
    Arc::new(|| {
        let mut bytes = [0; 8];
        if getrandom::fill(&mut bytes).is_err() {
            tracing::error!("cannot get random numbers from the operating system");
            std::process::abort();
        }
        u64::from_le_bytes(bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    fn with(peers: &str, token: &str) -> Config {
        Config {
            raft_peers: peers.into(),
            raft_peer_token: Secret(token.into()),
            ..Config::default()
        }
    }

    #[test]
    fn the_default_configuration_is_a_single_raft_member() {
        let config = Config::default();
        config.check().unwrap();
        assert_eq!(config.backend(), StorageBackend::Raft);
        let (options, peers) = member(&config).unwrap();
        assert!(options.peers.is_empty());
        assert!(peers.is_none());
    }

    #[test]
    fn raft_between_machines_is_encrypted_unless_plain_http_is_allowed() {
        let exposed = || Config {
            raft_bind_addr: "0.0.0.0:8444".parse().unwrap(),
            ..with("1=a:1,2=b:1,3=c:1", TOKEN)
        };
        let refused = exposed().check().unwrap_err().to_string();
        assert!(refused.contains("private keys unencrypted"), "{refused}");
        let encrypted = Config {
            raft_tls_cert: Some("cert.pem".into()),
            raft_tls_key: Some("key.pem".into()),
            raft_tls_ca: Some("ca.pem".into()),
            ..exposed()
        };
        encrypted.check().unwrap();
        let allowed = Config {
            allow_plain_http: true,
            ..exposed()
        };
        allowed.check().unwrap();
    }

    #[test]
    fn inconsistent_raft_settings_are_refused_with_a_reason() {
        let cases = [
            (
                with("1=a:1,2=b:1", ""),
                "raft_peers needs raft_peer_token_file",
            ),
            (
                with("1=a:1,2=b:1", "short"),
                "has 5 characters; it needs at least 32",
            ),
            (with("2=b:1", TOKEN), "raft_peers has no member 1"),
            (
                with("1=a:1,1=b:1", TOKEN),
                "`1=b:1` repeats a number or an address",
            ),
            (
                with("1=a:1,2=a:1", TOKEN),
                "`2=a:1` repeats a number or an address",
            ),
            (with("a:1", TOKEN), "`a:1` must have the form `1=host:8444`"),
            (with("1=a", TOKEN), "`1=a` must have the form"),
            (with("0=a:1", TOKEN), "`0=a:1` must have the form"),
            (
                Config {
                    raft_initial_cluster_state: RaftState::New,
                    ..Config::default()
                },
                "\"new\" needs raft_peers",
            ),
            (
                Config {
                    raft_tls_cert: Some("a".into()),
                    ..with("1=a:1", TOKEN)
                },
                "must be set together",
            ),
        ];
        for (config, expected) in cases {
            let refused = config.check().unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        with("1=a:1,2=b:1,3=c:1", TOKEN).check().unwrap();
    }
}
