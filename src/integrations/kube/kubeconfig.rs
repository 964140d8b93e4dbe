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

use super::tls;

/// Size limit of a kubeconfig, both as a file and with its YAML aliases expanded.
pub(super) const MAX_BYTES: u32 = 4 << 20;
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// A string field. As in Go, absent, null and empty all mean unset. It may be secret, so `Debug` hides it.
#[derive(Clone, Default, Deserialize, PartialEq, Eq)]
#[serde(from = "Option<String>")]
pub(super) struct Text(pub String);

impl From<Option<String>> for Text {
    fn from(text: Option<String>) -> Self {
        Self(text.unwrap_or_default())
    }
}

impl Text {
    pub fn get(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }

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

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Document {
    current_context: Text,
    contexts: Entries,
    clusters: Entries,
    users: Entries,
}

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

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: Text,
    user: Text,
    namespace: Text,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub server: Text,
    pub tls_server_name: Text,
    pub insecure_skip_tls_verify: Option<bool>,
    pub certificate_authority: Text,
    pub certificate_authority_data: Text,
    pub proxy_url: Text,
    pub extensions: Option<Vec<Value>>,
}

impl Cluster {
    /// The CA bundle in PEM. Blocks.
    pub fn ca(&self) -> Result<Option<Vec<u8>>, String> {
        pem("certificate-authority", &self.certificate_authority_data, &self.certificate_authority)
    }
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct User {
    pub client_certificate: Text,
    pub client_certificate_data: Text,
    pub client_key: Text,
    pub client_key_data: Text,
    pub token: Text,
    #[serde(rename = "tokenFile")]
    pub token_file: Text,
    pub username: Text,
    pub password: Text,
    #[serde(rename = "as")]
    pub as_user: Text,
    pub as_uid: Text,
    pub as_groups: Option<Vec<String>>,
    pub as_user_extra: Option<BTreeMap<String, Option<Vec<String>>>>,
    pub auth_provider: Option<AuthProvider>,
    pub exec: Option<Exec>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct AuthProvider {
    pub name: Text,
    pub config: Option<BTreeMap<String, Text>>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Exec {
    pub api_version: Text,
    pub command: Text,
    pub args: Option<Vec<Text>>,
    pub env: Option<Vec<EnvVar>>,
    pub provide_cluster_info: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct EnvVar {
    pub name: Text,
    pub value: Text,
}

/// What the current context selects, with file paths resolved.
#[derive(Clone, Debug, Default)]
pub(super) struct CurrentContext {
    pub cluster: Cluster,
    pub user: User,
    pub namespace: Text,
}

/// A parsed kubeconfig.
pub(super) struct File<'a> {
    path: &'a Path,
    documents: Vec<Document>,
}

impl<'a> File<'a> {
    pub fn parse(bytes: &[u8], path: &'a Path) -> Result<Self, String> {
        Ok(Self { path, documents: documents(&decode(bytes).ok_or("the file is neither UTF-8 nor UTF-16")?)? })
    }
}

/// Parses the content of the kubeconfig at `path`. Returns `None` if it selects no cluster.
pub(super) fn parse(bytes: &[u8], path: &Path) -> Result<Option<CurrentContext>, String> {
    select(&[File::parse(bytes, path)?], None)
}

/// Selects the `wanted` or else the current context. As in kubectl, the first file that defines a name wins.
pub(super) fn select(files: &[File<'_>], wanted: Option<&str>) -> Result<Option<CurrentContext>, String> {
    let documents = || files.iter().flat_map(|file| file.documents.iter().map(|document| (file.path, document)));
    let find = |list: fn(&Document) -> &Entries, name: &str| {
        documents().find_map(|(path, document)| {
            let entry = list(document).iter().flatten().flatten().find(|entry| entry.name.0 == name)?;
            Some((path.parent().unwrap_or(path), entry))
        })
    };
    let name = wanted.or_else(|| documents().find_map(|(_, document)| document.current_context.get()));
    let name = name.unwrap_or_default();
    let context = match find(|document| &document.contexts, name) {
        Some((_, entry)) => entry.context.clone().unwrap_or_default(),
        None if name.is_empty() => Context::default(),
        None if wanted.is_some() => {
            return Err(format!("--context {name:?} is not defined; see `kubectl config get-contexts`"));
        }
        None => return Err(format!("current-context {name:?} is not defined; add it to contexts")),
    };
    let Some((directory, entry)) = find(|document| &document.clusters, &context.cluster.0) else { return Ok(None) };
    let Some(mut cluster) = entry.cluster.as_deref().filter(|it| **it != Cluster::default()).cloned() else {
        return Ok(None);
    };
    cluster.certificate_authority.resolve_against(directory);
    let mut user = User::default();
    if let Some((directory, entry)) = find(|document| &document.users, &context.user.0) {
        user = entry.user.as_deref().cloned().unwrap_or_default();
        // A command without a slash is looked up in PATH.
        let command = user.exec.as_mut().map(|exec| &mut exec.command).filter(|command| command.0.contains('/'));
        let files = [&mut user.client_certificate, &mut user.client_key, &mut user.token_file];
        files.into_iter().chain(command).for_each(|file| file.resolve_against(directory));
    }
    Ok(Some(CurrentContext { cluster, user, namespace: context.namespace }))
}

fn documents(text: &str) -> Result<Vec<Document>, String> {
    let (mut options, mut budget) = (Options::default(), Budget::default());
    budget.max_total_scalar_bytes = MAX_BYTES as usize;
    budget.enforce_alias_anchor_ratio = false;
    options.budget = Some(budget);
    options.duplicate_keys = DuplicateKeyPolicy::LastWins;
    options.with_snippet = false;
    // The parser's message is not passed on, because it may quote a token.
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        if error.to_string().contains("ScalarBytes") {
            return format!("its YAML aliases expand beyond the size limit of {MAX_BYTES} bytes; use fewer aliases");
        }
        let line = error.location().map(|location| format!(" at line {}", location.line())).unwrap_or_default();
        format!("invalid YAML or wrong field type{line}; check the file with `kubectl config view`")
    })
}

fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        text.ok().filter(|_| rest.is_empty())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    }
}

/// The content of `FIELD-data`, or else of the file that `FIELD` names. Blocks.
pub(super) fn pem(field: &str, data: &Text, file: &Text) -> Result<Option<Vec<u8>>, String> {
    if let Some(data) = data.get() {
        let decoded = BASE64.decode(data.split_ascii_whitespace().collect::<String>());
        return decoded.map(Some).map_err(|_| format!("{field}-data is not valid base64"));
    }
    file.get().map(|path| tls::read_pem(Path::new(path)).map_err(|error| format!("{field} {error}"))).transpose()
}
