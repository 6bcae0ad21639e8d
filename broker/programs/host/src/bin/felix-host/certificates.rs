//! Creates certificate authorities, and issues the certificates of hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use felix_meta::installation::AUTHORITY_NAME;
use felix_meta::{CertificateAuthority, Certificates};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SignatureAlgorithm,
};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use crate::address::{Address, MEMBER_PREFIX};
use crate::failure::Failure;
use crate::home::{self, Home};

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long a host's certificate is valid. A host renews it at every start and once a day.
const HOST_DAYS: u32 = 90;
const AUTHORITY_DAYS: u32 = 20 * 365;
/// Certificates are dated this far back, because the issuer's clock may be ahead, or a peer's behind.
const BACKDATED_DAYS: u32 = 90;

/// The name that all hosts share in a cluster that has no record of its certificates.
const UNRECORDED_SHARED_NAME: &str = "localhost";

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

    pub(crate) fn to_text(&self) -> String {
        STANDARD.encode(&self.0)
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok().map(Self)
    }

    pub(crate) fn has_signed(&self, text: &str, signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &self.0);
        key.verify(text.as_bytes(), signature).is_ok()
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

/// The settings for issuing certificates: the signer, names and trusted authorities from [`Certificates`]. A host
/// saves them, because it needs TLS before it can reach the control plane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// 0 in a cluster that has no record of its certificates yet.
    pub(crate) version: u64,
    /// The id of the authority that signs.
    pub(crate) signer: String,
    pub(crate) names: BTreeSet<String>,
    pub(crate) trusted_pem: String,
}

impl Terms {
    /// The terms of a cluster with only its first authority.
    pub(crate) fn first(trusted_pem: String) -> Self {
        Self {
            version: 0,
            signer: String::new(),
            names: [UNRECORDED_SHARED_NAME.to_owned()].into(),
            trusted_pem,
        }
    }

    pub(crate) fn of(certificates: &Certificates) -> Self {
        Self {
            version: certificates.version,
            signer: certificates.signer.id.clone(),
            names: certificates.names.clone(),
            trusted_pem: certificates.trusted_pem(),
        }
    }

    pub(crate) fn saved(home: &Home) -> Result<Self, Failure> {
        match home.path(home::TERMS).exists() {
            true => home.read_json(home::TERMS),
            false => Ok(Self::first(home.read(home::CA)?)),
        }
    }

    /// Saves the terms and the certificate that was issued under them. The terms are written last, so a host that
    /// crashes midway still has the old terms and renews its certificate again.
    pub(crate) fn save(&self, home: &Home, certificate: &str) -> Result<(), Failure> {
        home.write(home::CA, &self.trusted_pem)?;
        home.write(home::CERTIFICATE, certificate)?;
        home.write_json(home::TERMS, self)
    }

    /// Issues a host's certificate with the authority's key in `home`.
    pub(crate) fn issue(
        &self,
        home: &Home,
        key: &PublicKey,
        address: &Address,
        member: Option<u64>,
    ) -> Result<String, Failure> {
        let mut names = self.names.clone();
        names.insert(address.name.to_string());
        let mut usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if let Some(number) = member {
            // Every host reaches the control plane at the loopback address. Only members' certificates may hold that
            // address. Otherwise any host could impersonate the control plane.
            names.insert(address.loopback().name.to_string());
            names.insert(format!("{MEMBER_PREFIX}{number}"));
            usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        let mut params = valid_for(CertificateParams::new(Vec::from_iter(names))?, HOST_DAYS);
        // This subject tells our clients that the certificate must name the address that they dialled.
        params
            .distinguished_name
            .push(DnType::CommonName, "Felix host");
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = usages;
        // The default serial number is derived from the key, so it would repeat after a renewal.
        let serial = felix_auth::random_id().map_err(Failure::failed)?;
        params.serial_number = Some(serial.bytes().take(19).collect::<Vec<u8>>().into());
        let signer = KeyPair::from_pem(&home.read(&key_file(&self.signer))?)?;
        let issuer = Issuer::new(authority(&self.signer), signer);
        Ok(params.signed_by(key, &issuer)?.pem())
    }
}

/// The file in which a member keeps an authority's key.
pub(crate) fn key_file(id: &str) -> String {
    match id {
        "" => "ca.key".to_owned(),
        _ => format!("ca-{id}.key"),
    }
}

/// Makes an authority, and saves its key.
pub(crate) fn create_authority(home: &Home, id: String) -> Result<CertificateAuthority, Failure> {
    let key = KeyPair::generate()?;
    home.write(&key_file(&id), &key.serialize_pem())?;
    let pem = authority(&id).self_signed(&key)?.pem();
    Ok(CertificateAuthority { id, pem })
}

/// How many days this host's certificate remains valid, judged by the file's modification time.
pub(crate) fn days_left(home: &Home) -> Result<u64, Failure> {
    let issued = home.path(home::CERTIFICATE).metadata()?.modified()?;
    let age = issued.elapsed().unwrap_or_default();
    Ok(u64::from(HOST_DAYS).saturating_sub(age.as_secs() / DAY.as_secs()))
}

fn authority(id: &str) -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), AUTHORITY_DAYS);
    // Some TLS libraries try only the first trusted authority with a given name, so each needs its own name.
    let name = format!("{AUTHORITY_NAME} {id}");
    params
        .distinguished_name
        .push(DnType::CommonName, name.trim_end());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn valid_for(mut params: CertificateParams, days: u32) -> CertificateParams {
    let now = rcgen::date_time_ymd(1970, 1, 1) + felix_process::unix_time();
    params.not_before = now - DAY * BACKDATED_DAYS;
    params.not_after = now + DAY * days;
    params
}
