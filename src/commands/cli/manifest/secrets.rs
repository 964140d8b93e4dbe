//! Keeps passwords and tokens out of manifests: an option with a secret is replaced by one that names a file.
//!
//! A static pod cannot reference a Secret, so it mounts a host directory. A DaemonSet mounts a Secret at the same path.
//! In both cases vipcast reads files and picks up changes to them.

use std::collections::BTreeMap;
use std::path::Path;

use super::files::{dedicated_directory, operator_secret_files};
use super::image::Image;
use super::options::Options;
use super::{ManifestKind, option_error};
use vipcast_settings::hooks::Url;
use vipcast_settings::options::{
    BGP_PEER_OPTIONS, BGP_PEERS, GAIN_BODY, GAIN_COMMAND, GAIN_URL, HEALTH_COMMAND, Kind, LOSS_BODY, LOSS_COMMAND,
    LOSS_URL, METAL, METAL_AUTH_TOKEN, METAL_KEY, METAL_KEY_FILE, METAL_PROJECT_ID, OPTIONS, PEER_ADDRESS, PEER_PASS,
    PEER_PASS_FILE, PROVIDER_CONFIG, Spec,
};
use vipcast_settings::{ConfigErrors, with_password_file, without_passwords};

/// The directory of the secret files, on the node and in the container.
pub(in crate::commands) const SECRET_DIRECTORY: &str = "/etc/kubernetes/vipcast";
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

/// The options that were changed, and the files that replace their secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Secrets {
    /// The changes to the options, by flag.
    substitutions: BTreeMap<&'static str, Substitution>,
    /// The files that the operator must create in [`SECRET_DIRECTORY`]: a description of the content, by file name.
    pub(crate) files: BTreeMap<String, String>,
    /// The paths of the files that options already name, by file name. A DaemonSet mounts them from the same Secret.
    operator_files: BTreeMap<String, String>,
    /// The options whose secrets stay in the manifest on request.
    printed: Vec<String>,
}

