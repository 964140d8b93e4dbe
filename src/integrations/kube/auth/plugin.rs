//! Credential plugins: a kubeconfig's `exec` and legacy `auth-provider`. All functions block.
//!
//! A plugin's arguments and output may be secret and never appear in errors. It inherits stderr, as in client-go.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::children::Child;
use crate::http::tls::{Identity, PemError};
use crate::kube::kubeconfig::{AuthProvider, Cluster, Console, Exec, KubeconfigError, Text, User};
use vipcast_base::time::Instant;
use vipcast_runtime::{clock, sandbox};

/// How long a plugin may run if nobody can interrupt it.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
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
pub(super) struct PluginCredentials {
    pub(crate) token: Option<String>,
    pub(crate) identity: Option<Identity>,
    /// `None` if they are valid until a server rejects them.
    pub(crate) lifetime: Option<Duration>,
}

/// Whether the kubeconfig names a credential plugin for `user`.
pub(super) const fn has_plugin(user: &User) -> bool {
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
pub(super) fn exec_credentials(
    exec: &Exec,
    cluster: &Cluster,
    console: Console,
) -> Result<PluginCredentials, PluginError> {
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
pub(super) fn provider_credentials(provider: &AuthProvider) -> Result<PluginCredentials, PluginError> {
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
    let spawned = Child::spawn(command.stdin(stdin).stdout(Stdio::piped()));
    let spawned = spawned.map_err(|error| sandbox::explain(Path::new(command.get_program()), error));
    let output = spawned.and_then(|mut child| {
        let output = collect_output(&mut child, deadline);
        child.kill();
        output
    });
    output.map_err(|reason| PluginError::Failed { program: command.get_program().to_owned(), reason })
}

/// Polls the child until it exits, its output is too long, or `deadline` passes.
fn collect_output(child: &mut Child, deadline: Option<Instant>) -> io::Result<String> {
    let stdout = child.take_stdout().ok_or(io::ErrorKind::BrokenPipe)?;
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
