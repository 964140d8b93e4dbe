//! Keeps passwords and tokens out of manifests: an option with a secret is replaced by one that names a file.
//!
//! A static pod cannot reference a Secret, so it mounts a host directory. A DaemonSet mounts a Secret at the same path.
//! In both cases vipcast reads files and picks up changes to them.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use secrecy::{ExposeSecret as _, SecretString};

use super::files::{dedicated_directory, operator_secret_files};
use super::image::Image;
use super::options::Options;
use super::rbac::object_meta;
use super::{CANNOT_START, ManifestKind, option_error};
use vipcast_settings::hooks::Url;
use vipcast_settings::options::{
    BGP_PEER_OPTIONS, BGP_PEERS, GAIN_BODY, GAIN_COMMAND, GAIN_URL, HEALTH_COMMAND, Kind, LOSS_BODY, LOSS_COMMAND,
    LOSS_URL, METAL, METAL_AUTH_TOKEN, METAL_KEY, METAL_KEY_FILE, METAL_PROJECT_ID, OPTIONS, PEER_ADDRESS, PEER_PASS,
    PEER_PASS_FILE, PROVIDER_CONFIG, Spec,
};
use vipcast_settings::{ConfigErrors, with_password_file, without_passwords};

/// The directory of the secret files, on the node and in the container.
pub(in crate::commands) const SECRET_DIRECTORY: &str = "/etc/kubernetes/vipcast";
/// In place of a password or a token, this stands for the one that is already stored.
pub(in crate::commands) const PLACEHOLDER: &str = "x";
/// The name of the Secret and of its volume.
pub(super) const OBJECT_NAME: &str = "vipcast";
/// The password file of a `--peerAddress` peer that only the configuration file names.
const PEER_FILE: &str = "bgp-peer";
/// The Equinix Metal token file.
const TOKEN_FILE: &str = "metal-token";
/// The token file for kube-vip, in `--provider-config` format.
const CLOUD_FILE: &str = "metal.json";

/// The temporary directory from which the operator creates the Secret.
const STAGING_DIRECTORY: &str = "vipcast-secrets";

/// How an option is changed in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Substitution {
    /// The option is omitted.
    Omit,
    /// The value is replaced.
    Replace(String),
}

/// A file in [`SECRET_DIRECTORY`], or a key of the Secret.
#[derive(Clone, Debug)]
pub(in crate::commands::cli) struct SecretFile {
    /// What it holds, such as "the token".
    pub(crate) description: String,
    /// `None` if the options have the [`PLACEHOLDER`].
    pub(crate) content: Option<SecretString>,
}

impl SecretFile {
    fn new(description: String, secret: &str) -> Self {
        let content = if secret == PLACEHOLDER { None } else { Some(secret.into()) };
        Self { description, content }
    }
}

/// The options that were changed, and the files that replace their secrets.
#[derive(Clone, Debug, Default)]
pub(super) struct Secrets {
    /// The changes to the options, by flag.
    substitutions: BTreeMap<&'static str, Substitution>,
    /// The files that the pod reads, by name.
    pub(crate) files: BTreeMap<String, SecretFile>,
    /// The paths of the files that options already name, by file name. A DaemonSet mounts them from the same Secret.
    operator_files: BTreeMap<String, String>,
    /// The options whose secrets stay in the manifest on request.
    printed: Vec<String>,
}

impl Secrets {
    /// Extracts the secrets from the options, unless `--passwordInManifest` is set. The placeholder is no secret, and
    /// names a file in either case.
    ///
    /// # Errors
    /// If the peer list is invalid, or the image cannot read password files.
    pub(crate) fn extract(options: &Options<'_>) -> Result<Self, ConfigErrors> {
        if options.request.password_in_manifest == Some(true) {
            return Ok(Self::extract_placeholders(options));
        }
        reject_url_credentials(options)?;

        let mut secrets = Self::default();
        if options.has_value(&PEER_PASS) {
            secrets.extract_peer_password(options);
        }
        if options.is_set_by_flag_or_variable(&BGP_PEERS) {
            secrets.extract_listed_passwords(options, |_| true)?;
        }
        // So far only BGP passwords have been replaced, and kube-vip cannot read those from files.
        if !options.is_vipcast() && !secrets.substitutions.is_empty() {
            let spec = if options.is_set_by_flag_or_variable(&PEER_PASS) { &PEER_PASS } else { &BGP_PEERS };
            let text = "kube-vip reads passwords only from its environment, which would expose them in the \
                        manifest; remove them and add them manually, or set --passwordInManifest";
            return Err(option_error(spec, text));
        }

        secrets.omit_other_secrets(options);
        secrets.extract_metal_token(options);
        Ok(secrets)
    }

