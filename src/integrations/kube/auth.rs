//! Client authentication: the token, certificate and impersonation headers of a kubeconfig's user.
//!
//! This module reads them, with the precedence that client-go applies, and decides when they are read again.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tower::BoxError;

use super::credentials;
use super::kubeconfig::{AuthProvider, Cluster, Console, CurrentContext, Exec, KubeconfigError, Text, User, pem};
use crate::base::time::Instant;
use crate::base::{clock, files};
use crate::integrations::http::auth::{Authenticator, InvalidHeader, Secrets, basic, bearer, sensitive_header};
use crate::integrations::http::tls::{Identity, PemError};
use crate::integrations::http::url::BaseUrl;

/// Size limit of a token file. The API server accepts no larger request header.
const MAX_TOKEN_BYTES: u64 = 1 << 20;
/// How often files are reloaded, as in client-go.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest time between two runs of a credential plugin, and the delay after a failed reload.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a plugin may run if nobody can interrupt it.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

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

/// The result of a reload, which all requests share until the next one.
type SharedSecrets = Result<Arc<Secrets>, Arc<AuthError>>;

/// Caches one user's secrets for the clients of all API servers.
#[derive(Debug)]
pub(super) struct UserAuthenticator(Arc<Mutex<Cache>>);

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

// Credential plugins: a kubeconfig's `exec` and legacy `auth-provider`. All functions block.
//
// A plugin's arguments and output may be secret and never appear in errors. It inherits stderr, as in client-go.

/// The cluster extension that is passed to an exec plugin.
const EXEC_EXTENSION: &str = "client.authentication.k8s.io/exec";

/// Why a plugin supplied no credentials.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PluginError {
    #[error("exec has no command; set it to the credential plugin")]
    NoCommand,
    #[error("credential plugin {program:?} failed: {reason}")]
    Failed { program: OsString, reason: io::Error },
    #[error("credential plugin {0:?} printed no ExecCredential with a token or certificate")]
    NoCredential(String),
    #[error("credential plugin {0:?} has interactiveMode Always; run the command in a terminal")]
    NeedsTerminal(String),
    #[error("auth-provider {0:?} has no token; use an exec credential plugin")]
    NoToken(String),
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error(transparent)]
    Pem(#[from] PemError),
}

/// What a plugin returned.
struct PluginCredentials {
    pub token: Option<String>,
    pub identity: Option<Identity>,
    /// `None` if they are valid until a server rejects them.
    pub lifetime: Option<Duration>,
}

/// Whether the kubeconfig names a credential plugin for `user`.
const fn has_plugin(user: &User) -> bool {
    user.exec.is_some() || user.auth_provider.is_some()
}

/// Whether a plugin may read standard input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Interactive,
    Unattended,
}

impl Mode {
    /// Applies `interactiveMode` as client-go does. The default is `IfAvailable`.
    fn of(exec: &Exec, console: Console) -> Result<Self, PluginError> {
        match (console, exec.interactive_mode.get()) {
            // The daemon tries every plugin, because one that can prompt often has cached credentials.
            (Console::None, _) | (_, Some("Never")) => Ok(Self::Unattended),
            (Console::Terminal, _) => Ok(Self::Interactive),
            (Console::Redirected, Some("Always")) => Err(PluginError::NeedsTerminal(exec.command.0.clone())),
            (Console::Redirected, _) => Ok(Self::Unattended),
        }
    }
}

/// Runs an `exec` plugin, which receives its input in `KUBERNETES_EXEC_INFO` and prints an ExecCredential.
fn exec_credentials(exec: &Exec, cluster: &Cluster, console: Console) -> Result<PluginCredentials, PluginError> {
    let program = exec.command.get().ok_or(PluginError::NoCommand)?;
    let mode = Mode::of(exec, console)?;
    let is_interactive = mode == Mode::Interactive;
    let spec = match exec.provide_cluster_info {
        Some(true) => json!({"interactive": is_interactive, "cluster": cluster_info(cluster)?}),
        Some(false) | None => json!({"interactive": is_interactive}),
    };
    let info = json!({"apiVersion": exec.api_version.0, "kind": "ExecCredential", "spec": spec});

    let mut command = Command::new(program);
    command.args(exec.args.iter().flatten().map(|argument| &argument.0));
    command.envs(exec.env.iter().flatten().map(|variable| (&variable.name.0, &variable.value.0)));
    command.env("KUBERNETES_EXEC_INFO", info.to_string());
    let output = run(&mut command, mode)?;
    parse_credential(program, &output)
}

