//! Reads the fields of a Lease.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::clock;
use crate::json::Lookup as _;

/// A Lease as returned by the API server.
#[derive(Debug, Clone, PartialEq)]
pub struct Lease(pub Value);

impl Lease {
    /// The holder, or an empty string if the Lease is released.
    #[must_use]
    pub fn holder(&self) -> &str {
        self.0.text_at("/spec/holderIdentity")
    }

    /// The number of the node that holds the Lease. Fails if it is released or its holder is not a node.
    pub(crate) fn holder_node(&self) -> Result<u8> {
        // A node uses its name, such as `n2`, as its identity.
        let number = self.holder().strip_prefix('n').and_then(|number| number.parse().ok());
        number.with_context(|| format!("the Lease is held by {:?}", self.holder()))
    }

    /// How long its holder has held the Lease.
    pub(crate) fn tenure(&self) -> Result<Duration> {
        Ok(clock::wall().saturating_sub(self.time("acquireTime")?))
    }

    /// The value of `acquireTime` or `renewTime`, since the Unix epoch.
    ///
    /// # Errors
    /// If the field is missing.
    pub fn time(&self, field: &str) -> Result<Duration> {
        let text = self.0.pointer(&format!("/spec/{field}")).and_then(Value::as_str);
        clock::parse(text.with_context(|| format!("no {field} in {}", self.0))?)
    }

    /// The number of lease transitions.
    #[must_use]
    pub fn transitions(&self) -> u64 {
        self.0.pointer("/spec/leaseTransitions").and_then(Value::as_u64).unwrap_or(0)
    }

    /// The time of the last renewal, on the clock of [`clock::now`]. For wall-clock time, use [`Lease::time`].
    ///
    /// # Errors
    /// If it was never renewed.
    pub fn renewed(&self) -> Result<Duration> {
        let text = self.0.pointer("/spec/renewTime").and_then(Value::as_str);
        clock::from_text(text.context("the Lease has no renewTime")?)
    }

    /// An annotation.
    #[must_use]
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.0.get("metadata")?.get("annotations")?.get(name)?.as_str()
    }
}