    /// Leaves all typed secrets in the manifest.
    fn extract_placeholders(options: &Options<'_>) -> Self {
        let mut secrets = Self::default();
        let with_secret = OPTIONS.iter().filter(|spec| holds_secret(options, spec));
        secrets.printed = with_secret.map(|spec| options.raw.name(spec)).collect();
        if !options.is_vipcast() {
            return secrets;
        }

        if options.raw.get(&PEER_PASS).text == PLACEHOLDER {
            secrets.extract_peer_password(options);
        }
        // An invalid list is passed on as it is, because it may be a template.
        let _ = secrets.extract_listed_passwords(options, |password| password == PLACEHOLDER);
        if options.raw.get(&METAL_KEY).text == PLACEHOLDER {
            secrets.substitutions.insert(METAL_KEY.flag, Substitution::Omit);
            secrets.extract_metal_token(options);
        }
        secrets
    }

    /// Omits the secret options other than the BGP password and the hooks.
    fn omit_other_secrets(&mut self, options: &Options<'_>) {
        for &spec in OPTIONS {
            if is_secret(spec) && !spec.is_one_of(&[&PEER_PASS]) && options.has_value(spec) {
                self.substitutions.insert(spec.flag, Substitution::Omit);
            }
        }
    }

    /// Adds the operator's own files to the Secret.
    ///
    /// # Errors
    /// If two files would have the same key.
    pub(crate) fn add_operator_files(&mut self, options: &Options<'_>) -> Result<(), ConfigErrors> {
        // A static pod mounts them from the node.
        if options.request.what == ManifestKind::Pod {
            return Ok(());
        }
        for file in operator_secret_files(options) {
            // Any other file is mounted from the node.
            if dedicated_directory(&file).is_none() {
                continue;
            }
            let Some(name) = Path::new(&file).file_name() else { continue };
            let key = name.to_string_lossy().into_owned();
            // A Secret stores a file under its name alone, so files from different directories can collide.
            let is_generated = self.files.contains_key(&key);
            let previous = self.operator_files.insert(key.clone(), file.clone());
            let is_taken = previous.is_some_and(|previous| previous != file);
            if is_generated || is_taken {
                let text = format!(
                    "{file:?}: the Secret {OBJECT_NAME} stores password files by name, and two files are named {key:?}; \
                     rename one"
                );
                return Err(option_error(&BGP_PEER_OPTIONS, text));
            }
        }
        Ok(())
    }

    pub(crate) fn substitution(&self, spec: &Spec) -> Option<&Substitution> {
        self.substitutions.get(spec.flag)
    }

    /// Registers a password file for `peer`, and returns its path.
    fn add_password_file(&mut self, peer: &str, password: &str) -> String {
        let file = password_file_name(peer);
        let path = format!("{SECRET_DIRECTORY}/{file}");
        self.files.insert(file, SecretFile::new(format!("the password of {peer}"), password));
        path
    }

    /// Replaces `--peerPass` by a password file, if there may be a `--peerAddress` peer to which it applies.
    fn extract_peer_password(&mut self, options: &Options<'_>) {
        self.substitutions.insert(PEER_PASS.flag, Substitution::Omit);
        let password = options.raw.get(&PEER_PASS).text;
        let path = if options.has_value(&PEER_ADDRESS) {
            self.add_password_file(options.raw.get(&PEER_ADDRESS).text, password)
        } else if options.has_unread_file() || options.first_value(&PEER_ADDRESS).is_some() {
            // The configuration file can name another peer on each node.
            self.files.insert(PEER_FILE.to_owned(), SecretFile::new("the password of --peerPass".to_owned(), password));
            format!("{SECRET_DIRECTORY}/{PEER_FILE}")
        } else {
            // The validation warns that the option has no effect, and names the one that has.
            return;
        };
        self.substitutions.insert(PEER_PASS_FILE.flag, Substitution::Replace(path));
    }

