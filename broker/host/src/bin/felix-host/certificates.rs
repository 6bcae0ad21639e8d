//! The cluster's certificate authority, and the certificates that it issues to hosts.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SignatureAlgorithm,
};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::home::{self, Address, Home};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// A host renews its certificate at every start and once a day.
pub(crate) const HOST_DAYS: u32 = 90;
const AUTHORITY_DAYS: u32 = 20 * 365;

/// Every host's certificate has this name, because a client checks all brokers against one name.
pub(crate) const SHARED_NAME: &str = "localhost";
/// Members of the control plane know each other by this name and their number.
pub(crate) const MEMBER_PREFIX: &str = "felix-raft-";

/// A host's P-256 public key. The private key never leaves the host.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PublicKey(Vec<u8>);

impl PublicKey {
    pub(crate) fn of(key: &KeyPair) -> Self {
        Self(key.der_bytes().to_vec())
    }

    pub(crate) fn of_host(home: &Home) -> Result<Self, Failure> {
        Ok(Self::of(&KeyPair::from_pem(&home.read(home::KEY)?)?))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

pub(crate) fn create_authority(home: &Home) -> Result<(), Failure> {
    let key = KeyPair::generate()?;
    home.write(home::CA_KEY, &key.serialize_pem())?;
    home.write(home::CA, &authority().self_signed(&key)?.pem())
}

/// Issues a host's certificate with the authority in `home`.
pub(crate) fn issue(
    home: &Home,
    key: &PublicKey,
    address: &Address,
    member: Option<u64>,
) -> Result<String, Failure> {
    let mut names = vec![
        address.to_string(),
        SHARED_NAME.to_owned(),
        Address::loopback().to_string(),
    ];
    names.extend(member.map(|number| format!("{MEMBER_PREFIX}{number}")));
    let mut params = valid_for(CertificateParams::new(names)?, HOST_DAYS);
    params
        .distinguished_name
        .push(DnType::CommonName, "Felix host");
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params
        .extended_key_usages
        .extend(member.map(|_| ExtendedKeyUsagePurpose::ClientAuth));
    // The default serial number comes from the key, which a renewal keeps.
    let serial = felix_auth::random_id().map_err(Failure::failed)?;
    params.serial_number = Some(serial.bytes().take(19).collect::<Vec<u8>>().into());
    let issuer = Issuer::new(authority(), KeyPair::from_pem(&home.read(home::CA_KEY)?)?);
    Ok(params.signed_by(key, &issuer)?.pem())
}

/// How long this host's certificate remains valid. Its file is written when it is issued.
pub(crate) fn days_left(home: &Home) -> Result<u64, Failure> {
    let issued = home.path(home::CERTIFICATE).metadata()?.modified()?;
    let age = issued.elapsed().unwrap_or_default();
    Ok(u64::from(HOST_DAYS).saturating_sub(age.as_secs() / DAY.as_secs()))
}

fn authority() -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), AUTHORITY_DAYS);
    params
        .distinguished_name
        .push(DnType::CommonName, "Felix cluster CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn valid_for(mut params: CertificateParams, days: u32) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + felix_process::unix_time();
    // Another machine's clock may be behind.
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    params
}
