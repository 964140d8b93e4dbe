//! Checks when a kubeconfig's client certificate expires.

use std::path::Path;
use std::time::Duration;

use super::credentials::{self, CredentialsError};
use super::{auth, tls};
use crate::base::clock;

/// A certificate's validity by this host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// Not valid yet.
    NotYet {
        /// The time until it becomes valid.
        until: Duration,
    },
    /// Valid.
    For {
        /// The time until it expires.
        left: Duration,
    },
    /// Expired.
    Over {
        /// The time since it expired.
        ago: Duration,
    },
}

/// The validity of the client certificate in the kubeconfig at `path`; `None` if it has none. Blocks.
///
/// # Errors
/// If the credentials are missing or invalid.
pub fn validity(path: &Path) -> Result<Option<Validity>, CredentialsError> {
    credentials::load(path)?;
    let source = credentials::find(path)?;
    let invalid = |reason| CredentialsError::Invalid(source.path.clone(), reason);
    // This runs a credential plugin to report its failure. A certificate that it issues is renewed automatically.
    auth::read(&source.context).map_err(invalid)?;
    let Some(identity) = auth::from_files(&source.context).map_err(invalid)?.identity else { return Ok(None) };
    let period = identity.chain().first().and_then(tls::validity_period);
    let period = period.ok_or_else(|| invalid("the client certificate is not a valid X.509 certificate".to_owned()))?;
    Ok(Some(validity_at(period, clock::wall().as_secs())))
}

fn validity_at((from, to): (u64, u64), now: u64) -> Validity {
    let between = |a: u64, b: u64| Duration::from_secs(b.saturating_sub(a));
    match now {
        _ if now < from => Validity::NotYet { until: between(now, from) },
        _ if now > to => Validity::Over { ago: between(to, now) },
        _ => Validity::For { left: between(now, to) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_good_between_its_dates() {
        let at = |now| validity_at((100, 200), now);
        let seconds = Duration::from_secs;
        assert_eq!(
            [99, 100, 200, 201].map(at),
            [
                Validity::NotYet { until: seconds(1) },
                Validity::For { left: seconds(100) },
                Validity::For { left: seconds(0) },
                Validity::Over { ago: seconds(1) }
            ]
        );
        assert_eq!(tls::validity_period(&b"no certificate".to_vec().into()), None);
    }
}
