//! Merges the peers that API objects declare with those of the flags. A declaration that cannot be used affects no
//! other.
//!
//! A *declared* peer comes from an object such as MetalLB's BGPPeer, and has a name by which routes select it. Peers
//! with the same address and port share one session. The flags, or else the declaration that was accepted first, decide
//! its settings; the other declarations are *overruled*, and only add their names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use super::changes::{Effect, classify_change};
use super::error::Error;
use super::settings::{LocalEnd, PeerKey, PeerSettings, SpeakerConfig};
use crate::base::peer::{DeclaredPeer, PeerName, PeerNames, PeerProblems};

/// Why a declared peer may not get Graceful Restart.
const RESTART_NOT_OFFERED: &str = "Graceful Restart is not offered, because the router would keep the route of \
                                   the control-plane VIP after this node has given it up; disable \
                                   enableGracefulRestart";

/// Why a declared peer gets no session.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Invalid(#[from] Error),
    #[error("peer {0} already has a session in another VRF; use another address or port")]
    OtherVrf(PeerKey),
}

/// What a session has in addition to its [`PeerSettings`]. The default is that of a peer that only flags configure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionOptions {
    /// The declarations that share the session.
    pub(super) names: PeerNames,
    /// The speaker settings of the declaration. `None` if the flags configure the session.
    pub(super) overrides: Option<SpeakerOverrides>,
    /// A fixed pause between connection attempts, which replaces the backoff.
    pub(super) connect_retry: Option<Duration>,
    /// The VRF device to which the session is bound.
    pub(super) vrf: Option<String>,
}

/// The settings that a declared peer chooses for itself, and that the flags set for all of their peers at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpeakerOverrides {
    pub(super) local_as: u32,
    router_id: Option<Ipv4Addr>,
    hold_time: Duration,
    keepalive: Duration,
    pub(super) graceful_restart: bool,
}

impl SessionOptions {
    fn of(peer: &DeclaredPeer) -> Self {
        let DeclaredPeer { local_as, router_id, hold_time, keepalive, graceful_restart, connect_retry, .. } = *peer;
        let overrides = SpeakerOverrides { local_as, router_id, hold_time, keepalive, graceful_restart };
        Self {
            names: Arc::new([peer.name.clone()].into()),
            overrides: Some(overrides),
            connect_retry,
            vrf: peer.vrf.clone(),
        }
    }

    /// Whether a declaration decides the session's settings, and not the flags.
    pub(super) const fn is_declared(&self) -> bool {
        self.overrides.is_some()
    }

    /// The speaker's settings as they apply to this session, without peers.
    pub(super) fn speaker_config(&self, config: &SpeakerConfig) -> SpeakerConfig {
        let from_flags = SpeakerConfig { peers: Vec::new(), ..*config };
        let Some(SpeakerOverrides { local_as, router_id, hold_time, keepalive, .. }) = self.overrides else {
            return from_flags;
        };
        SpeakerConfig { local_as, router_id: router_id.unwrap_or(config.router_id), hold_time, keepalive, ..from_flags }
    }

    /// Whether the change to `other` resets the session, apart from what [`Self::speaker_config`] covers.
    pub(super) fn needs_reset(&self, other: &Self) -> bool {
        self.vrf != other.vrf || self.requests_graceful_restart() != other.requests_graceful_restart()
    }

    fn requests_graceful_restart(&self) -> bool {
        self.overrides.is_some_and(|overrides| overrides.graceful_restart)
    }
}

/// The sessions that result from the flags and the declared peers.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    /// The configuration of the flags, with the declared peers added.
    pub(super) config: SpeakerConfig,
    /// The options of the sessions that are declared.
    pub(super) options: BTreeMap<PeerKey, SessionOptions>,
    /// The last accepted declaration of each peer.
    accepted: BTreeMap<PeerName, DeclaredPeer>,
    /// The accepted peers that share a session configured by the flags or by another declaration.
    overruled: BTreeSet<PeerName>,
    /// The declared peers that have no session, with the reason.
    pub(super) rejected: BTreeMap<PeerKey, String>,
    /// Why a declaration is rejected or not fully honoured, by name.
    pub(super) problems: PeerProblems,
}

impl Sessions {
    /// The sessions of the flags alone, which must be valid.
    pub(super) const fn new(config: SpeakerConfig) -> Self {
        Self {
            config,
            options: BTreeMap::new(),
            accepted: BTreeMap::new(),
            overruled: BTreeSet::new(),
            rejected: BTreeMap::new(),
            problems: PeerProblems::new(),
        }
    }

