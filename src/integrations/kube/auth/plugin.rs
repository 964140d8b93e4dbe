//! Credential plugins: a kubeconfig's `exec` and legacy `auth-provider`. All functions block.
//!
//! A plugin's arguments and output may be secret and never appear in errors. It inherits stderr, as in client-go.

use std::io::{self, Read as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::base::clock;
use crate::integrations::kube::kubeconfig::{AuthProvider, Cluster, Exec, Text, User};
use crate::integrations::kube::tls::Identity;

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// The cluster extension that is passed to an exec plugin.
const EXTENSION: &str = "client.authentication.k8s.io/exec";

/// What a plugin returned.
pub(super) struct Issued {
    pub token: Option<String>,
    pub identity: Option<Identity>,
    pub lifetime: Option<Duration>,
}

pub(super) const fn is_configured(user: &User) -> bool {
    user.exec.is_some() || user.auth_provider.is_some()
}

pub(super) fn exec(exec: &Exec, cluster: &Cluster) -> Result<Issued, String> {
    let program = exec.command.get().ok_or("exec has no command; set it to the credential plugin")?;
    let spec = match exec.provide_cluster_info {
        Some(true) => json!({"interactive": false, "cluster": cluster_info(cluster)?}),
        Some(false) | None => json!({"interactive": false}),
    };
    let info = json!({"apiVersion": exec.api_version.0, "kind": "ExecCredential", "spec": spec});
    let mut command = Command::new(program);
    command.args(exec.args.iter().flatten().map(|argument| &argument.0));
    command.envs(exec.env.iter().flatten().map(|variable| (&variable.name.0, &variable.value.0)));
    let output = run(command.env("KUBERNETES_EXEC_INFO", info.to_string()))?;
    let credential: Value = serde_saphyr::from_str(&output).unwrap_or_default();
    let field = |name: &str| credential.get("status")?.get(name)?.as_str().filter(|text| !text.is_empty());
    let pair = field("clientCertificateData").zip(field("clientKeyData"));
    let identity = pair.map(|(chain, key)| Identity::from_pem(chain.as_bytes(), key.as_bytes())).transpose()?;
    let token = field("token").map(str::to_owned);
    if token.is_none() && identity.is_none() {
        return Err(format!("credential plugin {program:?} printed no ExecCredential with a token or certificate"));
    }
    Ok(Issued { token, identity, lifetime: field("expirationTimestamp").and_then(time_until) })
}

fn cluster_info(cluster: &Cluster) -> Result<Value, String> {
    let mut extensions = cluster.extensions.iter().flatten();
    let config = extensions.find(|entry| entry.get("name").is_some_and(|name| name == EXTENSION));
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
pub(super) fn auth_provider(provider: &AuthProvider) -> Result<Issued, String> {
    let setting = |name: &str| provider.config.as_ref()?.get(name).and_then(Text::get);
    let is_current = setting("expiry").and_then(time_until).is_some_and(|left| !left.is_zero());
    let stored = setting("id-token").or(setting("access-token").filter(|_| is_current));
    let token = match (stored, setting("cmd-path")) {
        (None, Some(program)) => {
            let output = run(Command::new(program).args(setting("cmd-args").unwrap_or_default().split_whitespace()))?;
            setting("token-key").map_or_else(|| Some(output.clone()), |path| json_field(&output, path))
        }
        (stored, _) => stored.map(str::to_owned),
    };
    let missing = || format!("auth-provider {:?} has no token; use an exec credential plugin", provider.name.0);
    Ok(Issued { token: Some(token.ok_or_else(missing)?), identity: None, lifetime: None })
}

/// The string at a path such as `{.credential.access_token}`.
fn json_field(json: &str, path: &str) -> Option<String> {
    let document: Value = serde_json::from_str(json).ok()?;
    let mut keys = path.trim_matches(['"', '{', '}', '$', '.']).split('.');
    keys.try_fold(&document, |value, key| value.get(key))?.as_str().map(str::to_owned)
}

fn time_until(timestamp: &str) -> Option<Duration> {
    let seconds = timestamp.parse::<jiff::Timestamp>().ok()?.as_second();
    Some(Duration::from_secs(seconds.try_into().ok()?).saturating_sub(clock::wall()))
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().and_then(|mut child| {
        let output = collect_output(&mut child);
        // Neither has an effect if the plugin has exited.
        let _ = (child.kill(), child.wait());
        output
    });
    output.map_err(|error| format!("credential plugin {:?} failed: {error}", command.get_program()))
}

fn collect_output(child: &mut Child) -> io::Result<String> {
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    rustix::io::ioctl_fionbio(&stdout, true)?;
    let (mut stdout, mut output, deadline) = (stdout.take(MAX_OUTPUT_BYTES + 1), Vec::new(), clock::now() + TIMEOUT);
    loop {
        let status = child.try_wait()?;
        if let Err(error) = stdout.read_to_end(&mut output)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            return Err(error);
        }
        let failure = match status {
            _ if stdout.limit() == 0 => format!("its output exceeds the size limit of {MAX_OUTPUT_BYTES} bytes"),
            Some(status) if status.success() => return Ok(String::from_utf8_lossy(&output).into_owned()),
            Some(status) => status.to_string(),
            None if clock::now() >= deadline => format!("timed out after {TIMEOUT:?}"),
            None => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
        };
        return Err(io::Error::other(failure));
    }
}
