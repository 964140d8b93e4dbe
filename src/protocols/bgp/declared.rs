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

    /// The speaker's settings as they apply to this session, without peers.
    pub(super) fn speaker_config(&self, config: &SpeakerConfig) -> SpeakerConfig {
        let shared = SpeakerConfig { peers: Vec::new(), ..*config };
        let Some(SpeakerOverrides { local_as, router_id, hold_time, keepalive, .. }) = self.overrides else {
            return shared;
        };
        SpeakerConfig { local_as, router_id: router_id.unwrap_or(config.router_id), hold_time, keepalive, ..shared }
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

    /// Adds declared peers to `flags`. A rejected peer keeps its last accepted declaration, if any.
    pub(super) fn merged(
        &self,
        flags: SpeakerConfig,
        declared: &[DeclaredPeer],
        allows_graceful_restart: bool,
    ) -> Self {
        // The first declaration of a session decides its settings, so those already in effect are sorted first.
        let mut declared: Vec<&DeclaredPeer> = declared.iter().collect();
        declared.sort_by_key(|peer| !self.is_in_effect(peer));

        let mut next = Self::new(flags);
        for peer in declared {
            let Err(reason) = next.add(peer, allows_graceful_restart) else { continue };
            let keeps_previous = match self.accepted.get(&peer.name) {
                Some(previous) => next.add(previous, allows_graceful_restart).is_ok(),
                None => false,
            };
            if keeps_previous {
                next.problems.insert(peer.name.clone(), format!("{reason}; keeping the previous settings"));
            } else {
                next.rejected.insert(peer.settings.key(), reason.to_string());
                next.problems.insert(peer.name.clone(), reason.to_string());
            }
        }
        next
    }

    /// Whether a declaration already decides the settings of its session, and has no new cause for a conflict.
    fn is_in_effect(&self, peer: &DeclaredPeer) -> bool {
        let Some(accepted) = self.accepted.get(&peer.name) else { return false };
        let is_same_path = accepted.settings.key() == peer.settings.key() && accepted.vrf == peer.vrf;
        let has_same_bfd = accepted.settings.bfd.is_some() == peer.settings.bfd.is_some();
        is_same_path && has_same_bfd && !self.overruled.contains(&peer.name)
    }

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
        let existing = self.config.peers.iter().find(|session| session.key() == key).cloned();
        let problem = match existing {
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

        if let Some(problem) = problem {
            self.problems.insert(peer.name.clone(), problem);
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
        let mut shared = self.options_of(&key);
        if shared.vrf != options.vrf {
            return Err(Rejection::OtherVrf(key));
        }

        // A different description does not justify a warning.
        let settings = PeerSettings { description: session.description.clone(), ..settings.clone() };
        let change = classify_change(
            &shared.speaker_config(&self.config),
            session,
            &options.speaker_config(&self.config),
            &settings,
        );
        let differs =
            change != Effect::Nothing || shared.needs_reset(options) || shared.connect_retry != options.connect_retry;
        let source = if shared.overrides.is_some() { "another BGPPeer" } else { "the flags" };
        let warning = format!("the session with {key} is shared with {source}, whose different settings apply");

        Arc::make_mut(&mut shared.names).insert(peer.name.clone());
        self.options.insert(key, shared);
        self.overruled.insert(peer.name.clone());
        Ok(if differs { Some(warning) } else { None })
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
