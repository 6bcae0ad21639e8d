//! The key file, and the keys that are derived from it for each object.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use ring::{digest, hkdf, hmac};

use crate::error::{Result, StoreError};

const FILE_BYTES_MAX: u64 = 64 * 1024;

pub(crate) type KeyId = [u8; 8];

/// The key id of an object that is not encrypted.
pub(crate) const NO_KEY: KeyId = [0; 8];

/// The master keys. The first encrypts, and all of them decrypt. The default has none, and encrypts nothing.
#[derive(Clone, Default)]
pub struct Keys(Arc<[(KeyId, [u8; 32])]>);

impl Keys {
    /// Reads a key file.
    pub fn load(path: &Path) -> Result<Self> {
        let failed = |why: &dyn fmt::Display| {
            let path = felix_model::show_path(path);
            StoreError::invalid(format!("cannot use the key file {path}: {why}"))
        };
        let mut text = String::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
            .map_err(
                |error| match error.kind() == std::io::ErrorKind::InvalidData {
                    true => {
                        failed(&"it is binary or UTF-16; save the key as 64 hex digits, in UTF-8")
                    }
                    false => failed(&error),
                },
            )?;
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(failed(&"it is larger than 64 KiB"));
        }
        Self::parse(&text).map_err(|error| failed(&error))
    }

    /// Parses one key of 64 hex digits from each line. Empty lines and lines that begin with `#` are skipped.
    pub fn parse(text: &str) -> Result<Self> {
        const ADVICE: &str = "make a key with `openssl rand -hex 32`";
        let mut keys = Vec::new();
        let text = text.trim_start_matches('\u{feff}');
        for (line, number) in text.lines().map(str::trim).zip(1u64..) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = parse_key(line).ok_or_else(|| {
                StoreError::invalid(format!("line {number} is not 64 hex digits; {ADVICE}"))
            })?;
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), b"felix key id");
            let id: KeyId = tag.as_ref().first_chunk().copied().unwrap_or_default();
            keys.push((id, key));
        }
        if keys.is_empty() {
            return Err(StoreError::invalid(format!("it holds no key; {ADVICE}")));
        }
        Ok(Self(keys.into()))
    }

    /// The id of the key that encrypts.
    pub fn current(&self) -> Option<String> {
        self.0.first().map(|(id, _)| hex(id))
    }

    /// The ids of all keys. An id does not reveal its key.
    pub fn ids(&self) -> Vec<String> {
        self.0.iter().map(|(id, _)| hex(id)).collect()
    }

    /// A hash that names content. With a key, it reveals nothing about the content to anyone who lacks that key.
    pub fn fingerprint(&self, content: &[u8]) -> [u8; 32] {
        let first = |bytes: &[u8]| bytes.first_chunk().copied().unwrap_or_default();
        let Some((_, master)) = self.0.first() else {
            return first(digest::digest(&digest::SHA256, content).as_ref());
        };
        let sign = |key: &[u8], text| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
        first(sign(sign(master, b"felix fingerprint").as_ref(), content).as_ref())
    }

    pub(crate) fn current_id(&self) -> KeyId {
        self.0.first().map_or(NO_KEY, |(id, _)| *id)
    }

    /// Derives the key of one object, unless it is not encrypted.
    pub(crate) fn derive(&self, id: KeyId, salt: &[u8], name: &str) -> Result<Option<LessSafeKey>> {
        if id == NO_KEY {
            return Ok(None);
        }
        let Some((_, master)) = self.0.iter().find(|(known, _)| *known == id) else {
            let problem = if self.0.is_empty() {
                "but no key file was given".to_owned()
            } else {
                format!("but the key file has only {}", self.ids().join(", "))
            };
            let message = format!(
                "{name} needs the encryption key {}, {problem}; use a key file that has this key",
                hex(&id)
            );
            return Err(StoreError::wrong_key(id, message));
        };
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(master);
        let info = [name.as_bytes()];
        let key = secret
            .expand(&info, &AES_256_GCM)
            .map_err(|_| StoreError::invalid(format!("cannot derive the key of {name}")))?;
        Ok(Some(LessSafeKey::new(UnboundKey::from(key))))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keys").field(&self.ids()).finish()
    }
}

/// Returns 32 random hex digits.
pub fn random_id() -> Result<String> {
    Ok(hex(&random()?))
}

pub(crate) fn random() -> Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| StoreError::invalid(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_key(line: &str) -> Option<[u8; 32]> {
    let mut digits = line.chars().map(|digit| digit.to_digit(16));
    let mut key = [0; 32];
    for byte in &mut key {
        *byte = (digits.next()?? * 16 + digits.next()??) as u8;
    }
    digits.next().is_none().then_some(key)
}
