//! Verifies ECDSA signatures on the P-521 curve, which ring does not support.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{DerSignature, Signature, VerifyingKey};
use ring::digest::{self, digest};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

pub(crate) const P521_SHA256: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA256,
    signature: alg_id::ECDSA_SHA256,
};
pub(crate) const P521_SHA384: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA384,
    signature: alg_id::ECDSA_SHA384,
};
/// The combination that TLS handshakes use.
pub(crate) const P521_SHA512: &dyn SignatureVerificationAlgorithm = &P521 {
    hash: &digest::SHA512,
    signature: alg_id::ECDSA_SHA512,
};

#[derive(Debug)]
struct P521 {
    hash: &'static digest::Algorithm,
    signature: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for P521 {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let verified = || {
            let key = VerifyingKey::from_sec1_bytes(public_key).ok()?;
            let signature = Signature::try_from(DerSignature::try_from(signature).ok()?).ok()?;
            let hash = digest(self.hash, message);
            key.verify_prehash(hash.as_ref(), &signature).ok()
        };
        verified().ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}