/// Parses the ExecCredential that `program` has printed.
fn parse_credential(program: &str, output: &str) -> Result<PluginCredentials, PluginError> {
    // A plugin may print JSON or YAML. The parser's error could quote a secret, so invalid output counts as empty.
    let credential: Value = serde_saphyr::from_str(output).unwrap_or_default();
    let chain = status_field(&credential, "clientCertificateData");
    let key = status_field(&credential, "clientKeyData");
    let identity = match (chain, key) {
        (Some(chain), Some(key)) => Some(Identity::from_pem(chain.as_bytes(), key.as_bytes())?),
        (None, _) | (_, None) => None,
    };
    let token = status_field(&credential, "token").map(str::to_owned);
    if token.is_none() && identity.is_none() {
        return Err(PluginError::NoCredential(program.to_owned()));
    }
    let lifetime = status_field(&credential, "expirationTimestamp").and_then(time_until);
    Ok(PluginCredentials { token, identity, lifetime })
}

/// A field in the status of an ExecCredential, unless it is empty.
fn status_field<'a>(credential: &'a Value, name: &str) -> Option<&'a str> {
    let text = credential.get("status")?.get(name)?.as_str()?;
    if text.is_empty() { None } else { Some(text) }
}

/// The `spec.cluster` of an ExecCredential, for a plugin that sets `provideClusterInfo`.
fn cluster_info(cluster: &Cluster) -> Result<Value, PluginError> {
    let mut extensions = cluster.extensions.iter().flatten();
    let config = extensions.find(|entry| entry.get("name").is_some_and(|name| name == EXEC_EXTENSION));
    Ok(json!({
        "server": cluster.server.0,
        "tls-server-name": cluster.tls_server_name.get(),
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
        "certificate-authority-data": cluster.ca()?.map(|pem| BASE64.encode(pem)),
        "proxy-url": cluster.proxy_url.get(),
        "config": config.and_then(|entry| entry.get("extension")),
    }))
}

/// Uses the token stored by the `oidc` or `gcp` provider, or runs the command of the latter.
fn provider_credentials(provider: &AuthProvider) -> Result<PluginCredentials, PluginError> {
    let token = match (stored_token(provider), setting(provider, "cmd-path")) {
        (Some(token), _) => Some(token.to_owned()),
        (None, Some(program)) => run_token_command(provider, program)?,
        (None, None) => None,
    };
    let token = token.ok_or_else(|| PluginError::NoToken(provider.name.0.clone()))?;
    Ok(PluginCredentials { token: Some(token), identity: None, lifetime: None })
}

/// An entry of the provider's `config`, unless it is empty.
fn setting<'a>(provider: &'a AuthProvider, name: &str) -> Option<&'a str> {
    provider.config.as_ref()?.get(name).and_then(Text::get)
}

/// The `id-token` of `oidc`, or else the `access-token` of `gcp` if it has not expired.
fn stored_token(provider: &AuthProvider) -> Option<&str> {
    if let Some(token) = setting(provider, "id-token") {
        return Some(token);
    }
    let remaining = setting(provider, "expiry").and_then(time_until)?;
    if remaining.is_zero() { None } else { setting(provider, "access-token") }
}

/// Runs the command of `gcp`. It prints either the token, or JSON in which `token-key` locates it.
fn run_token_command(provider: &AuthProvider, program: &str) -> Result<Option<String>, PluginError> {
    let args = setting(provider, "cmd-args").unwrap_or_default().split_whitespace();
    let output = run(Command::new(program).args(args), Mode::Unattended)?;
    Ok(match setting(provider, "token-key") {
        Some(path) => json_field(&output, path),
        None => Some(output),
    })
}

