//! Computes which peers a configuration change adds, removes, updates or resets. Pure.
//!
//! Peers are identified by key. Changing a setting used to bind, connect or negotiate resets the session; other
//! settings are applied to the running session.

use secrecy::ExposeSecret;

use super::settings::{PeerKey, PeerSettings, SpeakerConfig};

/// The affected peers by kind of change, sorted by key. Unlisted peers are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// New peers, which are started.
    pub added: Vec<PeerKey>,
    /// Removed peers, which receive withdrawals and then Cease 6/3 (Peer De-configured).
    pub removed: Vec<PeerKey>,
    /// Peers whose session is reset with Cease 6/6 (Other Configuration Change).
    pub restarted: Vec<PeerKey>,
    /// Peers updated in place (attributes, texts, timeouts or BFD timers), or whose password is rotated.
    pub adjusted: Vec<PeerKey>,
}

/// The effect of a configuration change on an existing peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Nothing,
    /// The running session takes the new settings.
    Adjusted,
    /// The session is reset.
    Restarted,
}

impl Changes {
    /// Compares two configurations, neither of which may contain duplicate peers.
    pub(crate) fn compare(before: &SpeakerConfig, after: &SpeakerConfig) -> Self {
        let mut changes = Self::default();
        for peer in &after.peers {
            let key = peer.key();
            let Some(old_peer) = before.peers.iter().find(|old_peer| old_peer.key() == key) else {
                changes.added.push(key);
                continue;
            };
            match classify_change(before, old_peer, after, peer) {
                Effect::Restarted => changes.restarted.push(key),
                Effect::Adjusted => changes.adjusted.push(key),
                Effect::Nothing => {}
            }
        }

        for key in before.peers.iter().map(PeerSettings::key) {
            if after.peers.iter().all(|peer| peer.key() != key) {
                changes.removed.push(key);
            }
        }

        let Self { added, removed, restarted, adjusted } = &mut changes;
        for list in [added, removed, restarted, adjusted] {
            list.sort();
        }
        changes
    }

    /// Whether no peer is affected.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn is_empty(&self) -> bool {
        let Self { added, removed, restarted, adjusted } = self;
        added.is_empty() && removed.is_empty() && restarted.is_empty() && adjusted.is_empty()
    }
}

/// Classifies the change to one peer, given its old and new speaker and peer settings.
pub(super) fn classify_change(
    old_config: &SpeakerConfig,
    old_peer: &PeerSettings,
    new_config: &SpeakerConfig,
    new_peer: &PeerSettings,
) -> Effect {
    let is_same_speaker = has_same_session_parameters(&old_config.for_peer(old_peer), &new_config.for_peer(new_peer));
    if is_same_speaker { effect_of_change(old_peer, new_peer) } else { Effect::Restarted }
}

