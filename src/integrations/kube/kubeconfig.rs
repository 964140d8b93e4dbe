//! The kubeconfig file format, read as leniently as client-go reads it.
//!
//! The `kube` crate's loader is not used: it takes empty strings for values, rejects duplicate keys and incomplete
//! entries that are not in use, and reads files of any size.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use serde::Deserialize;
use serde_json::Value;
use serde_saphyr::{Budget, DuplicateKeyPolicy, Options};

use crate::http::tls::{self, PemError, TlsError};
use crate::http::url::UrlError;

/// Size limit of a kubeconfig, both as a file and with its YAML aliases expanded.
pub(super) const MAX_BYTES: u32 = 4 << 20;
/// Base64 as lenient as Go's decoder.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// What is wrong with a kubeconfig. No message quotes a secret.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("the file is neither UTF-8 nor UTF-16")]
    Encoding,
    #[error("invalid YAML or wrong field type{}; check the file with `kubectl config view`", at_line(*.line))]
    Syntax { line: Option<u64> },
    #[error("its YAML aliases expand beyond the size limit of {MAX_BYTES} bytes; use fewer aliases")]
    AliasExpansion,
    #[error("--context {0:?} is not defined; see `kubectl config get-contexts`")]
    UnknownContext(String),
    #[error("current-context {0:?} is not defined; add it to contexts")]
    UnknownCurrentContext(String),
    #[error("no cluster is selected; set current-context to a context whose cluster is defined")]
    NoCluster,
    #[error("{field}-data is not valid base64")]
    Base64 { field: &'static str },
    #[error("{field} {reason}")]
    File { field: &'static str, reason: TlsError },
    #[error("{field} {reason}")]
    Url { field: &'static str, reason: UrlError },
    #[error("certificate-authority: {0}")]
    Ca(PemError),
}

fn at_line(line: Option<u64>) -> String {
    line.map(|line| format!(" at line {line}")).unwrap_or_default()
}

/// A string field. As in Go, absent, null and empty all mean unset. It may be secret, so `Debug` hides it.
#[derive(Clone, Default, Deserialize, PartialEq, Eq)]
#[serde(from = "Option<String>")]
pub(super) struct Text(pub(crate) String);

impl From<Option<String>> for Text {
    fn from(text: Option<String>) -> Self {
        Self(text.unwrap_or_default())
    }
}

impl Text {
    /// The value, or `None` if the field is unset.
    pub(crate) fn get(&self) -> Option<&str> {
        if self.0.is_empty() { None } else { Some(&self.0) }
    }

    /// Treats the value as a path, and makes a relative one start at `directory`.
    fn resolve_against(&mut self, directory: &Path) {
        if let Some(path) = self.get() {
            self.0 = directory.join(path).to_string_lossy().into_owned();
        }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// One YAML document of a kubeconfig. The field names here and below are those of client-go's `clientcmd/api/v1`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Document {
    current_context: Text,
    contexts: Entries,
    clusters: Entries,
    users: Entries,
}

/// Both a list and its entries may be null.
type Entries = Option<Vec<Option<Entry>>>;

/// An entry of `contexts`, `clusters` or `users`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    name: Text,
    context: Option<Context>,
    cluster: Option<Box<Cluster>>,
    user: Option<Box<User>>,
}

/// Names the cluster and the user that belong together.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: Text,
    user: Text,
    namespace: Text,
}

/// How to reach and verify an API server.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub(crate) server: Text,
    pub(crate) tls_server_name: Text,
    pub(crate) insecure_skip_tls_verify: Option<bool>,
    pub(crate) certificate_authority: Text,
    pub(crate) certificate_authority_data: Text,
    pub(crate) proxy_url: Text,
    pub(crate) extensions: Option<Vec<Value>>,
}

impl Cluster {
    /// The CA bundle in PEM. Blocks.
    pub(crate) fn ca(&self) -> Result<Option<Vec<u8>>, KubeconfigError> {
        pem("certificate-authority", &self.certificate_authority_data, &self.certificate_authority)
    }
}

/// The credentials of a user. A `-data` field holds in base64 what its counterpart names as a file.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct User {
    pub(crate) client_certificate: Text,
    pub(crate) client_certificate_data: Text,
    pub(crate) client_key: Text,
    pub(crate) client_key_data: Text,
    pub(crate) token: Text,
    #[serde(rename = "tokenFile")]
    pub(crate) token_file: Text,
    pub(crate) username: Text,
    pub(crate) password: Text,
    #[serde(rename = "as")]
    pub(crate) as_user: Text,
    pub(crate) as_uid: Text,
    pub(crate) as_groups: Option<Vec<String>>,
    pub(crate) as_user_extra: Option<BTreeMap<String, Option<Vec<String>>>>,
    pub(crate) auth_provider: Option<AuthProvider>,
    pub(crate) exec: Option<Exec>,
}

/// A legacy authentication provider, such as `oidc` or `gcp`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct AuthProvider {
    pub(crate) name: Text,
    pub(crate) config: Option<BTreeMap<String, Text>>,
}

/// A credential plugin, which is a program that prints a token or a certificate.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Exec {
    pub(crate) api_version: Text,
    pub(crate) command: Text,
    pub(crate) args: Option<Vec<Text>>,
    pub(crate) env: Option<Vec<EnvVar>>,
    pub(crate) provide_cluster_info: Option<bool>,
    pub(crate) interactive_mode: Text,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct EnvVar {
    pub(crate) name: Text,
    pub(crate) value: Text,
}