/// The string at a path such as `{.credential.access_token}`.
fn json_field(json: &str, path: &str) -> Option<String> {
    let document: Value = serde_json::from_str(json).ok()?;
    // Only the simplest JSONPath is supported: keys separated by dots, within optional quotes and braces.
    let mut keys = path.trim_matches(['"', '{', '}', '$', '.']).split('.');
    let field = keys.try_fold(&document, |value, key| value.get(key))?;
    field.as_str().map(str::to_owned)
}

/// The time until an RFC 3339 timestamp, which is zero if it has passed.
fn time_until(timestamp: &str) -> Option<Duration> {
    let seconds = timestamp.parse::<jiff::Timestamp>().ok()?.as_second();
    Some(Duration::from_secs(seconds.try_into().ok()?).saturating_sub(clock::wall()))
}

/// Runs a plugin to its end, and returns its standard output.
fn run(command: &mut Command, mode: Mode) -> Result<String, PluginError> {
    let (stdin, deadline) = match mode {
        // A person may take any time to log in, and can interrupt the command.
        Mode::Interactive => (Stdio::inherit(), None),
        Mode::Unattended => (Stdio::null(), Some(clock::now() + TIMEOUT)),
    };
    let output = command.stdin(stdin).stdout(Stdio::piped()).spawn().and_then(|mut child| {
        let output = collect_output(&mut child, deadline);
        // Neither has an effect if the plugin has exited.
        let _ = child.kill();
        let _ = child.wait();
        output
    });
    output.map_err(|reason| PluginError::Failed { program: command.get_program().to_owned(), reason })
}

/// Polls the child until it exits, its output is too long, or `deadline` passes.
fn collect_output(child: &mut Child, deadline: Option<Instant>) -> io::Result<String> {
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    // Reads must not block, so that the deadline applies to a plugin that prints nothing.
    rustix::io::ioctl_fionbio(&stdout, true)?;
    let mut stdout = stdout.take(MAX_OUTPUT_BYTES + 1);
    let mut output = Vec::new();
    loop {
        // The status is taken before the read, so that the output is complete if the plugin has exited.
        let status = child.try_wait()?;
        if let Err(error) = stdout.read_to_end(&mut output)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            return Err(error);
        }

        if stdout.limit() == 0 {
            return Err(io::Error::other(format!("its output exceeds the size limit of {MAX_OUTPUT_BYTES} bytes")));
        }
        if let Some(status) = status {
            if !status.success() {
                return Err(io::Error::other(status.to_string()));
            }
            return Ok(String::from_utf8_lossy(&output).into_owned());
        }
        if deadline.is_some_and(|deadline| clock::now() >= deadline) {
            return Err(io::Error::other(format!("timed out after {TIMEOUT:?}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The token of a plugin that returns whether it was told that it may prompt.
    fn token(interactive_mode: &str, console: Console) -> Result<String, PluginError> {
        let script = r#"case $KUBERNETES_EXEC_INFO in *'"interactive":true'*) t=prompted;; *) t=unattended;; esac
                        echo "status: {token: $t}""#;
        let plugin = json!({"command": "sh", "args": ["-c", script], "interactiveMode": interactive_mode});
        let credentials = exec_credentials(&serde_json::from_value(plugin).unwrap(), &Cluster::default(), console)?;
        Ok(credentials.token.unwrap())
    }

    #[test]
    fn a_plugin_prompts_only_on_a_terminal_and_if_its_mode_allows() {
        let tokens = |console| ["", "IfAvailable", "Never"].map(|mode| token(mode, console).unwrap());
        assert_eq!(tokens(Console::Terminal), ["prompted", "prompted", "unattended"]);
        assert_eq!(tokens(Console::Redirected), ["unattended"; 3]);
        assert_eq!(tokens(Console::None), ["unattended"; 3]);
    }

    #[test]
    fn a_command_refuses_a_plugin_that_must_prompt_if_there_is_no_terminal() {
        assert_eq!(token("Always", Console::Terminal).unwrap(), "prompted");
        assert_eq!(token("Always", Console::None).unwrap(), "unattended");
        let error = token("Always", Console::Redirected).unwrap_err();
        assert_eq!(
            error.to_string(),
            "credential plugin \"sh\" has interactiveMode Always; run the command in a terminal"
        );
    }
}
