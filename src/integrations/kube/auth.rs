//! Client authentication: the token and certificate for a request, reloaded periodically and after a 401.

mod plugin;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::ExposeSecret as _;
use tokio::sync::Mutex;

use super::credentials;
use super::kubeconfig::{CurrentContext, User, pem};
use super::tls::Identity;
use super::url::BaseUrl;
use crate::base::clock;
use crate::base::files;
use crate::base::time::Instant;

/// Size limit of a token file. The API server accepts no larger request header.
const MAX_TOKEN_BYTES: u64 = 1 << 20;
/// How often files are reloaded, as in client-go.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time between two runs of a credential plugin, and the delay after a failed reload.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What a request authenticates with.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Secrets {
    /// `Authorization` and `Impersonate-*`.
    pub headers: HeaderMap,
    pub identity: Option<Identity>,
}

/// Caches one user's secrets for the clients of all API servers.
#[derive(Debug)]
pub(super) struct Authenticator(Arc<Mutex<Cache>>);

#[derive(Debug)]
struct Cache {
    path: PathBuf,
    context: CurrentContext,
    loaded: Option<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    secrets: Result<Arc<Secrets>, String>,
    at: Instant,
    /// `None`: valid until a server rejects them.
    lifetime: Option<Duration>,
}

impl Authenticator {
    pub fn new(path: PathBuf, context: CurrentContext) -> Self {
        Self(Arc::new(Mutex::new(Cache { path, context, loaded: None })))
    }

    /// The current secrets, reloaded first if they are stale or equal to `rejected`. A reload continues if the caller
    /// is cancelled, so a plugin that is slower than a request's timeout still succeeds.
    pub async fn secrets(&self, rejected: Option<&Secrets>) -> Result<Arc<Secrets>, String> {
        let mut cache = self.0.clone().lock_owned().await;
        if let Some(Loaded { secrets, at, lifetime }) = &cache.loaded {
            let age = clock::now().saturating_since(*at);
            let may_reload = !plugin::is_configured(&cache.context.user) || age >= RETRY_INTERVAL;
            let is_rejected = rejected.is_some() && secrets.as_deref().ok() == rejected;
            let is_stale = is_rejected || lifetime.is_some_and(|lifetime| age >= lifetime);
            if !(is_stale && may_reload) {
                return secrets.clone();
            }
        }
        tokio::task::spawn_blocking(move || cache.reload()).await.map_err(|error| error.to_string())?
    }
}

impl Cache {
    fn reload(&mut self) -> Result<Arc<Secrets>, String> {
        // If the file now names another cluster, its secrets must not go to the servers of this one.
        if let Ok(source) = credentials::find(&self.path)
            && source.context.cluster == self.context.cluster
        {
            self.context = source.context;
        }
        let previous = self.loaded.take().and_then(|loaded| loaded.secrets.ok());
        let (secrets, lifetime) = match read(&self.context) {
            Ok((secrets, lifetime)) => (Ok(Arc::new(secrets)), lifetime),
            Err(reason) if plugin::is_configured(&self.context.user) => (Err(reason), Some(RETRY_INTERVAL)),
            // A file may be half written, and the previous secrets are probably still valid.
            Err(reason) => (previous.ok_or(reason), Some(RETRY_INTERVAL)),
        };
        self.loaded = Some(Loaded { secrets: secrets.clone(), at: clock::now(), lifetime });
        secrets
    }
}

/// Reads the secrets and their lifetime, from a plugin if necessary. Blocks.
pub(super) fn read(context: &CurrentContext) -> Result<(Secrets, Option<Duration>), String> {
    let (mut secrets, user) = (from_files(context)?, &context.user);
    let issued = match (&user.auth_provider, &user.exec) {
        _ if secrets.headers.contains_key(AUTHORIZATION) => None,
        (Some(provider), _) => Some(plugin::auth_provider(provider)?),
        (None, Some(exec)) if secrets.identity.is_none() => Some(plugin::exec(exec, &context.cluster)?),
        (None, _) => None,
    };
    let Some(issued) = issued else { return Ok((secrets, Some(RELOAD_INTERVAL))) };
    if let Some(token) = issued.token {
        secrets.headers.insert(AUTHORIZATION, bearer(&token)?);
    }
    secrets.identity = issued.identity.or(secrets.identity);
    Ok((secrets, issued.lifetime))
}

/// Reads the secrets in the kubeconfig and in the files that it names. Blocks.
pub(super) fn from_files(CurrentContext { user, cluster, .. }: &CurrentContext) -> Result<Secrets, String> {
    let mut headers = impersonation(user)?;
    if let Some(token) = token(user)? {
        headers.insert(AUTHORIZATION, bearer(&token)?);
    } else if let Some(name) = user.username.get() {
        headers.insert(AUTHORIZATION, basic(name, &user.password.0)?);
    } else if let Some((name, password)) = BaseUrl::server(&cluster.server.0, "https").ok().and_then(|url| url.login) {
        headers.insert(AUTHORIZATION, basic(&name, password.expose_secret())?);
    }
    let Some(certificate) = pem("client-certificate", &user.client_certificate_data, &user.client_certificate)? else {
        return Ok(Secrets { headers, identity: None });
    };
    let key = pem("client-key", &user.client_key_data, &user.client_key)?;
    let key = key.ok_or("the client certificate has no key; set client-key or client-key-data")?;
    Ok(Secrets { headers, identity: Some(Identity::from_pem(&certificate, &key)?) })
}

/// As in client-go, a readable `tokenFile` takes precedence over `token`.
fn token(user: &User) -> Result<Option<String>, String> {
    let inline = user.token.get().map(str::to_owned);
    let Some(path) = user.token_file.get() else { return Ok(inline) };
    match files::read_to_string(Path::new(path), MAX_TOKEN_BYTES) {
        Ok(token) if !token.trim().is_empty() => Ok(Some(token)),
        _ if inline.is_some() => Ok(inline),
        Ok(_) => Err(format!("tokenFile {path}: the file is empty")),
        Err(error) => Err(format!("tokenFile {path}: {error}")),
    }
}

fn impersonation(user: &User) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    let mut add = |field: &str, name: &str, value: &str| {
        let name = HeaderName::try_from(format!("impersonate-{name}")).map_err(|error| format!("{field}: {error}"))?;
        headers.try_append(name, header(field, value)?).map(drop).map_err(|error| format!("{field}: {error}"))
    };
    user.as_user.get().into_iter().try_for_each(|name| add("as", "user", name))?;
    user.as_uid.get().into_iter().try_for_each(|uid| add("as-uid", "uid", uid))?;
    user.as_groups.iter().flatten().try_for_each(|group| add("as-groups", "group", group))?;
    for (key, values) in user.as_user_extra.iter().flatten() {
        let name = format!("extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        values.iter().flatten().try_for_each(|value| add("as-user-extra", &name, value))?;
    }
    Ok(headers)
}

fn bearer(token: &str) -> Result<HeaderValue, String> {
    header("token", &format!("Bearer {}", token.trim()))
}

pub(super) fn basic(name: &str, password: &str) -> Result<HeaderValue, String> {
    header("password", &format!("Basic {}", BASE64.encode(format!("{name}:{password}"))))
}

fn header(field: &str, text: &str) -> Result<HeaderValue, String> {
    let invalid = |_| format!("{field} contains a line break or control character; remove it");
    let mut value = HeaderValue::from_str(text).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}