    /// Removes the passwords from `--bgppeers`, and gives each of those peers a password file in `--bgpPeerOptions`.
    fn extract_listed_passwords(
        &mut self,
        options: &Options<'_>,
        is_extracted: fn(&str) -> bool,
    ) -> Result<(), ConfigErrors> {
        let text = options.raw.get(&BGP_PEERS).text;
        let redacted =
            without_passwords(text, is_extracted).map_err(|errors| option_error(&BGP_PEERS, errors.join("; ")))?;
        if redacted.passwords.is_empty() {
            return Ok(());
        }

        let mut peer_options = options.raw.get(&BGP_PEER_OPTIONS).text.to_owned();
        for (peer, password) in &redacted.passwords {
            let path = self.add_password_file(peer, password.expose_secret());
            peer_options = with_password_file(&peer_options, peer, &path);
        }
        self.substitutions.insert(BGP_PEERS.flag, Substitution::Replace(redacted.peers));
        self.substitutions.insert(BGP_PEER_OPTIONS.flag, Substitution::Replace(peer_options));
        Ok(())
    }

    /// Moves the Equinix Metal token to a token file or, for kube-vip, a `--provider-config` file, unless that option
    /// is already set.
    fn extract_metal_token(&mut self, options: &Options<'_>) {
        if !needs_metal_token_file(options) {
            return;
        }
        let source = if options.has_value(&METAL_KEY) { &METAL_KEY } else { &METAL_AUTH_TOKEN };
        let mut file = SecretFile::new("the token".to_owned(), options.raw.get(source).text);
        if options.is_vipcast() {
            return self.add_token_file(options, &METAL_KEY_FILE, TOKEN_FILE, file);
        }
        let project = options.first_value(&METAL_PROJECT_ID);
        file.description = format!(r#"{{"apiKey": "TOKEN", "projectId": "{}"}}"#, project.unwrap_or("PROJECT"));
        if let Some(token) = &mut file.content {
            let content =
                serde_json::json!({"apiKey": token.expose_secret(), "projectId": project.unwrap_or_default()});
            *token = content.to_string().into();
        }
        self.add_token_file(options, &PROVIDER_CONFIG, CLOUD_FILE, file);
    }

    /// Points the option `spec` to a new file, unless the operator has set that option.
    fn add_token_file(&mut self, options: &Options<'_>, spec: &'static Spec, name: &str, file: SecretFile) {
        if options.is_set_by_flag_or_variable(spec) {
            return;
        }
        self.substitutions.insert(spec.flag, Substitution::Replace(format!("{SECRET_DIRECTORY}/{name}")));
        self.files.insert(name.to_owned(), file);
    }

    fn has_typed_secret(&self) -> bool {
        self.files.values().any(|file| file.content.is_some())
    }

    /// The Secret of a DaemonSet, if the options have a secret for it.
    pub(crate) fn object(&self, options: &Options<'_>) -> Option<Secret> {
        if !self.has_typed_secret() {
            return None;
        }
        let mut keys = BTreeMap::new();
        for (name, file) in &self.files {
            if let Some(content) = &file.content {
                keys.insert(name.clone(), content.expose_secret().to_owned());
            }
        }
        // The API server merges `stringData` into the existing keys. With `data`, `kubectl apply` would delete those
        // that the last manifest had, although another DaemonSet may read them.
        let metadata = object_meta(OBJECT_NAME, Some(options.namespace()));
        Some(Secret { metadata, string_data: Some(keys), ..Secret::default() })
    }

    /// The notes, warnings and errors for the operator. They contain no secrets.
    pub(crate) fn notes(&self, options: &Options<'_>) -> Vec<String> {
        let is_static = options.request.what == ManifestKind::Pod;
        let mut notes = self.instructions(options);
        if is_static && self.has_typed_secret() {
            notes.push(format!(
                "{CANNOT_START}the pod cannot start, because the secret in these options is stored nowhere; run `sudo \
                 vipcast install` with them on each node, store it as shown above and write {PLACEHOLDER} in its \
                 place, or set --passwordInManifest, as the image {} does",
                Image::for_kube_vip_scripts().reference()
            ));
        } else if self.has_typed_secret() {
            notes.push(format!(
                "note: the output includes the Secret {OBJECT_NAME}, so keep it private; {PLACEHOLDER} in place of a \
                 password or token uses the stored one instead"
            ));
        }
        if !self.printed.is_empty() {
            notes.push(format!(
                "warning: the manifest holds a secret, from {}; anybody who can read the file or the pod can see it, \
                 and --passwordInManifest=false keeps it out",
                self.printed.join(" and ")
            ));
        }
        notes
    }

    /// The files that the output does not provide.
    fn missing_files(&self, options: &Options<'_>) -> Vec<(&String, &SecretFile)> {
        let is_static = options.request.what == ManifestKind::Pod;
        self.files.iter().filter(|(_, file)| is_static || file.content.is_none()).collect()
    }

    /// Instructions for creating the files or the Secret.
    fn instructions(&self, options: &Options<'_>) -> Vec<String> {
        let files = self.missing_files(options);
        if files.is_empty() && self.operator_files.is_empty() {
            return Vec::new();
        }
        // A static pod has no Secret, and so no operator files.
        if options.request.what == ManifestKind::Pod {
            let head =
                "note: secrets are not in the manifest; write each to its file on every node before the pod starts:";
            let commands = install_commands(&files, "sudo install", SECRET_DIRECTORY);
            return vec![format!("{head}\n{commands}")];
        }

        let create = format!("kubectl -n {} create secret generic {OBJECT_NAME}", options.namespace());
        let operator_files: String = self.operator_files.values().map(|path| format!(" --from-file={path}")).collect();
        // The operator's own files exist already, so nothing needs to be staged.
        if files.is_empty() {
            let head = "note: password files are mounted from a Secret; create it before applying the manifest:";
            return vec![format!("{head} {create}{operator_files}")];
        }

        let head = "note: secrets are not in the manifest; create a Secret before applying it:";
        let commands = install_commands(&files, "install", STAGING_DIRECTORY);
        let create = format!("{create} --from-file={STAGING_DIRECTORY}{operator_files} && rm -r {STAGING_DIRECTORY}");
        vec![format!("{head}\n{commands}\n  {create}")]
    }
}

/// The indented commands that create the files in `directory`. They read each secret from the terminal, which keeps it
/// out of the shell's history. `install` is the program to run, with or without `sudo`.
fn install_commands(files: &[(&String, &SecretFile)], install: &str, directory: &str) -> String {
    let mut lines = vec![format!("  {install} -d -m 0700 {directory}")];
    for (name, SecretFile { description, .. }) in files {
        lines.push(format!("  {install} -m 0600 /dev/stdin {directory}/{name}    # type {description}, Enter, Ctrl-D"));
    }
    lines.join("\n")
}

/// Whether the whole value of an option is secret. The pod needs its hooks and commands, which only may hold credentials.
fn is_secret(spec: &Spec) -> bool {
    let hooks = [&GAIN_COMMAND, &GAIN_URL, &GAIN_BODY, &LOSS_COMMAND, &LOSS_URL, &LOSS_BODY, &HEALTH_COMMAND];
    spec.kind == Kind::Secret && !spec.is_one_of(&hooks)
}

/// Whether the flag or variable of an option contains a password or a token.
fn holds_secret(options: &Options<'_>, spec: &'static Spec) -> bool {
    let text = options.raw.get(spec).text;
    // kube-vip would use the placeholder as it is.
    let is_typed = |secret: &str| secret != PLACEHOLDER || !options.is_vipcast();
    if text.is_empty() {
        false
    } else if spec.is_one_of(&[&BGP_PEERS]) {
        // An invalid list may have a password anywhere.
        !without_passwords(text, is_typed).is_ok_and(|redacted| redacted.passwords.is_empty())
    } else if spec.is_one_of(&[&GAIN_URL, &LOSS_URL]) {
        Url::parse(text).is_ok_and(|url| url.has_credentials())
    } else {
        is_secret(spec) && is_typed(text)
    }
}

/// Whether a flag or a variable has an Equinix Metal token that the pod may use.
fn needs_metal_token_file(options: &Options<'_>) -> bool {
    if options.has_value(&METAL_KEY) {
        // The configuration file may enable Equinix Metal too.
        return options.is_on(&METAL) || options.has_config_file();
    }
    // `PACKET_AUTH_TOKEN` may be meant for other programs and has the lowest precedence, so it must not produce a file
    // that overrides the operator's.
    options.is_on(&METAL) && options.has_value(&METAL_AUTH_TOKEN) && options.first_value(&PROVIDER_CONFIG).is_none()
}

/// A hook's URL is passed on as it is, so it must not contain a login.
fn reject_url_credentials(options: &Options<'_>) -> Result<(), ConfigErrors> {
    for spec in [&GAIN_URL, &LOSS_URL] {
        if holds_secret(options, spec) {
            let text = "the URL contains credentials, which the manifest would expose; move them to \
                        --hookHeadersFile, or set --passwordInManifest";
            return Err(option_error(spec, text));
        }
    }
    Ok(())
}

/// The name of a peer's password file, which is also a valid Secret key.
pub(in crate::commands) fn password_file_name(peer: &str) -> String {
    let host = peer.trim_start_matches("unnumbered:").replace(['[', ']'], "");
    let host = host.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '-' | '_'), "-");
    format!("bgp-{host}")
}
