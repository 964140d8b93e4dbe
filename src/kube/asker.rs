//! Asks one URL whether all is well there: a node's own API server, or whatever the operator names.
//!
//! One connection is kept and used again. What verifies the server is read anew when a check fails, and every minute:
//! certificates are renewed under a running process. Redirects are not followed.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use http::StatusCode;
use http::header::CONTENT_LENGTH;
use kube::Client;
use kube::client::Body;
use tokio::task::JoinHandle;

use super::client::{ClientOptions, Vips, http_client, server_name};
use super::connector::RESOLVES_TO_VIP;
use super::credentials::{self, Credentials, CredentialsError};
use super::fault::chain;
use super::local::{self, SERVER_NAME};
use super::tls::Trust;
use super::url::BaseUrl;
use crate::clock;
use crate::time::Instant;

/// How often files are read that did well so far.
const REFRESH: Duration = Duration::from_secs(60);
/// The longest answer that is read; of a longer one the connection is closed.
const LONGEST: u64 = 16 * 1024;

/// What to ask, and what to believe.
#[derive(Clone, Debug)]
pub struct Question {
    /// The URL, http or https; never one of `vips`.
    pub url: String,
    /// The name that the certificate must carry, and that is sent (SNI); `None`: the host of the URL.
    pub server_name: Option<String>,
    /// The file with the authority that signed the certificate.
    pub ca: Option<PathBuf>,
    /// The kubeconfig, else the service account, whose authority counts where `ca` is absent, and whose credentials
    /// are shown to a server that does not answer anybody. `None`: the authorities are the system's, and nobody is shown
    /// anything.
    pub kubeconfig: Option<PathBuf>,
    /// The VIPs of now: whoever holds them is not to be asked.
    pub vips: Vips,
}

/// Why all is not well; fragments that stand after "failed: ".
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum Trouble {
    /// The answer is another than 200, or there is none.
    #[error("{0}")]
    Failed(String),
    /// Nothing listens there.
    #[error("{0}")]
    Refused(String),
    /// It cannot be asked as it is configured.
    #[error("{0}")]
    Fault(String),
}

/// Keeps a connection to whom it asks.
#[derive(Debug)]
pub struct Asker {
    question: Question,
    asked: Option<Asked>,
    loading: Option<JoinHandle<Result<Credentials, Trouble>>>,
    /// When the files are to be read again.
    load_at: Instant,
}

/// What is asked with.
struct Asked {
    client: Client,
    material: Credentials,
    /// Whether the client shows our credentials.
    is_known: bool,
}

impl std::fmt::Debug for Asked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Asked").field("is_known", &self.is_known).finish_non_exhaustive()
    }
}

impl Asker {
    /// Nothing is read or asked yet.
    #[must_use]
    pub fn new(question: Question) -> Self {
        Self { question, asked: None, loading: None, load_at: clock::now() }
    }

    /// Asks once. Cancel-safe: a call that takes too long can be dropped.
    ///
    /// # Errors
    /// Unless the answer is 200.
    pub async fn ask(&mut self) -> Result<(), Trouble> {
        let result = self.try_ask().await;
        if result.is_err() {
            self.load_at = clock::now();
        }
        result
    }

    async fn try_ask(&mut self) -> Result<(), Trouble> {
        let reads = self.asked.is_none() || clock::now() >= self.load_at;
        if reads {
            let refreshed = self.refresh().await;
            // What was read before may still do.
            refreshed.or_else(|trouble| if self.asked.is_some() { Ok(false) } else { Err(trouble) })?;
        }
        match self.put().await {
            // A server that has a new certificate is no fault where the files know of it already.
            Err(Trouble::Fault(_)) if !reads && self.refresh().await == Ok(true) => self.put().await,
            result => result,
        }
    }

    /// Asks with what is known.
    async fn put(&mut self) -> Result<(), Trouble> {
        let Some(asked) = self.asked.as_mut() else { return Ok(()) };
        let answer = send(&asked.client, &self.question.url).await?;
        if !answer.is_refusal() {
            return answer.judge();
        }
        if !asked.is_known && asked.material.options.auth.is_some() {
            asked.client = client(asked.material.clone(), self.question.vips.clone(), true).await?;
            asked.is_known = true;
            let answer = send(&asked.client, &self.question.url).await?;
            if !answer.is_refusal() {
                return answer.judge();
            }
        }
        // Next time as anybody: credentials run out, and some servers answer everybody.
        self.asked = None;
        let hint = "let anybody read that page, or whom the kubeconfig names";
        Err(Trouble::Failed(format!("{} ({hint})", answer.status)))
    }

    /// Reads the files; makes another client if they say something else, `true`.
    async fn refresh(&mut self) -> Result<bool, Trouble> {
        let question = self.question.clone();
        let loading = self.loading.get_or_insert_with(|| tokio::spawn(load(question)));
        let loaded = loading.await;
        self.loading = None;
        let material = loaded.map_err(|error| Trouble::Failed(error.to_string()))??;
        self.load_at = clock::now() + REFRESH;
        if self.asked.as_ref().is_some_and(|asked| asked.material.fingerprint == material.fingerprint) {
            return Ok(false);
        }
        let client = client(material.clone(), self.question.vips.clone(), false).await?;
        self.asked = Some(Asked { client, material, is_known: false });
        Ok(true)
    }
}

