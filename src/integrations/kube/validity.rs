//! Checks when a kubeconfig's client certificate expires.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::auth;
use super::credentials::{self, CredentialsError};
use crate::http::tls;
use crate::http::url::BaseUrl;
use vipcast_runtime::clock;

/// A certificate's validity by this host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// Not valid yet.
    NotYet {
        /// The time until it becomes valid.
        until: Duration,
    },
    /// Valid.
    Valid {
        /// The time until it expires.
        left: Duration,
    },
    /// Expired.
    Expired {
        /// The time since it expired.
        ago: Duration,
    },
}

/// The validity of the client certificate in the kubeconfig at `path`; `None` if it has none. Blocks.
///
/// # Errors
/// If the credentials are missing or invalid.
pub fn validity(path: &Path) -> Result<Option<Validity>, CredentialsError> {
    // Loading validates every field, so that the daemon's errors are reported here too.
    credentials::load(path)?;
    let source = credentials::find(path)?;
    let invalid = |error| CredentialsError::invalid(&source.path, error);
    // This runs a credential plugin to report its failure. A certificate that it issues is renewed automatically.
    auth::read(&source.context).map_err(invalid)?;

    let secrets = auth::from_files(&source.context).map_err(invalid)?;
    let Some(identity) = secrets.identity else { return Ok(None) };
    let Some((not_before, not_after)) = identity.chain().first().and_then(tls::validity_period) else {
        return Err(CredentialsError::invalid(&source.path, "the client certificate is not a valid X.509 certificate"));
    };
    Ok(Some(validity_at(not_before, not_after, clock::wall().as_secs())))
}

/// Where credentials were found.
pub struct Location {
    /// The kubeconfig or the service account, which may replace a configured file that does not exist.
    pub path: PathBuf,
    /// The name or address of its server.
    pub host: Option<String>,
    /// The port of its server.
    pub port: Option<u16>,
}

/// Finds the credentials that apply if the kubeconfig is configured as `path`. Blocks.
pub fn locate(path: &Path) -> Option<Location> {
    let source = credentials::find(path).ok()?;
    let url = source.credentials().ok().map(|credentials| credentials.options.url);
    let host = url.as_ref().map(|url| url.host().to_owned());
    let port = url.as_ref().map(BaseUrl::port);
    Some(Location { path: source.path, host, port })
}

/// All times are in seconds since the Unix epoch.
fn validity_at(not_before: u64, not_after: u64, now: u64) -> Validity {
    if now < not_before {
        Validity::NotYet { until: Duration::from_secs(not_before - now) }
    } else if now > not_after {
        Validity::Expired { ago: Duration::from_secs(now - not_after) }
    } else {
        Validity::Valid { left: Duration::from_secs(not_after - now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tls::testing::testdata;
    use crate::kube::client::tests::{Dir, kubeconfig};

    #[test]
    fn a_certificate_is_valid_between_its_dates() {
        let at = |now| validity_at(100, 200, now);
        let seconds = Duration::from_secs;
        assert_eq!(
            [99, 100, 200, 201].map(at),
            [
                Validity::NotYet { until: seconds(1) },
                Validity::Valid { left: seconds(100) },
                Validity::Valid { left: seconds(0) },
                Validity::Expired { ago: seconds(1) }
            ]
        );
        assert_eq!(tls::validity_period(&b"no certificate".to_vec().into()), None);
    }

    #[test]
    fn the_validity_is_that_of_the_client_certificate_and_a_failing_plugin_is_an_error() {
        let dir = Dir::new("validity");
        let of_user = |user: &str| validity(&kubeconfig(&dir, "'https://api.test:6444'", user));
        let user = format!("client-certificate: {:?}, client-key: {:?}", testdata("client.crt"), testdata("leaf.key"));
        assert!(matches!(of_user(&user), Ok(Some(Validity::Valid { .. }))));
        assert!(matches!(of_user("token: T"), Ok(None)));
        assert!(matches!(of_user("exec: {command: 'false'}"), Err(CredentialsError::Invalid(..))));

        let Location { path, host, port } = locate(&dir.0.join("admin.conf")).unwrap();
        assert_eq!((path, host.as_deref(), port), (dir.0.join("admin.conf"), Some("api.test"), Some(6444)));
    }
}
