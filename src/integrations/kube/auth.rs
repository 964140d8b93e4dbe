//! Client authentication: the token, certificate and impersonation headers of a kubeconfig's user.
//!
//! This module reads them, with the precedence that client-go applies, and decides when they are read again.
//!
//! [`plugin`] runs the credential plugins that a kubeconfig may name instead.

mod plugin;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::ExposeSecret as _;
use tokio::sync::Mutex;
use tower::BoxError;

use self::plugin::{PluginCredentials, PluginError, exec_credentials, has_plugin, provider_credentials};
use super::credentials;
use super::kubeconfig::{CurrentContext, KubeconfigError, User, pem};
use crate::http::auth::{Authenticator, InvalidHeader, Secrets, basic, bearer, sensitive_header};
use crate::http::tls::{Identity, PemError};
use crate::http::url::BaseUrl;
use vipcast_base::time::Instant;
use vipcast_runtime::{clock, files};

/// Size limit of a token file. The API server accepts no larger request header.
const MAX_TOKEN_BYTES: u64 = 1 << 20;
/// How often files are reloaded, as in client-go.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest time between two runs of a credential plugin, and the delay after a failed reload.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Caches one user's secrets for the clients of all API servers.
#[derive(Debug)]
pub(super) struct UserAuthenticator(Arc<Mutex<Cache>>);