/// What a change from `old` to `new` means for the session. `avoid_source` and `names` are derived, and so are ignored.
fn effect_of_change(old: &PeerSettings, new: &PeerSettings) -> Effect {
    // The pattern is exhaustive, so that a new field does not compile until it is classified.
    let PeerSettings {
        host,
        port,
        asn,
        description,
        password,
        password_file: _,
        hops,
        connect,
        source,
        avoid_source: _,
        families,
        has_default_families,
        require_families,
        extended_next_hop,
        next_hop_v4,
        next_hop_v6,
        attributes,
        bfd,
        shutdown_text,
        graceful_shutdown,
        loopback_next_hop,
        connect_retry,
        vrf,
        names: _,
        // Apart from Graceful Restart, these are compared as speaker settings.
        overrides: _,
    } = old;

    let is_same_connection = *host == new.host
        && *port == new.port
        && *source == new.source
        && *vrf == new.vrf
        && *connect == new.connect
        && *hops == new.hops
        // A changed password is rotated in place. Only adding or removing one needs a new connection.
        && password.is_some() == new.password.is_some();
    let is_same_open = *asn == new.asn
        && *families == new.families
        && *has_default_families == new.has_default_families
        && *require_families == new.require_families
        && *extended_next_hop == new.extended_next_hop
        && old.requests_graceful_restart() == new.requests_graceful_restart();
    let has_same_next_hops = *next_hop_v4 == new.next_hop_v4
        && *next_hop_v6 == new.next_hop_v6
        && *loopback_next_hop == new.loopback_next_hop;
    // BFD renegotiates its timers in place.
    let has_same_bfd_mode = bfd.map(|bfd| bfd.strict) == new.bfd.map(|bfd| bfd.strict);
    if !(is_same_connection && is_same_open && has_same_next_hops && has_same_bfd_mode) {
        return Effect::Restarted;
    }

    let new_password = new.password.as_ref().map(ExposeSecret::expose_secret);
    let has_same_live_settings = *description == new.description
        && *attributes == new.attributes
        && *shutdown_text == new.shutdown_text
        && *graceful_shutdown == new.graceful_shutdown
        && *bfd == new.bfd
        && *connect_retry == new.connect_retry
        && password.as_ref().map(ExposeSecret::expose_secret) == new_password;
    if has_same_live_settings { Effect::Nothing } else { Effect::Adjusted }
}

