//! The error of a step that configures an optional kernel feature.

use std::io;
use vipcast_base::message::Message;

/// A failed step. The text follows "failed to ".
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message())]
pub struct StepError {
    /// What was attempted.
    step: String,
    /// The kernel features that the step depends on.
    requires: &'static str,
    source: io::Error,
}

impl StepError {
    /// Returns the conversion for `map_err`.
    pub(super) fn of(step: impl Into<String>, requires: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self { step: step.into(), requires, source }
    }

    /// Like [`Self::of`], for a step that needs policy routing.
    pub(super) fn routing(step: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        Self::of(step, "CONFIG_IP_MULTIPLE_TABLES and CONFIG_IPV6_MULTIPLE_TABLES")
    }

    pub fn message(&self) -> Message {
        let remedy = match self.source.raw_os_error() {
            Some(libc::EPERM) => Some("grant CAP_NET_ADMIN".to_owned()),
            Some(libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::ENOENT) => {
                Some(format!("the kernel needs {}", self.requires))
            }
            _ => None,
        };
        Message::plain(format!("{}: {}", self.step, self.source)).with_remedy(remedy)
    }
}

/// Treats the removal of an object that does not exist as a success.
pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH | libc::ENODEV)) => Ok(()),
        result => result,
    }
}

/// Treats the creation of an object that exists as a success.
pub(super) fn ignore_existing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_expected_errors_are_ignored() {
        let ignored = |ignore: fn(io::Result<()>) -> io::Result<()>| {
            let codes = [libc::ENOENT, libc::ESRCH, libc::ENODEV, libc::EEXIST, libc::EPERM, libc::EINVAL];
            Vec::from_iter(codes.into_iter().filter(|code| ignore(Err(io::Error::from_raw_os_error(*code))).is_ok()))
        };
        assert_eq!(ignored(ignore_missing), [libc::ENOENT, libc::ESRCH, libc::ENODEV]);
        assert_eq!(ignored(ignore_existing), [libc::EEXIST]);
    }
}
