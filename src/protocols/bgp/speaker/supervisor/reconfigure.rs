//! Applies a reload of the flags, or a change of the declared peers, to the running speaker.
//!
//! ```text
//! validate ─► prepare new peers ─► update the listener ─► spawn new tasks ─► update existing tasks ─► publish
//! ```
//!
//! Every step that can fail comes before the first task is touched, so an error changes nothing.

use std::collections::BTreeMap;

use super::{Supervisor, with_passwords};
use crate::base::clock::now;
use crate::base::peer::{DeclaredPeer, PeerProblems};
use crate::protocols::bgp::changes::Changes;
use crate::protocols::bgp::declared::Sessions;
use crate::protocols::bgp::error::Error;
use crate::protocols::bgp::peer::PeerStatus;
use crate::protocols::bgp::settings::{Passwords, PeerKey, PeerSettings, SpeakerConfig};

impl Supervisor {
    /// Applies a new configuration of the flags, and returns how their peers change. Nothing changes on error.
    pub(in crate::protocols::bgp::speaker) async fn configure(
        &mut self,
        mut flags: SpeakerConfig,
    ) -> Result<Changes, Error> {
        flags.check()?;
        let changes = Changes::between(&self.flags, &flags);
        self.apply(flags).await?;
        Ok(changes)
    }

    /// Replaces the declared peers.
    pub(in crate::protocols::bgp::speaker) async fn declare(&mut self, peers: Vec<DeclaredPeer>) {
        self.declared = peers;
        // A password file may be newer than the flags.
        let flags = with_passwords(self.flags.clone(), &self.passwords.get());
        if let Err(error) = self.apply(flags).await {
            // Nothing was applied, so the error concerns every declaration.
            let problem = format!("failed to {error}");
            let problems = self.declared.iter().map(|peer| (peer.name.clone(), problem.clone())).collect();
            self.publish_problems(problems);
        }
    }

    /// Makes the tasks match valid flags and the declared peers. Nothing changes on error.
    async fn apply(&mut self, flags: SpeakerConfig) -> Result<(), Error> {
        let before = self.config.get();
        let mut sessions = self.sessions.merged(flags.clone(), &self.declared, self.declared_restart.is_some());
        let after = sessions.config.clone();

        // New peers take the BFD service from `self`, so install it first and roll it back on error.
        let service = self.bfd_service_for(&after)?;
        let previous_bfd = std::mem::replace(&mut self.bfd, service);
        if let Err(error) = self.start_new_peers(&before, &mut sessions).await {
            self.bfd = previous_bfd;
            return Err(error);
        }

        for (key, task) in &mut self.peers {
            match after.peers.iter().find(|peer| peer.key() == *key) {
                Some(settings) => task.update(&sessions, settings, &self.listener),
                None => task.remove(&self.listener),
            }
        }

        self.publish_passwords(&before, &after);
        self.flags = flags;
        self.sessions = sessions;
        self.statuses.update(|statuses| self.reconcile_statuses(statuses));
        self.publish_problems(self.sessions.problems.clone());
        self.config.send(after);
        Ok(())
    }

    /// Starts the peers that have no task yet. After an error, none of them is registered with the listener.
    async fn start_new_peers(&mut self, before: &SpeakerConfig, after: &mut Sessions) -> Result<(), Error> {
        let mut added = after.config.peers.clone();
        added.retain(|peer| !self.peers.contains_key(&peer.key()));
        let result = self.prepare_and_spawn(before, after, &added).await;
        if result.is_err() {
            // Preparing a peer registers its connection queue.
            for peer in added {
                self.listener.unregister(&peer.key());
            }
        }
        result
    }

    /// Prepares the `added` peers, updates the listener, and spawns them only if that succeeds.
    async fn prepare_and_spawn(
        &mut self,
        before: &SpeakerConfig,
        after: &mut Sessions,
        added: &[PeerSettings],
    ) -> Result<(), Error> {
        let mut prepared = Vec::new();
        for settings in added {
            match self.prepare(after, settings, None) {
                Ok(peer) => prepared.push(peer),
                // A declared peer affects only itself. The next change tries it again.
                Err(error) if after.options_of(&settings.key()).is_declared() => {
                    after.reject(&settings.key(), &format!("failed to {error}"));
                }
                Err(error) => return Err(error),
            }
        }

        // After an error the listener restores the keys of `before`, which must be the current ones.
        let before = with_passwords(before.clone(), &self.passwords.get());
        self.listener.reconfigure(&before, &after.config).await?;

        for (task, peer) in prepared {
            self.spawn(task, peer);
        }
        Ok(())
    }

    /// Keeps a status for exactly the peers that have a task, a configuration or a rejected declaration.
    fn reconcile_statuses(&self, statuses: &mut BTreeMap<PeerKey, PeerStatus>) {
        let Sessions { config, rejected, .. } = &self.sessions;
        let is_configured = |key: &PeerKey| config.peers.iter().any(|peer| peer.key() == *key);
        statuses.retain(|key, _| self.peers.contains_key(key) || is_configured(key) || rejected.contains_key(key));

        // A rejected declaration has no task, but the operator must still see why its session is down.
        for (key, reason) in rejected.iter().filter(|(key, _)| !self.peers.contains_key(*key)) {
            let has_password = false;
            let status = statuses.entry(key.clone()).or_insert_with(|| PeerStatus::unknown(now(), has_password));
            status.last_error = Some(reason.clone());
        }
        for (key, status) in statuses {
            let options = self.sessions.options_of(key);
            status.local_as = options.overrides.map(|overrides| overrides.local_as);
            status.names = options.names;
        }
    }

    /// Publishes the problems of the declared peers, and logs the new ones.
    fn publish_problems(&self, problems: PeerProblems) {
        let previous = self.problems.get();
        for (name, reason) in problems.iter().filter(|(name, reason)| previous.get(*name) != Some(*reason)) {
            tracing::warn!(peer = %name, reason, event = "peer_not_honoured", "a BGPPeer is not applied as declared");
        }
        self.problems.set(problems);
    }

    /// Publishes the new passwords. Each peer handles its own rotation.
    fn publish_passwords(&self, before: &SpeakerConfig, after: &SpeakerConfig) {
        let mut passwords = Passwords::new();
        for peer in &after.peers {
            // A first password resets the session, so only an existing one is rotated.
            let had_password = before.peers.iter().any(|old| old.key() == peer.key() && old.password.is_some());
            if had_password && let Some(password) = &peer.password {
                passwords.insert(peer.key(), password.clone());
            }
        }
        // Peers without an entry use the password from their settings, if any.
        self.passwords.send(passwords);
    }
}