impl Secrets {
    /// Extracts the secrets from the options, unless `--passwordInManifest` is set.
    ///
    /// # Errors
    /// If the peer list is invalid, or the image cannot read password files.
    pub(crate) fn extract(options: &Options<'_>) -> Result<Self, ConfigErrors> {
        let mut secrets = Self::default();
        if options.request.password_in_manifest == Some(true) {
            let with_secret = OPTIONS.iter().filter(|spec| holds_secret(options, spec));
            secrets.printed = with_secret.map(|spec| options.raw.name(spec)).collect();
            return Ok(secrets);
        }

        reject_url_credentials(options)?;

        if options.has_value(&PEER_PASS) {
            secrets.extract_peer_password(options);
        }
        if options.is_set_by_flag_or_variable(&BGP_PEERS) {
            secrets.extract_listed_passwords(options)?;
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
    fn add_password_file(&mut self, peer: &str) -> String {
        let file = password_file_name(peer);
        let path = format!("{SECRET_DIRECTORY}/{file}");
        self.files.insert(file, format!("the password of {peer}"));
        path
    }

    /// Replaces `--peerPass` by a password file, if there may be a `--peerAddress` peer to which it applies.
    fn extract_peer_password(&mut self, options: &Options<'_>) {
        self.substitutions.insert(PEER_PASS.flag, Substitution::Omit);
        let path = if options.has_value(&PEER_ADDRESS) {
            self.add_password_file(options.raw.get(&PEER_ADDRESS).text)
        } else if options.has_unread_file() || options.first_value(&PEER_ADDRESS).is_some() {
            // The configuration file can name another peer on each node.
            self.files.insert(PEER_FILE.to_owned(), "the password of --peerPass".to_owned());
            format!("{SECRET_DIRECTORY}/{PEER_FILE}")
        } else {
            // The validation warns that the option has no effect, and names the one that has.
            return;
        };
        self.substitutions.insert(PEER_PASS_FILE.flag, Substitution::Replace(path));
    }

    /// Removes the passwords from `--bgppeers`, and gives each of those peers a password file in `--bgpPeerOptions`.
    fn extract_listed_passwords(&mut self, options: &Options<'_>) -> Result<(), ConfigErrors> {
        let text = options.raw.get(&BGP_PEERS).text;
        let redacted = without_passwords(text).map_err(|errors| option_error(&BGP_PEERS, errors.join("; ")))?;
        let peers_with_password = &redacted.owners;
        if peers_with_password.is_empty() {
            return Ok(());
        }

        let mut peer_options = options.raw.get(&BGP_PEER_OPTIONS).text.to_owned();
        for peer in peers_with_password {
            let path = self.add_password_file(peer);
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
        if options.is_vipcast() {
            self.add_token_file(options, &METAL_KEY_FILE, TOKEN_FILE, "the token".to_owned());
        } else {
            let project = options.first_value(&METAL_PROJECT_ID).unwrap_or("PROJECT");
            let content = format!(r#"{{"apiKey": "TOKEN", "projectId": "{project}"}}"#);
            self.add_token_file(options, &PROVIDER_CONFIG, CLOUD_FILE, content);
        }
    }

    /// Points the option `spec` to a new file, unless the operator has set that option. `content` describes what to
    /// write to the file.
    fn add_token_file(&mut self, options: &Options<'_>, spec: &'static Spec, file: &str, content: String) {
        if options.is_set_by_flag_or_variable(spec) {
            return;
        }
        self.substitutions.insert(spec.flag, Substitution::Replace(format!("{SECRET_DIRECTORY}/{file}")));
        self.files.insert(file.to_owned(), content);
    }

    /// The notes and warnings for the operator. They contain no secrets.
    pub(crate) fn notes(&self, options: &Options<'_>) -> Vec<String> {
        let mut notes = self.instructions(options);
        if !self.files.is_empty() {
            notes.push(format!(
                "note: a script that cannot store secrets can use the image {} or --passwordInManifest, which put \
                 them in the manifest",
                Image::for_kube_vip_scripts().reference()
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

    /// Instructions for creating the files or the Secret.
    fn instructions(&self, options: &Options<'_>) -> Vec<String> {
        if self.files.is_empty() && self.operator_files.is_empty() {
            return Vec::new();
        }
        // A static pod has no Secret, and so no operator files.
        if options.request.what == ManifestKind::Pod {
            let head =
                "note: secrets are not in the manifest; write each to its file on every node before the pod starts:";
            let commands = self.install_commands("sudo install", SECRET_DIRECTORY);
            return vec![format!("{head}\n{commands}")];
        }

        let create = format!("kubectl -n {} create secret generic {OBJECT_NAME}", options.namespace());
        let operator_files: String = self.operator_files.values().map(|path| format!(" --from-file={path}")).collect();
        // The operator's own files exist already, so nothing needs to be staged.
        if self.files.is_empty() {
            let head = "note: password files are mounted from a Secret; create it before applying the manifest:";
            return vec![format!("{head} {create}{operator_files}")];
        }

        let head = "note: secrets are not in the manifest; create a Secret before applying it:";
        let commands = self.install_commands("install", STAGING_DIRECTORY);
        let create = format!("{create} --from-file={STAGING_DIRECTORY}{operator_files} && rm -r {STAGING_DIRECTORY}");
        vec![format!("{head}\n{commands}\n  {create}")]
    }

    /// The indented commands that create the files in `directory`. They read each secret from the terminal, which
    /// keeps it out of the shell's history. `install` is the program to run, with or without `sudo`.
    fn install_commands(&self, install: &str, directory: &str) -> String {
        let mut lines = vec![format!("  {install} -d -m 0700 {directory}")];
        for (file, content) in &self.files {
            lines.push(format!("  {install} -m 0600 /dev/stdin {directory}/{file}    # type {content}, Enter, Ctrl-D"));
        }
        lines.join("\n")
    }
}

/// Whether the whole value of an option is secret. The pod needs its hooks and commands, which only may hold credentials.
fn is_secret(spec: &Spec) -> bool {
    let hooks = [&GAIN_COMMAND, &GAIN_URL, &GAIN_BODY, &LOSS_COMMAND, &LOSS_URL, &LOSS_BODY, &HEALTH_COMMAND];
    spec.kind == Kind::Secret && !spec.is_one_of(&hooks)
}

/// Whether the flag or variable of an option contains a password or a token.
fn holds_secret(options: &Options<'_>, spec: &'static Spec) -> bool {
    let text = options.raw.get(spec).text;
    if text.is_empty() {
        false
    } else if spec.is_one_of(&[&BGP_PEERS]) {
        // An invalid list may have a password anywhere.
        !without_passwords(text).is_ok_and(|redacted| redacted.owners.is_empty())
    } else if spec.is_one_of(&[&GAIN_URL, &LOSS_URL]) {
        Url::parse(text).is_ok_and(|url| url.has_credentials())
    } else {
        is_secret(spec)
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
