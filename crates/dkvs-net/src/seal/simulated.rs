//! An insecure key exchange for simulations.
//!
//! A simulated run has hundreds of handshakes, and X25519 would take a quarter of its time. All its keys are derived
//! from the seed, so there is nothing to hide. A simulated and a real port derive different keys, and can never open a
//! channel.

use dkvs_auth::KEY_LEN;
use snow::types::{Dh, Random};

/// The public key is the private one, and the shared secret is the XOR of both sides' keys.
#[derive(Default)]
pub(super) struct NoCurve([u8; KEY_LEN]);

impl Dh for NoCurve {
    fn name(&self) -> &'static str {
        "simulated"
    }

    fn pub_len(&self) -> usize {
        KEY_LEN
    }

    fn priv_len(&self) -> usize {
        KEY_LEN
    }

    fn set(&mut self, key: &[u8]) {
        self.0.copy_from_slice(key);
    }

    fn generate(&mut self, random: &mut dyn Random) -> Result<(), snow::Error> {
        random.try_fill_bytes(&mut self.0)
    }

    fn pubkey(&self) -> &[u8] {
        &self.0
    }

    fn privkey(&self) -> &[u8] {
        &self.0
    }

    fn dh(&self, theirs: &[u8], secret: &mut [u8]) -> Result<(), snow::Error> {
        for ((byte, ours), theirs) in secret.iter_mut().zip(self.0).zip(theirs) {
            *byte = ours ^ theirs;
        }
        Ok(())
    }
}