/// What the current context selects, with file paths resolved.
#[derive(Clone, Debug, Default)]
pub(super) struct CurrentContext {
    pub(crate) cluster: Cluster,
    pub(crate) user: User,
    pub(crate) namespace: Text,
    /// Not part of the kubeconfig. A command sets it for the user's credential plugin.
    pub(crate) console: Console,
}

/// Whether a credential plugin can ask a person for input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Console {
    /// The process is the daemon.
    #[default]
    None,
    /// The process is a command whose standard input is not a terminal.
    Redirected,
    /// The process is a command whose standard input is a terminal.
    Terminal,
}

/// A parsed kubeconfig.
pub(crate) struct File<'a> {
    path: &'a Path,
    documents: Vec<Document>,
}

impl<'a> File<'a> {
    pub(crate) fn parse(text: &str, path: &'a Path) -> Result<Self, KubeconfigError> {
        Ok(Self { path, documents: parse_documents(text)? })
    }
}

/// Parses the content of the kubeconfig at `path`. Returns `None` if it selects no cluster.
pub(super) fn parse(text: &str, path: &Path) -> Result<Option<CurrentContext>, KubeconfigError> {
    select(&[File::parse(text, path)?], None)
}

/// Selects the `requested` or else the current context. As in kubectl, the first file that defines a name wins.
pub(super) fn select(files: &[File<'_>], requested: Option<&str>) -> Result<Option<CurrentContext>, KubeconfigError> {
    let mut documents = files.iter().flat_map(|file| &file.documents);
    let current_context_name = documents.find_map(|document| document.current_context.get());
    let name = requested.or(current_context_name).unwrap_or_default();
    let context = match find_entry(files, |document| &document.contexts, name) {
        Some(located) => located.entry.context.clone().unwrap_or_default(),
        // As in client-go, an empty name selects the cluster and user that have no name either.
        None if name.is_empty() => Context::default(),
        None if requested.is_some() => return Err(KubeconfigError::UnknownContext(name.to_owned())),
        None => return Err(KubeconfigError::UnknownCurrentContext(name.to_owned())),
    };

    let cluster = find_entry(files, |document| &document.clusters, &context.cluster.0);
    let Some(cluster) = cluster.and_then(LocatedEntry::into_cluster) else { return Ok(None) };
    let user = find_entry(files, |document| &document.users, &context.user.0);
    let user = user.map(LocatedEntry::into_user).unwrap_or_default();
    Ok(Some(CurrentContext { cluster, user, namespace: context.namespace, console: Console::None }))
}

/// An entry, and the directory that its paths are relative to.
struct LocatedEntry<'a> {
    entry: &'a Entry,
    directory: &'a Path,
}

impl LocatedEntry<'_> {
    /// Returns `None` if the entry sets no field.
    fn into_cluster(self) -> Option<Cluster> {
        let mut cluster = self.entry.cluster.as_deref()?.clone();
        if cluster == Cluster::default() {
            return None;
        }
        cluster.certificate_authority.resolve_against(self.directory);
        Some(cluster)
    }

    fn into_user(self) -> User {
        let mut user = self.entry.user.as_deref().cloned().unwrap_or_default();
        for file in [&mut user.client_certificate, &mut user.client_key, &mut user.token_file] {
            file.resolve_against(self.directory);
        }
        // A command without a slash is looked up in PATH.
        if let Some(exec) = &mut user.exec
            && exec.command.0.contains('/')
        {
            exec.command.resolve_against(self.directory);
        }
        user
    }
}

/// The first entry with this name in one of a document's lists.
fn find_entry<'a>(files: &'a [File<'_>], list: fn(&Document) -> &Entries, name: &str) -> Option<LocatedEntry<'a>> {
    files.iter().find_map(|file| {
        let lists = file.documents.iter().filter_map(|document| list(document).as_ref());
        // Null entries are skipped.
        let mut entries = lists.flatten().filter_map(Option::as_ref);
        let entry = entries.find(|entry| entry.name.0 == name)?;
        Some(LocatedEntry { entry, directory: file.path.parent().unwrap_or(file.path) })
    })
}

/// Parses the YAML with a limit on its expanded size. The last of duplicate keys wins.
fn parse_documents(text: &str) -> Result<Vec<Document>, KubeconfigError> {
    let mut budget = Budget::default();
    budget.max_total_scalar_bytes = MAX_BYTES as usize;
    // The size limit already bounds the expansion, so the ratio of aliases to anchors needs no limit.
    budget.enforce_alias_anchor_ratio = false;

    let mut options = Options::default();
    options.budget = Some(budget);
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    options.with_snippet = false;

    // The parser's message is not passed on, because it may quote a token.
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        // The parser's message names the budget that was exceeded. `ScalarBytes` is the one for the expanded size.
        if error.to_string().contains("ScalarBytes") {
            return KubeconfigError::AliasExpansion;
        }
        KubeconfigError::Syntax { line: error.location().map(|location| location.line()) }
    })
}

/// The content of `FIELD-data`, or else of the file that `FIELD` names. Blocks.
pub(super) fn pem(field: &'static str, data: &Text, file: &Text) -> Result<Option<Vec<u8>>, KubeconfigError> {
    if let Some(data) = data.get() {
        // YAML may wrap the value over several lines.
        let encoded: String = data.split_ascii_whitespace().collect();
        let decoded = BASE64.decode(encoded);
        return decoded.map(Some).map_err(|_| KubeconfigError::Base64 { field });
    }
    let Some(path) = file.get() else { return Ok(None) };
    tls::read_pem(Path::new(path)).map(Some).map_err(|reason| KubeconfigError::File { field, reason })
}