async fn load(question: Question) -> Result<Credentials, Trouble> {
    let mut url = server(&question.url)?;
    if question.kubeconfig.is_some() && local::is_loopback_api(&question.url, url.port()) {
        let address = local::address(url.port(), local::kubernetes_addr().await.as_ref(), &question.vips);
        if address.ip() != std::net::Ipv4Addr::LOCALHOST {
            url = server(&address.to_string())?;
        }
    }
    let loaded = tokio::task::spawn_blocking(move || read_files(&question, url)).await;
    loaded.map_err(|error| Trouble::Failed(error.to_string()))?.map_err(Trouble::Fault)
}

/// Reads the CA and the kubeconfig. Blocks.
fn read_files(question: &Question, url: BaseUrl) -> Result<Credentials, String> {
    let ca = question.ca.as_deref().map(Trust::from_file).transpose().map_err(|error| {
        format!("failed to read --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) {error}")
    })?;
    let name = question.server_name.as_deref();
    let cluster = match question.kubeconfig.as_deref().map(credentials::load_cluster) {
        // No public CA issues a certificate for this name.
        Some(Err(error)) if ca.is_none() && name == Some(SERVER_NAME) => return Err(nothing(&error)),
        cluster => cluster.and_then(Result::ok),
    };
    let (cluster, fingerprint) = cluster.map(|cluster| (cluster.options, cluster.fingerprint)).unzip();
    let trust = ca.or_else(|| cluster.as_ref().map(|cluster| cluster.trust.clone())).unwrap_or(Trust::System);
    let fingerprint = credentials::hash((fingerprint, &trust, url.uri()));
    let mut options = ClientOptions::new(url, trust);
    if question.kubeconfig.is_some() && name.is_none_or(|name| name == SERVER_NAME) {
        let configured = cluster.as_ref().and_then(ClientOptions::verified_name);
        options.aliases =
            [server_name(SERVER_NAME).ok(), options.verified_name(), configured].into_iter().flatten().collect();
    }
    options.server_name = name.map(server_name).transpose()?;
    options.auth = cluster.and_then(|cluster| cluster.auth);
    Ok(Credentials { options, fingerprint })
}

/// The URL without its path.
pub(super) fn server(url: &str) -> Result<BaseUrl, Trouble> {
    BaseUrl::server(url, "https").map(BaseUrl::origin).map_err(Trouble::Fault)
}

fn parse(url: &str) -> Result<http::Uri, Trouble> {
    url.parse().map_err(|error: http::uri::InvalidUri| Trouble::Fault(format!("{url}: {error}")))
}

/// What to do where nothing says whom to believe.
fn nothing(error: &CredentialsError) -> String {
    format!(
        "failed to {error}; or say by --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) which authority \
         signed the API server's certificate, kubeadm's is /etc/kubernetes/pki/ca.crt; or turn the check off: \
         --controlPlaneHealthCheckAddress off"
    )
}

/// Made where it may block.
async fn client(material: Credentials, vips: Vips, is_known: bool) -> Result<Client, Trouble> {
    let mut options = material.options;
    options.auth.take_if(|_| !is_known);
    let made = tokio::task::spawn_blocking(move || http_client(options, vips)).await;
    let made = made.map_err(|error| Trouble::Failed(error.to_string()))?;
    made.map_err(|what| Trouble::Fault(format!("failed to make a client: {what}")))
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    /// What an API server says is wrong with it.
    details: Option<String>,
}

impl Answer {
    /// Whether it does not answer whom it does not know.
    const fn is_refusal(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    fn judge(self) -> Result<(), Trouble> {
        match self.status {
            StatusCode::OK => Ok(()),
            status if status.is_redirection() => {
                Err(Trouble::Failed(format!("{status}: redirects are not followed; name the place it leads to")))
            }
            status => Err(Trouble::Failed(match self.details {
                Some(details) => format!("{status}: {details}"),
                None => status.to_string(),
            })),
        }
    }
}

pub(super) async fn send(client: &Client, url: &str) -> Result<Answer, Trouble> {
    let target = parse(url)?;
    let path = target.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    let request = http::Request::get(path).body(Body::empty());
    let request = request.map_err(|error| Trouble::Fault(format!("{url}: {error}")))?;
    let response = client.send(request).await.map_err(|error| trouble(&error))?;
    let (status, length) = (response.status(), response.headers().get(CONTENT_LENGTH));
    let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    // What is not read to its end ends the connection.
    let body = match length.filter(|length| *length <= LONGEST) {
        Some(_) => Some(response.into_body().collect_bytes().await.map_err(|error| trouble(&error))?),
        None => None,
    };
    let details = body.and_then(|body| failed_checks(&String::from_utf8_lossy(&body)));
    Ok(Answer { status, details })
}

/// Of what an API server says about its health, what is bad.
fn failed_checks(text: &str) -> Option<String> {
    const MOST: usize = 3;
    let bad: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("[-]")).take(MOST).collect();
    (!bad.is_empty()).then(|| bad.join(", "))
}

fn trouble(error: &kube::Error) -> Trouble {
    let text = chain(error);
    let text = text.strip_prefix("ServiceError: ").unwrap_or(&text).to_owned();
    if is_refusal(error) {
        return Trouble::Refused(text);
    }
    if text.contains(RESOLVES_TO_VIP) {
        return Trouble::Fault(format!(
            "{text}: --controlPlaneHealthCheckAddress (control_plane_health_check_address)"
        ));
    }
    if text.contains("peer certificate") || text.contains("UnknownIssuer") {
        return Trouble::Fault(format!(
            "{text} (a fault of configuration: --controlPlaneHealthCheckCAPath must name the authority that signed the \
             certificate, and --controlPlaneHealthCheckServerName a name in it)"
        ));
    }
    Trouble::Failed(text)
}

/// Whether the kernel of the other side said that nobody listens.
fn is_refusal(error: &kube::Error) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests;
