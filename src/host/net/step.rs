//! The error of a step that configures an optional kernel feature.

use std::io;

/// A failed step. The text follows "failed to ".
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}{}", self.hint())]
pub(crate) struct StepError {
    what: String,
    /// The kernel features that the step depends on.
    requires: &'static str,
    source: io::Error,
}

impl StepError {
    pub(super) fn of(what: impl Into<String>, requires: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { what: what.into(), requires, source }
    }

    pub(super) fn routing(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        Self::of(what, "CONFIG_IP_MULTIPLE_TABLES and CONFIG_IPV6_MULTIPLE_TABLES")
    }

    fn hint(&self) -> String {
        match self.source.raw_os_error() {
            Some(libc::EPERM) => "; grant CAP_NET_ADMIN".to_owned(),
            Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ENOENT) => {
                format!("; the kernel needs {}", self.requires)
            }
            _ => String::new(),
        }
    }
}

/// Treats the removal of an object that does not exist as a success.
pub(super) fn removed(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::ENODEV)) => Ok(()),
        result => result,
    }
}
