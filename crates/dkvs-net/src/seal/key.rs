//! Sealing: authenticated encryption (AEAD).

use dkvs_auth::KEY_LEN;
use dkvs_proto::datagram::TAG_LEN;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// A key for one direction of one channel. AES-256-GCM, with a counter as nonce as in Noise.
///
/// Never seal twice with one counter: nonce reuse lets an eavesdropper forge messages.
pub(crate) struct SealKey(LessSafeKey);

impl SealKey {
    pub(crate) fn new(key: &[u8; KEY_LEN]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("the key has the length that the cipher needs");
        Self(LessSafeKey::new(key))
    }

    /// Encrypts `text` in place, and returns the tag to append. The tag also covers `header`.
    pub(crate) fn seal(&self, counter: u64, header: &[u8], text: &mut [u8]) -> [u8; TAG_LEN] {
        let tag = self.0.seal_in_place_separate_tag(nonce(counter), Aad::from(header), text);
        let tag = tag.expect("a text is far shorter than the 64 GiB that the cipher takes");
        *tag.as_ref().first_chunk().expect("a tag has this length")
    }

    /// Decrypts in place. `None` if the ciphertext, the tag, the header or the counter was altered.
    pub(crate) fn open<'a>(&self, counter: u64, header: &[u8], sealed: &'a mut [u8]) -> Option<&'a mut [u8]> {
        self.0.open_in_place(nonce(counter), Aad::from(header), sealed).ok()
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 8..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}
