//! Caches a user's secrets, and reloads them when they expire or a server responds with 401.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use tokio::sync::Mutex;
use tower::BoxError;

use super::{AuthError, plugin, read};
use crate::base::clock;
use crate::base::time::Instant;
use crate::integrations::http::auth::{Authenticator, Secrets};
use crate::integrations::kube::credentials;
use crate::integrations::kube::kubeconfig::CurrentContext;

/// The shortest time between two runs of a credential plugin, and the delay after a failed reload.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a reload, which all requests share until the next one.
type SharedSecrets = Result<Arc<Secrets>, Arc<AuthError>>;

/// Caches one user's secrets for the clients of all API servers.
#[derive(Debug)]
pub(in crate::integrations::kube) struct UserAuthenticator(Arc<Mutex<Cache>>);

/// The secrets of one user, and what is needed to read them again.
#[derive(Debug)]
struct Cache {
    /// The kubeconfig, which each reload reads again.
    path: PathBuf,
    /// The cluster and user that the kubeconfig selected when it was last read.
    context: CurrentContext,
    /// `None` before the first request.
    entry: Option<CacheEntry>,
}

/// The result of the last reload.
#[derive(Debug)]
struct CacheEntry {
    secrets: SharedSecrets,
    /// When the secrets were read.
    loaded_at: Instant,
    /// `None`: valid until a server rejects them.
    lifetime: Option<Duration>,
}

impl UserAuthenticator {
    pub(in crate::integrations::kube) fn new(path: PathBuf, context: CurrentContext) -> Self {
        Self(Arc::new(Mutex::new(Cache { path, context, entry: None })))
    }

    /// The current secrets, reloaded first if they are stale or equal to `rejected`. A reload continues if the caller
    /// is cancelled, so a plugin that is slower than a request's timeout still succeeds.
    async fn current(&self, rejected: Option<&Secrets>) -> SharedSecrets {
        let mut cache = self.0.clone().lock_owned().await;
        if let Some(secrets) = cache.fresh_secrets(rejected) {
            return secrets;
        }
        tokio::task::spawn_blocking(move || cache.reload()).await.map_err(AuthError::from)?
    }
}

impl Authenticator for UserAuthenticator {
    fn secrets<'a>(&'a self, rejected: Option<&'a Secrets>) -> BoxFuture<'a, Result<Arc<Secrets>, BoxError>> {
        self.current(rejected).err_into().boxed()
    }
}

impl Cache {
    /// The result of the last reload, unless another one is due.
    fn fresh_secrets(&self, rejected: Option<&Secrets>) -> Option<SharedSecrets> {
        let CacheEntry { secrets, loaded_at, lifetime } = self.entry.as_ref()?;
        let age = clock::now().saturating_since(*loaded_at);
        let is_rejected = rejected.is_some() && secrets.as_deref().ok() == rejected;
        let is_expired = lifetime.is_some_and(|lifetime| age >= lifetime);
        // A server that rejects every request must not make a plugin run for each of them.
        let may_reload = !plugin::is_configured(&self.context.user) || age >= RETRY_INTERVAL;
        if (is_rejected || is_expired) && may_reload {
            return None;
        }
        Some(secrets.clone())
    }

    /// Reads the kubeconfig and the secrets again. Blocks.
    fn reload(&mut self) -> SharedSecrets {
        // If the file now names another cluster, its secrets must not go to the servers of this one.
        if let Ok(source) = credentials::find(&self.path)
            && source.context.cluster == self.context.cluster
        {
            self.context = source.context;
        }

        let previous = self.entry.take().and_then(|entry| entry.secrets.ok());
        let (secrets, lifetime) = match read(&self.context).map_err(Arc::new) {
            Ok((secrets, lifetime)) => (Ok(Arc::new(secrets)), lifetime),
            // A plugin runs only after its secrets have expired or been rejected, so they are not kept.
            Err(error) if plugin::is_configured(&self.context.user) => (Err(error), Some(RETRY_INTERVAL)),
            // A file may be half written, and the previous secrets are probably still valid.
            Err(error) => (previous.ok_or(error), Some(RETRY_INTERVAL)),
        };
        self.entry = Some(CacheEntry { secrets: secrets.clone(), loaded_at: clock::now(), lifetime });
        secrets
    }
}
