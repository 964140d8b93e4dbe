//! Merges the peers that API objects declare with those of the flags. A declaration that cannot be used affects no
//! other.
//!
//! A *declared* peer comes from an object such as MetalLB's BGPPeer, and has a name by which routes select it. Peers
//! with the same address and port share one session. The flags, or else the declaration that was accepted first, decide
//! its settings; the other declarations are *overruled*, and only add their names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::changes::{Effect, classify_change};
use super::error::Error;
use super::settings::{LocalEnd, PeerKey, PeerSettings, SpeakerConfig};
use vipcast_base::message::Message;
use vipcast_base::peer::{DeclaredPeer, PeerName, PeerProblems, SpeakerOverrides};

/// Why a declared peer may not get Graceful Restart.
const RESTART_NOT_OFFERED: &str = "Graceful Restart is not offered, because the router would keep the route of \
                                   the control-plane VIP after this node has given it up";

/// Why a declared peer gets no session.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Invalid(#[from] Error),
    #[error("{}", self.message())]
    OtherVrf(PeerKey),
}

impl Rejection {
    fn message(&self) -> Message {
        match self {
            Self::Invalid(error) => Message::plain(error.to_string()),
            Self::OtherVrf(key) => {
                Message::new(format!("peer {key} already has a session in another VRF"), "use another address or port")
            }
        }
    }
}

/// The sessions that result from the flags and the declared peers.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    /// The configuration of the flags, with the declared peers added.
    pub(super) config: SpeakerConfig,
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
                merged
                    .problems
                    .insert(peer.name.clone(), Message::new(reason.to_string(), "keeping the previous settings"));
            } else {
                merged.rejected.insert(peer.settings.key(), reason.to_string());
                merged.problems.insert(peer.name.clone(), reason.message());
            }
        }
        merged
    }

    /// Whether a declaration already decides the settings of its session. One whose address, VRF or use of BFD has
    /// changed counts as new, because these can conflict with a session that is in use, which must win.
    fn is_in_effect(&self, peer: &DeclaredPeer) -> bool {
        let Some(accepted) = self.accepted.get(&peer.name) else { return false };
        let is_same_session =
            accepted.settings.key() == peer.settings.key() && accepted.settings.vrf == peer.settings.vrf;
        let has_same_bfd = accepted.settings.bfd.is_some() == peer.settings.bfd.is_some();
        is_same_session && has_same_bfd && !self.overruled.contains(&peer.name)
    }

    /// Records that a declared session could not be started.
    pub(super) fn reject(&mut self, session: &PeerSettings, reason: &str) {
        self.problems.extend(session.names.iter().map(|name| (name.clone(), Message::plain(reason))));
        self.rejected.insert(session.key(), reason.to_owned());
    }

    /// Adds one declared peer. Nothing changes on error.
    fn add(&mut self, peer: &DeclaredPeer, allows_graceful_restart: bool) -> Result<(), Rejection> {
        let settings = validated_settings(peer, &self.config)?;
        let speaker = SpeakerConfig { peers: Vec::new(), ..self.config };
        let existing_session = self.config.peers.iter_mut().find(|session| session.key() == settings.key());
        let warning = match existing_session {
            Some(session) => {
                let warning = join_session(&speaker, session, settings)?;
                self.overruled.insert(peer.name.clone());
                warning
            }
            None => {
                self.config.check_bfd(&settings)?;
                self.config.peers.push(settings);
                if peer.graceful_restart && !allows_graceful_restart {
                    Some(Message::new(RESTART_NOT_OFFERED, "disable enableGracefulRestart"))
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
}

/// Adds a declaration's name to an existing session. Returns a warning if the session has different settings.
fn join_session(
    speaker: &SpeakerConfig,
    session: &mut PeerSettings,
    mut declared: PeerSettings,
) -> Result<Option<Message>, Rejection> {
    let key = session.key();
    // The status and the metrics identify a peer by address and port alone.
    if session.vrf != declared.vrf {
        return Err(Rejection::OtherVrf(key));
    }
    Arc::make_mut(&mut session.names).extend(declared.names.iter().cloned());

    // A different description does not justify a warning.
    declared.description = session.description.clone();
    if classify_change(speaker, session, speaker, &declared) == Effect::Nothing {
        return Ok(None);
    }
    let owner = if session.is_declared() { "another BGPPeer" } else { "the flags" };
    Ok(Some(Message::plain(format!("the session with {key} is shared with {owner}, whose different settings apply"))))
}

/// The validated settings of a declared peer, with the derived ones filled in.
fn validated_settings(peer: &DeclaredPeer, config: &SpeakerConfig) -> Result<PeerSettings, Error> {
    let DeclaredPeer { local_as, router_id, hold_time, keepalive, patience, graceful_restart, .. } = *peer;
    let mut settings = peer.settings.clone();
    settings.names = Arc::new([peer.name.clone()].into());
    settings.overrides =
        Some(SpeakerOverrides { local_as, router_id, hold_time, keepalive, patience, graceful_restart });
    // The VRF then also applies to the route lookup that selects the source address.
    if let (LocalEnd::Any, Some(vrf)) = (&settings.source, &settings.vrf) {
        settings.source = LocalEnd::Interface(vrf.clone());
    }

    // Validate the peer as the only one of a speaker, so that any error is its own.
    let mut single_peer = config.for_peer(&settings);
    single_peer.peers.push(settings);
    single_peer.check()?;
    Ok(single_peer.peers.remove(0))
}
