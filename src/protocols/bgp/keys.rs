//! TCP-MD5 password rotation for one peer. Pure.
//!
//! A router has one password per neighbour, and the two ends never change it simultaneously. A connection keeps its
//! original key, so a session continues with the old password until the peer is known to accept the new one. Without a
//! session, attempts alternate between both passwords until one succeeds.

use secrecy::{ExposeSecret, SecretString};

/// The configured password, and the last one that connected successfully.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    configured: Option<SecretString>,
    /// The last password with which a connection succeeded.
    verified: Option<SecretString>,
    /// Whether connections use `verified` instead of `configured`.
    uses_previous: bool,
}

impl Keys {
    /// Starts with a password that has not been verified yet.
    #[must_use]
    pub(crate) const fn new(password: Option<SecretString>) -> Self {
        Self { configured: password, verified: None, uses_previous: false }
    }

    /// The password of this connection, or of the next one.
    #[must_use]
    pub(crate) const fn in_use(&self) -> Option<&SecretString> {
        if self.uses_previous { self.verified.as_ref() } else { self.configured.as_ref() }
    }

    /// The configured password.
    #[must_use]
    pub(crate) const fn configured(&self) -> Option<&SecretString> {
        self.configured.as_ref()
    }

    /// Sets a new password and returns whether it changed. Has no effect if no password was configured. If `connected`,
    /// the existing connection keeps its password.
    pub(crate) fn change(&mut self, password: &SecretString, connected: bool) -> bool {
        if self.configured.is_none() || is_same(self.configured.as_ref(), Some(password)) {
            return false;
        }
        self.configured = Some(password.clone());
        self.uses_previous = connected && self.has_previous();
        true
    }

    /// Whether the previous password is in use instead of the configured one.
    #[must_use]
    pub(crate) const fn uses_previous(&self) -> bool {
        self.uses_previous
    }

    /// Records a successful connection with [`Self::in_use`].
    pub(crate) fn connected(&mut self) {
        if !self.uses_previous {
            self.verified = self.configured.clone();
        }
    }

    /// Records an incoming connection. It used the configured password, the only one that the listener accepts.
    pub(crate) fn accepted(&mut self) {
        self.uses_previous = false;
        self.verified = self.configured.clone();
    }

    /// Selects the configured password for the next attempt, after a connection closes or is reset.
    pub(crate) const fn use_configured(&mut self) {
        self.uses_previous = false;
    }

    /// Records a timeout with [`Self::in_use`] and switches to the other password, if any.
    pub(crate) fn timed_out(&mut self) {
        self.uses_previous = !self.uses_previous && self.has_previous();
    }

    /// Whether the last password that worked differs from the configured one.
    fn has_previous(&self) -> bool {
        self.verified.is_some() && !is_same(self.verified.as_ref(), self.configured.as_ref())
    }
}

fn is_same(first: Option<&SecretString>, second: Option<&SecretString>) -> bool {
    first.map(ExposeSecret::expose_secret) == second.map(ExposeSecret::expose_secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(keys: &Keys) -> Option<&str> {
        keys.in_use().map(ExposeSecret::expose_secret)
    }

    /// The keys after a connection with "old" and a change to "new".
    fn changing(connected: bool) -> Keys {
        let mut keys = Keys::new(Some("old".into()));
        keys.connected();
        assert!(keys.change(&"new".into(), connected));
        keys
    }

    #[test]
    fn a_connection_keeps_its_password_until_the_new_one_is_proven() {
        let mut keys = changing(true);
        assert_eq!((used(&keys), keys.uses_previous()), (Some("old"), true));
        // Neither a repeated change nor a late connection with the previous password has an effect.
        assert!(!keys.change(&"new".into(), true));
        keys.connected();
        assert_eq!((used(&keys), keys.uses_previous()), (Some("old"), true));
        keys.use_configured();
        assert_eq!((used(&keys), keys.uses_previous()), (Some("new"), false));
        keys.connected();
        keys.timed_out();
        assert_eq!(used(&keys), Some("new"), "the former password is forgotten");
    }

    #[test]
    fn without_a_connection_passwords_alternate_starting_with_the_new_one() {
        let mut keys = changing(false);
        let mut tried = Vec::new();
        for _ in 0..4 {
            tried.push(used(&keys).unwrap().to_owned());
            keys.timed_out();
        }
        assert_eq!(tried, ["new", "old", "new", "old"]);
    }

    #[test]
    fn a_password_that_never_worked_is_not_tried_again() {
        let mut keys = Keys::new(Some("wrong".into()));
        keys.timed_out();
        assert_eq!(used(&keys), Some("wrong"));
        assert!(keys.change(&"right".into(), false));
        keys.timed_out();
        assert_eq!(used(&keys), Some("right"));
    }

    #[test]
    fn a_second_change_replaces_the_first_and_keeps_the_verified_password() {
        let mut keys = changing(true);
        assert!(keys.change(&"newer".into(), true));
        assert_eq!(used(&keys), Some("old"));
        keys.use_configured();
        assert_eq!(used(&keys), Some("newer"));
        keys.timed_out();
        assert_eq!(used(&keys), Some("old"));
        // Changing back ends the rotation.
        assert!(keys.change(&"old".into(), true));
        assert_eq!((used(&keys), keys.uses_previous()), (Some("old"), false));
    }

    #[test]
    fn an_incoming_connection_verifies_the_configured_password() {
        let mut keys = Keys::new(Some("old".into()));
        keys.accepted();
        assert!(keys.change(&"new".into(), true));
        assert_eq!((used(&keys), keys.uses_previous()), (Some("old"), true));
        keys.accepted();
        keys.timed_out();
        assert_eq!((used(&keys), keys.uses_previous()), (Some("new"), false));
    }

    #[test]
    fn no_password_is_in_debug() {
        assert!(!format!("{:?}", changing(true)).contains("old"));
    }
}