/// Whether the speaker settings that every session depends on are equal. The listen port is not among them.
fn has_same_session_parameters(old: &SpeakerConfig, new: &SpeakerConfig) -> bool {
    // The pattern is exhaustive, so that a new field does not compile until it is classified.
    let SpeakerConfig { local_as, router_id, hold_time, keepalive, patience, listen_port: _, peers: _ } = *old;
    let has_same_timers = hold_time == new.hold_time && keepalive == new.keepalive && patience == new.patience;
    local_as == new.local_as && router_id == new.router_id && has_same_timers
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use super::*;
    use crate::bgp::PeerHost;
    use vipcast_base::peer::{BfdSettings, Connect, Hops, LocalEnd};
    use vipcast_base::vip::Attributes;

    fn peer(last_octet: u8) -> PeerSettings {
        PeerSettings::new(PeerHost::Address(IpAddr::from([10, 0, 0, last_octet])), 179, Some(65000))
    }

    fn config(peers: Vec<PeerSettings>) -> SpeakerConfig {
        SpeakerConfig {
            local_as: 65001,
            router_id: Ipv4Addr::new(10, 0, 0, 9),
            hold_time: Duration::from_secs(9),
            keepalive: Duration::from_secs(3),
            patience: None,
            listen_port: 179,
            peers,
        }
    }

    #[test]
    fn peers_are_compared_by_key() {
        let before = config(vec![peer(1), peer(2), peer(3), peer(4)]);
        let restarted = PeerSettings { hops: Hops::Multihop, ..peer(2) };
        let adjusted = PeerSettings { description: Some("tor".to_owned()), ..peer(3) };
        let after = config(vec![peer(5), adjusted, restarted, peer(1)]);
        let expected = Changes {
            added: vec![peer(5).key()],
            removed: vec![peer(4).key()],
            restarted: vec![peer(2).key()],
            adjusted: vec![peer(3).key()],
        };
        assert_eq!(Changes::compare(&before, &after), expected);
        assert!(Changes::compare(&after, &after).is_empty());
    }

    fn effect_of(change: impl FnOnce(&mut PeerSettings)) -> Effect {
        let before = PeerSettings { password: Some("old".into()), bfd: Some(BfdSettings::default()), ..peer(1) };
        let mut after = before.clone();
        change(&mut after);
        let before = config(vec![before]);
        let after = config(vec![after]);
        classify_change(&before, &before.peers[0], &after, &after.peers[0])
    }

    #[test]
    fn attributes_and_shutdown_settings_need_no_reset() {
        use Effect::{Adjusted, Nothing, Restarted};
        let med = Attributes { med: Some(7), ..Attributes::default() };
        assert_eq!(effect_of(|_| {}), Nothing);
        assert_eq!(effect_of(|peer| peer.attributes = med), Adjusted);
        assert_eq!(effect_of(|peer| peer.shutdown_text = Some("bye".to_owned())), Adjusted);
        assert_eq!(effect_of(|peer| peer.graceful_shutdown = Some(Duration::from_secs(1))), Adjusted);
        assert_eq!(effect_of(|peer| peer.avoid_source.push(IpAddr::from([10, 0, 0, 8]))), Nothing);
        assert_eq!(effect_of(|peer| peer.password = Some("new".into())), Adjusted);
        assert_eq!(effect_of(|peer| peer.password = None), Restarted);
        assert_eq!(effect_of(|peer| peer.connect = Connect::Both), Restarted);
        assert_eq!(effect_of(|peer| peer.asn = None), Restarted);
        assert_eq!(effect_of(|peer| peer.vrf = Some("red".to_owned())), Restarted);
        assert_eq!(effect_of(|peer| peer.connect_retry = Some(Duration::from_secs(1))), Adjusted);
    }

    #[test]
    fn bfd_timers_need_no_reset_but_its_mode_does() {
        let default = BfdSettings::default();
        let effect = |bfd| effect_of(|peer| peer.bfd = bfd);
        let interval = Duration::from_millis(50);
        assert_eq!(effect(Some(BfdSettings { tx: interval, ..default })), Effect::Adjusted);
        assert_eq!(effect(Some(BfdSettings { rx: interval, ..default })), Effect::Adjusted);
        assert_eq!(effect(Some(BfdSettings { multiplier: 5, ..default })), Effect::Adjusted);
        assert_eq!(effect(Some(BfdSettings { strict: true, ..default })), Effect::Restarted);
        assert_eq!(effect(None), Effect::Restarted);
    }

    #[test]
    fn speaker_settings_reset_all_sessions_except_for_the_listen_port() {
        let before = config(vec![peer(1), peer(2)]);
        let restarted = Changes { restarted: vec![peer(1).key(), peer(2).key()], ..Changes::default() };
        let after = SpeakerConfig { hold_time: Duration::from_secs(90), ..before.clone() };
        assert_eq!(Changes::compare(&before, &after), restarted);
        let after = SpeakerConfig { local_as: 65002, ..before.clone() };
        assert_eq!(Changes::compare(&before, &after), restarted);
        let after = SpeakerConfig { router_id: Ipv4Addr::new(10, 0, 0, 8), ..before.clone() };
        assert_eq!(Changes::compare(&before, &after), restarted);
        let after = SpeakerConfig { listen_port: 1179, ..before.clone() };
        assert_eq!(Changes::compare(&before, &after), Changes::default());
    }

    #[test]
    fn a_change_of_the_connection_the_open_or_the_next_hop_resets_the_session() {
        let changes: [fn(&mut PeerSettings); 8] = [
            |peer| peer.source = LocalEnd::Address([10, 0, 0, 7].into()),
            |peer| peer.families = [peer.transport()].into(),
            |peer| peer.has_default_families ^= true,
            |peer| peer.require_families ^= true,
            |peer| peer.extended_next_hop ^= true,
            |peer| peer.next_hop_v4 = Some([10, 0, 0, 7].into()),
            |peer| peer.next_hop_v6 = "fd00::7".parse().ok(),
            |peer| peer.loopback_next_hop ^= true,
        ];
        assert_eq!(changes.map(effect_of), [Effect::Restarted; 8]);

        let before = config(vec![peer(1)]);
        let keepalive = SpeakerConfig { keepalive: Duration::from_secs(1), ..before.clone() };
        let patience = SpeakerConfig { patience: Some(Duration::from_secs(30)), ..before.clone() };
        for after in [keepalive, patience] {
            assert_eq!(Changes::compare(&before, &after).restarted, [peer(1).key()]);
        }
    }
}
