//! The envelope around a sealed object, and around a piece's footer.
//!
//! ```text
//! body | salt 16 | key id 8 | body length u32 | version u16 | magic 4 | crc32c u32                  (big-endian)
//! ```
//!
//! The checksum covers the object's name, the body as it is stored, and the fields after it. Damage and swapped objects
//! therefore show without a key. Later versions must keep these fields, so that this one can tell them from damage.

use bytes::Bytes;
use felix_model::batch::checksum;
use felix_model::codec::{self, Cursor, Field, layout};
use ring::aead::{Aad, LessSafeKey, Nonce};

use crate::error::{Result, StoreError};
use crate::keys::{KeyId, Keys, NO_KEY, hex, random};

const VERSION: u16 = 1;
const TRAILER_BYTES: usize = 38;
const TAG_BYTES: usize = 16;

/// The most bytes that an envelope adds.
pub(crate) const OVERHEAD: u64 = (TRAILER_BYTES + TAG_BYTES) as u64;

/// The nonce of an envelope's body. Blocks use their numbers.
const BODY_NONCE: u64 = u64::MAX;

pub(crate) type Magic = [u8; 4];
const SEALED: Magic = *b"FXOB";

/// The fields between an envelope's body and its checksum.
struct Trailer {
    salt: [u8; 16],
    id: KeyId,
    body_bytes: u32,
    version: u16,
    magic: Magic,
}

layout! { Trailer { salt, id, body_bytes, version, magic } }

/// Encrypts and decrypts the parts of one object. Without a key it leaves them unchanged.
#[derive(Debug)]
pub(crate) struct Cipher {
    key: Option<Box<LessSafeKey>>,
    id: KeyId,
    /// Makes the key unique even if a name is used again, so that no nonce repeats.
    salt: [u8; 16],
}

impl Cipher {
    /// Makes the cipher of a new object.
    pub(crate) fn new(keys: &Keys, name: &str) -> Result<Self> {
        Self::derive(keys, keys.current_id(), random()?, name)
    }

    pub(crate) fn derive(keys: &Keys, id: KeyId, salt: [u8; 16], name: &str) -> Result<Self> {
        let key = keys.derive(id, &salt, name)?.map(Box::new);
        Ok(Self { key, id, salt })
    }

    /// Encrypts the bytes from `start` on, and appends their tag.
    pub(crate) fn encrypt(&self, number: u64, bytes: &mut Vec<u8>, start: usize) -> Result<()> {
        if let Some(key) = &self.key {
            let plain = bytes.get_mut(start..).unwrap_or_default();
            let tag = key
                .seal_in_place_separate_tag(nonce(number), Aad::empty(), plain)
                .map_err(|_| StoreError::invalid("the object is too large to encrypt"))?;
            bytes.extend_from_slice(tag.as_ref());
        }
        Ok(())
    }

    pub(crate) fn decrypt(&self, name: &str, number: u64, mut bytes: Vec<u8>) -> Result<Bytes> {
        if let Some(key) = &self.key {
            let plain = key
                .open_in_place(nonce(number), Aad::empty(), &mut bytes)
                .map_err(|_| StoreError::damaged(name, "it was changed after it was encrypted"))?
                .len();
            bytes.truncate(plain);
        }
        Ok(bytes.into())
    }

    /// Puts the bytes from `start` on into an envelope.
    pub(crate) fn seal(
        &self,
        name: &str,
        magic: Magic,
        bytes: &mut Vec<u8>,
        start: usize,
    ) -> Result<()> {
        self.encrypt(BODY_NONCE, bytes, start)?;
        let body_bytes = u32::try_from(bytes.len() - start)
            .map_err(|_| StoreError::invalid(format!("{name} is too large")))?;
        let trailer = Trailer {
            salt: self.salt,
            id: self.id,
            body_bytes,
            version: VERSION,
            magic,
        };
        trailer.put(bytes);
        named_checksum(name, bytes.get(start..).unwrap_or_default()).put(bytes);
        Ok(())
    }
}

/// A checked envelope.
pub(crate) struct Envelope<'a> {
    body: &'a [u8],
    trailer: Trailer,
}