    /// Returns the successor of `self`: the sessions of `flags`, with the declared peers added. A rejected peer keeps
    /// its last accepted declaration, if any, so that a faulty edit does not end its session.
    pub(super) fn merged(
        &self,
        flags: SpeakerConfig,
        declared: &[DeclaredPeer],
        allows_graceful_restart: bool,
    ) -> Self {
        // The first declaration of a session decides its settings, so those already in effect are sorted first.
        let mut declared: Vec<&DeclaredPeer> = declared.iter().collect();
        declared.sort_by_key(|peer| !self.is_in_effect(peer));

        let mut merged = Self::new(flags);
        for peer in declared {
            let result = merged.add(peer, allows_graceful_restart);
            let Err(reason) = result else { continue };
            let keeps_previous = match self.accepted.get(&peer.name) {
                Some(previous) => merged.add(previous, allows_graceful_restart).is_ok(),
                None => false,
            };
            if keeps_previous {
                merged.problems.insert(peer.name.clone(), format!("{reason}; keeping the previous settings"));
            } else {
                merged.rejected.insert(peer.settings.key(), reason.to_string());
                merged.problems.insert(peer.name.clone(), reason.to_string());
            }
        }
        merged
    }

    /// Whether a declaration already decides the settings of its session. One whose address, VRF or use of BFD has
    /// changed counts as new, because these can conflict with a session that is in use, which must win.
    fn is_in_effect(&self, peer: &DeclaredPeer) -> bool {
        let Some(accepted) = self.accepted.get(&peer.name) else { return false };
        let is_same_session = accepted.settings.key() == peer.settings.key() && accepted.vrf == peer.vrf;
        let has_same_bfd = accepted.settings.bfd.is_some() == peer.settings.bfd.is_some();
        is_same_session && has_same_bfd && !self.overruled.contains(&peer.name)
    }

    /// The options of a session. They are the default if no declaration names it.
    pub(super) fn options_of(&self, key: &PeerKey) -> SessionOptions {
        self.options.get(key).cloned().unwrap_or_default()
    }

    /// Records that a declared session could not be started.
    pub(super) fn reject(&mut self, key: &PeerKey, reason: &str) {
        let names = self.options_of(key).names;
        self.problems.extend(names.iter().map(|name| (name.clone(), reason.to_owned())));
        self.rejected.insert(key.clone(), reason.to_owned());
    }

    /// Adds one declared peer. Nothing changes on error.
    fn add(&mut self, peer: &DeclaredPeer, allows_graceful_restart: bool) -> Result<(), Rejection> {
        let options = SessionOptions::of(peer);
        let settings = validated_settings(peer, &options, &self.config)?;
        let key = settings.key();
        let existing_session = self.config.peers.iter().find(|session| session.key() == key).cloned();
        let warning = match existing_session {
            Some(session) => self.join_session(&session, peer, &settings, &options)?,
            None => {
                self.config.check_bfd(&settings)?;
                self.config.peers.push(settings);
                self.options.insert(key, options);
                if peer.graceful_restart && !allows_graceful_restart {
                    Some(RESTART_NOT_OFFERED.to_owned())
                } else {
                    None
                }
            }
        };

        if let Some(warning) = warning {
            self.problems.insert(peer.name.clone(), warning);
        }
        self.accepted.insert(peer.name.clone(), peer.clone());
        Ok(())
    }

    /// Adds a declaration's name to an existing session. Returns a warning if the session has different settings.
    fn join_session(
        &mut self,
        session: &PeerSettings,
        peer: &DeclaredPeer,
        settings: &PeerSettings,
        options: &SessionOptions,
    ) -> Result<Option<String>, Rejection> {
        let key = settings.key();
        let mut session_options = self.options_of(&key);
        // The status and the metrics identify a peer by address and port alone.
        if session_options.vrf != options.vrf {
            return Err(Rejection::OtherVrf(key));
        }

        // A different description does not justify a warning.
        let settings = PeerSettings { description: session.description.clone(), ..settings.clone() };
        let effect = classify_change(
            &session_options.speaker_config(&self.config),
            session,
            &options.speaker_config(&self.config),
            &settings,
        );
        let has_different_settings = effect != Effect::Nothing
            || session_options.needs_reset(options)
            || session_options.connect_retry != options.connect_retry;
        let owner = if session_options.is_declared() { "another BGPPeer" } else { "the flags" };
        let warning = format!("the session with {key} is shared with {owner}, whose different settings apply");

        Arc::make_mut(&mut session_options.names).insert(peer.name.clone());
        self.options.insert(key, session_options);
        self.overruled.insert(peer.name.clone());
        Ok(if has_different_settings { Some(warning) } else { None })
    }
}

/// The validated settings of a declared peer, with the derived ones filled in.
fn validated_settings(
    peer: &DeclaredPeer,
    options: &SessionOptions,
    config: &SpeakerConfig,
) -> Result<PeerSettings, Error> {
    let mut settings = peer.settings.clone();
    // The VRF then also applies to the route lookup that selects the source address.
    if let (LocalEnd::Any, Some(vrf)) = (&settings.source, &peer.vrf) {
        settings.source = LocalEnd::Interface(vrf.clone());
    }

    // Validate the peer as the only one of a speaker, so that any error is its own.
    let mut single_peer = SpeakerConfig { peers: vec![settings], ..options.speaker_config(config) };
    single_peer.check()?;
    Ok(single_peer.peers.remove(0))
}
