//! `vipcast check`.
//!
//! Preserves the released `vipcast::preflight`. [`Inspection`] is the daemon's `PreflightReport`, and each method here
//! forwards to its successor.

use super::config::Config;
use super::convert::Released as _;
pub use crate::commands::preflight::{Check, PreflightReport as Inspection, Verdict};
use crate::settings::{ConfigErrors, Finding};

impl Inspection {
    /// The results for an invalid configuration, for which no other checks run.
    #[must_use]
    pub fn of_mistakes(errors: &ConfigErrors) -> Self {
        Self::from_errors(errors)
    }

    /// The initial results for a valid configuration. `notes` describe options that have no effect.
    #[must_use]
    pub fn of_words(warnings: &[Finding], notes: &[Finding]) -> Self {
        Self::from_findings(warnings, notes)
    }

    /// Runs all checks that apply to `config`.
    #[must_use]
    pub fn look(self, config: &Config) -> Self {
        self.run_checks(&config.to_internal())
    }

    /// The exit code: 0 if all checks passed, 1 for errors, 2 for warnings or unknown results.
    #[must_use]
    pub fn code(&self) -> u8 {
        self.exit_code()
    }
}
