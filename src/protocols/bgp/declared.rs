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

use super::changes::{Effect, effect};
use super::error::Error;
use super::settings::{LocalEnd, PeerKey, PeerSettings, SpeakerConfig};
use crate::base::peer::{DeclaredPeer, PeerName, PeerNames, PeerProblems};

/// Why a declared peer may not get Graceful Restart.
const NO_RESTART: &str = "Graceful Restart is not offered, because the router would keep the route of the \
                          control-plane VIP after this node has given it up; disable enableGracefulRestart";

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
    /// `None` if the flags configure the session.
    pub(super) own: Option<OwnParameters>,
    pub(super) connect_retry: Option<Duration>,
    pub(super) vrf: Option<String>,
}

/// A declared peer's values for what flags set for all peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnParameters {
    pub(super) local_as: u32,
    router_id: Option<Ipv4Addr>,
    hold_time: Duration,
    keepalive: Duration,
    pub(super) graceful_restart: bool,
}

impl SessionOptions {
    fn of(peer: &DeclaredPeer) -> Self {
        let DeclaredPeer { local_as, router_id, hold_time, keepalive, graceful_restart, connect_retry, .. } = *peer;
        let own = OwnParameters { local_as, router_id, hold_time, keepalive, graceful_restart };
        Self { names: Arc::new([peer.name.clone()].into()), own: Some(own), connect_retry, vrf: peer.vrf.clone() }
    }

    /// The speaker's settings as they apply to this session, without peers.
    pub(super) fn speaker(&self, config: &SpeakerConfig) -> SpeakerConfig {
        let shared = SpeakerConfig { peers: Vec::new(), ..*config };
        let Some(OwnParameters { local_as, router_id, hold_time, keepalive, .. }) = self.own else { return shared };
        SpeakerConfig { local_as, router_id: router_id.unwrap_or(config.router_id), hold_time, keepalive, ..shared }
    }

    /// Whether the change to `other` resets the session, apart from what [`Self::speaker`] covers.
    pub(super) fn needs_reset(&self, other: &Self) -> bool {
        self.vrf != other.vrf || self.requests_graceful_restart() != other.requests_graceful_restart()
    }

    fn requests_graceful_restart(&self) -> bool {
        self.own.is_some_and(|own| own.graceful_restart)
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
        // The first declaration of a session decides its settings, so a newcomer must not precede it.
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
        let Some(known) = self.accepted.get(&peer.name) else { return false };
        let is_same_path = known.settings.key() == peer.settings.key() && known.vrf == peer.vrf;
        let has_same_bfd = known.settings.bfd.is_some() == peer.settings.bfd.is_some();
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
            Some(session) => self.share(&session, peer, &settings, &options)?,
            None => {
                self.config.check_bfd(&settings)?;
                self.config.peers.push(settings);
                self.options.insert(key, options);
                if peer.graceful_restart && !allows_graceful_restart { Some(NO_RESTART.to_owned()) } else { None }
            }
        };

        if let Some(problem) = problem {
            self.problems.insert(peer.name.clone(), problem);
        }
        self.accepted.insert(peer.name.clone(), peer.clone());
        Ok(())
    }

    /// Adds a name to an existing session. Returns a warning if that has other settings.
    fn share(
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
        let change = effect(&shared.speaker(&self.config), session, &options.speaker(&self.config), &settings);
        let differs =
            change != Effect::Nothing || shared.needs_reset(options) || shared.connect_retry != options.connect_retry;
        let source = if shared.own.is_some() { "another BGPPeer" } else { "the flags" };
        let warning = format!("the session with {key} is shared with {source}, whose different settings apply");

        Arc::make_mut(&mut shared.names).insert(peer.name.clone());
        self.options.insert(key, shared);
        self.overruled.insert(peer.name.clone());
        Ok(differs.then_some(warning))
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
    let mut alone = SpeakerConfig { peers: vec![settings], ..options.speaker(config) };
    alone.check()?;
    Ok(alone.peers.remove(0))
}