impl<'a> Envelope<'a> {
    /// Finds the envelope at the end of `bytes`.
    pub(crate) fn at_end(name: &str, bytes: &'a [u8]) -> Result<Self> {
        const WHY: &str = "its checksum is wrong, so it was changed, cut short or renamed";
        let found = Self::parse(name, bytes).ok_or_else(|| StoreError::damaged(name, WHY))?;
        if found.trailer.version != VERSION {
            return Err(StoreError::invalid(format!(
                "{name} has format {}, which this release cannot read; use a newer release",
                found.trailer.version
            )));
        }
        Ok(found)
    }

    fn parse(name: &str, bytes: &'a [u8]) -> Option<Self> {
        let (before, end) = bytes.split_last_chunk::<TRAILER_BYTES>()?;
        let (trailer, sum): (Trailer, u32) = codec::decode(end)?;
        let start = before.len().checked_sub(trailer.body_bytes as usize)?;
        let body = before.get(start..)?;
        let covered = bytes.get(start..bytes.len() - size_of_val(&sum))?;
        (sum == named_checksum(name, covered)).then_some(Self { body, trailer })
    }

    /// The size that the envelope at the end of `tail` claims to have. It is not checked.
    pub(crate) fn claimed_bytes(tail: &[u8]) -> Option<u64> {
        let trailer: Trailer = tail.last_chunk::<TRAILER_BYTES>()?.as_slice().field()?;
        Some(u64::from(trailer.body_bytes) + TRAILER_BYTES as u64)
    }

    /// The size of the whole envelope.
    pub(crate) fn bytes(&self) -> usize {
        self.body.len() + TRAILER_BYTES
    }

    pub(crate) fn open(&self, keys: &Keys, name: &str, magic: Magic) -> Result<(Cipher, Bytes)> {
        if self.trailer.magic != magic {
            return Err(StoreError::damaged(name, "it is another kind of object"));
        }
        let cipher = Cipher::derive(keys, self.trailer.id, self.trailer.salt, name)?;
        let body = cipher.decrypt(name, BODY_NONCE, self.body.to_vec())?;
        Ok((cipher, body))
    }
}

impl Keys {
    /// Adds a version and a checksum, and encrypts if there is a key. The result opens only under the same name.
    pub fn seal(&self, name: &str, plain: &[u8]) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(plain.len() + OVERHEAD as usize);
        bytes.extend_from_slice(plain);
        Cipher::new(self, name)?.seal(name, SEALED, &mut bytes, 0)?;
        Ok(bytes.into())
    }

    /// Checks and decrypts the result of [`Self::seal`].
    pub fn unseal(&self, name: &str, sealed: impl AsRef<[u8]>) -> Result<Bytes> {
        let sealed = sealed.as_ref();
        let envelope = Envelope::at_end(name, sealed)?;
        if envelope.bytes() != sealed.len() {
            return Err(StoreError::damaged(name, "it begins with extra bytes"));
        }
        let (_, plain) = envelope.open(self, name, SEALED)?;
        Ok(plain)
    }
}

/// The id of the key that encrypted a sealed object or a piece, if any did.
pub fn key_of(name: &str, object: &[u8]) -> Result<Option<String>> {
    let id = Envelope::at_end(name, object)?.trailer.id;
    Ok((id != NO_KEY).then(|| hex(&id)))
}

fn named_checksum(name: &str, bytes: &[u8]) -> u32 {
    checksum(name.as_bytes()) ^ checksum(bytes)
}

fn nonce(number: u64) -> Nonce {
    Nonce::assume_unique_for_key(codec::encode_array(&([0_u8; 4], number)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_sealed_object_keeps_its_bytes_with_and_without_a_key() {
        let key = Keys::parse(&"ab".repeat(32)).unwrap();
        for (name, keys) in [("store-sealed", Keys::default()), ("store-encrypted", key)] {
            let cipher = Cipher::derive(&keys, keys.current_id(), [5; 16], "object").unwrap();
            let mut sealed = b"content".to_vec();
            cipher.seal("object", SEALED, &mut sealed, 0).unwrap();
            assert_eq!(Envelope::claimed_bytes(&sealed), Some(sealed.len() as u64));
            golden::check(name, &Bytes::from("content"), &sealed, |sealed| {
                keys.unseal("object", sealed).ok()
            });
        }
    }
}
