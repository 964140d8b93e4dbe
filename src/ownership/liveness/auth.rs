//! Authenticates heartbeat packets with HMAC-SHA-256, under a key that each pair of processes derives by X25519.
//!
//! A packet is the magic bytes, the sender's public key, a [`Message`] and the tag over all of these. Public keys come
//! only from Leases, so a host without write access to the lease store cannot influence an election.

use std::collections::BTreeMap;

use ring::{hkdf, hmac};
use x25519_dalek::{PublicKey, StaticSecret};

use vipcast_ownership_core::liveness::contact::Key;
use vipcast_ownership_core::liveness::message::Message;

/// Identifies the protocol and its version.
const MAGIC: &[u8; 4] = b"vhb1";
/// The length of an HMAC-SHA-256 tag.
const TAG_LENGTH: usize = 32;

/// This process's key pair, and the HMAC keys that it has derived for its peers.
pub(super) struct Keyring {
    secret: StaticSecret,
    public: Key,
    /// The HMAC key for each peer. It is `None` for a public key of low order, which anybody could impersonate.
    shared_keys: BTreeMap<Key, Option<hmac::Key>>,
}

impl Keyring {
    /// Generates a key pair, which exists only in this process's memory.
    pub(super) fn generate() -> Self {
        let secret = StaticSecret::from(rand::random::<[u8; 32]>());
        Self { public: Key(PublicKey::from(&secret).to_bytes()), secret, shared_keys: BTreeMap::new() }
    }

    pub(super) const fn public(&self) -> Key {
        self.public
    }

    /// Forgets the HMAC keys of the processes that are no longer known.
    pub(super) fn retain(&mut self, is_known: impl Fn(Key) -> bool) {
        self.shared_keys.retain(|key, _| is_known(*key));
    }

    /// The HMAC key for `peer`, which is derived on first use.
    fn shared_key(&mut self, peer: Key) -> Option<&hmac::Key> {
        self.shared_keys.entry(peer).or_insert_with(|| derive_key(&self.secret, self.public, peer)).as_ref()
    }

    /// Builds the authenticated packet for the process `to`. Returns `None` if its public key is of low order.
    pub(super) fn seal(&mut self, to: Key, message: &Message) -> Option<Vec<u8>> {
        let mut packet = [&MAGIC[..], &self.public.0, &message.encode()].concat();
        let tag = hmac::sign(self.shared_key(to)?, &packet);
        packet.extend_from_slice(tag.as_ref());
        Some(packet)
    }

    /// The sender and the message, if the packet is authentic. Unknown senders cost no key agreement.
    pub(super) fn open(&mut self, packet: &[u8], is_known: impl Fn(Key) -> bool) -> Option<(Key, Message)> {
        let (signed, tag) = packet.split_last_chunk::<TAG_LENGTH>()?;
        let (sender, message) = signed.strip_prefix(MAGIC)?.split_first_chunk()?;
        let sender = Key(*sender);
        if !is_known(sender) {
            return None;
        }

        hmac::verify(self.shared_key(sender)?, signed, tag).ok()?;
        Some((sender, Message::decode(message)?))
    }
}

/// The HMAC key between the process with the key pair `secret` and `public`, and `peer`.
fn derive_key(secret: &StaticSecret, public: Key, peer: Key) -> Option<hmac::Key> {
    let shared_secret = secret.diffie_hellman(&peer.0.into());
    if !shared_secret.was_contributory() {
        return None;
    }

    // Both sides must list the public keys in the same order.
    let low = public.min(peer);
    let high = public.max(peer);
    let info = [&low.0[..], &high.0[..]];
    let material = hkdf::Salt::new(hkdf::HKDF_SHA256, MAGIC).extract(shared_secret.as_bytes());
    material.expand(&info, hmac::HMAC_SHA256).ok().map(hmac::Key::from)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::time::Instant;
    use vipcast_ownership_core::liveness::message::Body;

    fn message() -> Message {
        let body = Body::Acknowledgement { is_replaced: false };
        Message { body, stamp: Instant::from_boot(Duration::from_secs(1)), is_store_failing: false }
    }

    fn knows_everybody(_: Key) -> bool {
        true
    }

    #[test]
    fn only_a_packet_from_a_known_sender_to_this_process_is_accepted() {
        let mut sender = Keyring::generate();
        let mut receiver = Keyring::generate();
        let mut bystander = Keyring::generate();
        let packet = sender.seal(receiver.public(), &message()).unwrap();
        assert_eq!(receiver.open(&packet, knows_everybody), Some((sender.public(), message())));

        let knows_nobody = |_| false;
        assert_eq!(receiver.open(&packet, knows_nobody), None);
        assert_eq!(bystander.open(&packet, knows_everybody), None);
        // The packet is reflected to its sender.
        assert_eq!(sender.open(&packet, knows_everybody), None);
    }

    #[test]
    fn a_changed_or_truncated_packet_is_rejected() {
        let mut receiver = Keyring::generate();
        let packet = Keyring::generate().seal(receiver.public(), &message()).unwrap();
        for index in 0..packet.len() {
            let mut changed_packet = packet.clone();
            changed_packet[index] ^= 1;
            assert_eq!(receiver.open(&changed_packet, knows_everybody), None);
            assert_eq!(receiver.open(&packet[..index], knows_everybody), None);
        }
    }

    #[test]
    fn nothing_is_sent_to_a_key_of_low_order() {
        let low_order_key = Key([0; 32]);
        assert_eq!(Keyring::generate().seal(low_order_key, &message()), None);
    }
}