impl UserAuthenticator {
    pub(super) fn new(path: PathBuf, context: CurrentContext) -> Self {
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

/// The result of a reload, which all requests share until the next one.
type SharedSecrets = Result<Arc<Secrets>, Arc<AuthError>>;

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

impl Cache {
    /// The result of the last reload, unless another one is due.
    fn fresh_secrets(&self, rejected: Option<&Secrets>) -> Option<SharedSecrets> {
        let CacheEntry { secrets, loaded_at, lifetime } = self.entry.as_ref()?;
        let age = clock::now().saturating_since(*loaded_at);
        let is_rejected = rejected.is_some() && secrets.as_deref().ok() == rejected;
        let is_expired = lifetime.is_some_and(|lifetime| age >= lifetime);
        // A server that rejects every request must not make a plugin run for each of them.
        let may_reload = !has_plugin(&self.context.user) || age >= RETRY_INTERVAL;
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
            Err(error) if has_plugin(&self.context.user) => (Err(error), Some(RETRY_INTERVAL)),
            // A file may be half written, and the previous secrets are probably still valid.
            Err(error) => (previous.ok_or(error), Some(RETRY_INTERVAL)),
        };
        self.entry = Some(CacheEntry { secrets: secrets.clone(), loaded_at: clock::now(), lifetime });
        secrets
    }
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

/// Why a user's secrets cannot be read. No message quotes a secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum AuthError {
    #[error("the client certificate has no key; set client-key or client-key-data")]
    MissingKey,
    #[error("tokenFile {0}: the file is empty")]
    EmptyTokenFile(String),
    #[error("tokenFile {0}: {1}")]
    TokenFile(String, io::Error),
    #[error("{field}: {reason}")]
    Impersonation { field: &'static str, reason: BoxError },
    #[error(transparent)]
    Header(#[from] InvalidHeader),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Reads the secrets, from a plugin if necessary, and returns them with the time after which to read them again. `None`
/// keeps them until a server rejects them. Blocks.
pub(super) fn read(context: &CurrentContext) -> Result<(Secrets, Option<Duration>), AuthError> {
    let mut secrets = from_files(context)?;
    let Some(plugin_credentials) = run_plugin(context, &secrets)? else { return Ok((secrets, Some(RELOAD_INTERVAL))) };

    if let Some(token) = plugin_credentials.token {
        secrets.headers.insert(AUTHORIZATION, bearer(&token)?);
    }
    secrets.identity = plugin_credentials.identity.or(secrets.identity);
    Ok((secrets, plugin_credentials.lifetime))
}

/// Runs the user's plugin, if there is one. As in client-go, static credentials take precedence over it. Blocks.
fn run_plugin(context: &CurrentContext, static_secrets: &Secrets) -> Result<Option<PluginCredentials>, PluginError> {
    if static_secrets.headers.contains_key(AUTHORIZATION) {
        return Ok(None);
    }
    if let Some(provider) = &context.user.auth_provider {
        return provider_credentials(provider).map(Some);
    }
    // A client certificate is a static credential too, but it does not replace the token of an `auth-provider`.
    if let Some(exec) = &context.user.exec
        && static_secrets.identity.is_none()
    {
        return exec_credentials(exec, &context.cluster, context.console).map(Some);
    }
    Ok(None)
}

/// Reads the secrets in the kubeconfig and in the files that it names. Blocks.
pub(super) fn from_files(context: &CurrentContext) -> Result<Secrets, AuthError> {
    let CurrentContext { user, cluster, .. } = context;
    let login_in_url = BaseUrl::server(&cluster.server.0, "https").ok().and_then(|url| url.login);
    let mut headers = impersonation_headers(user)?;
    if let Some(token) = read_token(user)? {
        headers.insert(AUTHORIZATION, bearer(&token)?);
    } else if let Some(name) = user.username.get() {
        headers.insert(AUTHORIZATION, basic(name, &user.password.0)?);
    } else if let Some(login) = login_in_url {
        headers.insert(AUTHORIZATION, basic(&login.user, login.password.expose_secret())?);
    }

    let Some(certificate) = pem("client-certificate", &user.client_certificate_data, &user.client_certificate)? else {
        return Ok(Secrets { headers, identity: None });
    };
    let key = pem("client-key", &user.client_key_data, &user.client_key)?;
    let key = key.ok_or(AuthError::MissingKey)?;
    Ok(Secrets { headers, identity: Some(Identity::from_pem(&certificate, &key)?) })
}

/// As in client-go, a readable `tokenFile` takes precedence over `token`.
fn read_token(user: &User) -> Result<Option<String>, AuthError> {
    let inline_token = user.token.get().map(str::to_owned);
    let Some(path) = user.token_file.get() else { return Ok(inline_token) };
    match files::read_to_string(Path::new(path), MAX_TOKEN_BYTES) {
        Ok(token) if !token.trim().is_empty() => Ok(Some(token)),
        Ok(_) | Err(_) if inline_token.is_some() => Ok(inline_token),
        Ok(_) => Err(AuthError::EmptyTokenFile(path.to_owned())),
        Err(error) => Err(AuthError::TokenFile(path.to_owned(), error)),
    }
}

/// The `Impersonate-*` headers.
fn impersonation_headers(user: &User) -> Result<HeaderMap, AuthError> {
    let mut headers = HeaderMap::new();
    if let Some(name) = user.as_user.get() {
        add_impersonation_header(&mut headers, "as", "user", name)?;
    }
    if let Some(uid) = user.as_uid.get() {
        add_impersonation_header(&mut headers, "as-uid", "uid", uid)?;
    }
    for group in user.as_groups.iter().flatten() {
        add_impersonation_header(&mut headers, "as-groups", "group", group)?;
    }
    for (key, values) in user.as_user_extra.iter().flatten() {
        let suffix = format!("extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        for value in values.iter().flatten() {
            add_impersonation_header(&mut headers, "as-user-extra", &suffix, value)?;
        }
    }
    Ok(headers)
}

/// Adds the header `Impersonate-SUFFIX`, whose value comes from the kubeconfig's `field`.
fn add_impersonation_header(
    headers: &mut HeaderMap,
    field: &'static str,
    suffix: &str,
    value: &str,
) -> Result<(), AuthError> {
    let invalid = |reason| AuthError::Impersonation { field, reason };
    let name = HeaderName::try_from(format!("impersonate-{suffix}")).map_err(|error| invalid(error.into()))?;
    let value = sensitive_header(field, value)?;
    headers.try_append(name, value).map_err(|error| invalid(error.into()))?;
    Ok(())
}

#[cfg(test)]
mod tests;
