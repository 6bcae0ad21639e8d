//! Computes the hashes of S3's signatures. It differs from `object_store`'s own provider only in pacing a large hash.

use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use object_store::{Error, Result};
use ring::{digest, hmac};

use crate::pace::{Pace, STEP_BYTES};

#[derive(Debug)]
pub(super) struct PacedCrypto(pub(super) Pace);

impl CryptoProvider for PacedCrypto {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        require_sha256(&algorithm)?;
        Ok(Box::new(Digest {
            context: digest::Context::new(&digest::SHA256),
            pace: self.0.clone(),
            result: None,
        }))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        require_sha256(&algorithm)?;
        Ok(Box::new(Hmac {
            context: hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret)),
            result: None,
        }))
    }

    fn sign(&self, algorithm: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        Err(unsupported(&algorithm))
    }
}

fn require_sha256(algorithm: &DigestAlgorithm) -> Result<()> {
    match *algorithm == DigestAlgorithm::Sha256 {
        true => Ok(()),
        false => Err(unsupported(algorithm)),
    }
}

fn unsupported(algorithm: &dyn std::fmt::Debug) -> Error {
    let source = format!("cannot sign a request to S3 with {algorithm:?}").into();
    Error::NotSupported { source }
}

struct Digest {
    context: digest::Context,
    pace: Pace,
    result: Option<digest::Digest>,
}

impl DigestContext for Digest {
    fn update(&mut self, data: &[u8]) {
        if !self.pace.applies_to(data.len()) {
            return self.context.update(data);
        }
        // Only uploads are this large. They run on `UploadThreads`, whose other tasks move to another thread meanwhile.
        tokio::task::block_in_place(|| {
            for step in data.chunks(STEP_BYTES) {
                self.pace.wait_blocking(step.len());
                self.context.update(step);
            }
        });
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let result: &digest::Digest = self.result.insert(self.context.clone().finish());
        Ok(result.as_ref())
    }
}

struct Hmac {
    context: hmac::Context,
    result: Option<hmac::Tag>,
}

impl HmacContext for Hmac {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let result: &hmac::Tag = self.result.insert(self.context.clone().sign());
        Ok(result.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_paced_hash_matches_the_vector_of_fips_180() {
        let crypto = PacedCrypto(Pace::default());
        crypto.0.set(Some(1 << 30));
        let mut digest = crypto.digest(DigestAlgorithm::Sha256).unwrap();
        digest.update(&[b'a'; 1_001]);
        digest.update(&vec![b'a'; 998_999]);
        assert_eq!(
            hex(digest.finish().unwrap()),
            "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0"
        );
    }

    #[test]
    fn an_hmac_matches_the_vector_of_rfc_4231() {
        let crypto = PacedCrypto(Pace::default());
        let mut hmac = crypto.hmac(DigestAlgorithm::Sha256, b"Jefe").unwrap();
        hmac.update(b"what do ya want for nothing?");
        assert_eq!(
            hex(hmac.finish().unwrap()),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }
}
