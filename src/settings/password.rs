//! Validates TCP-MD5 passwords, and extracts them from password files.

use std::path::PathBuf;

use secrecy::{ExposeSecret as _, SecretString};

use super::RawConfig;
use super::finding::split_fixed_text;
use super::items::{self, Scope};
use super::option_keys::Setting;
use super::options::{BGP_PEER_OPTIONS, METAL_KEY_FILE, PEER_PASS_FILE, PROVIDER_CONFIG};
use super::scalar::BYTE_ORDER_MARK;
use vipcast_base::message::Message;

/// The longest TCP-MD5 key that Linux accepts (`TCP_MD5SIG_MAXKEYLEN`), in bytes.
const MAX_KEY_LENGTH: usize = 80;

/// Why a password cannot be a TCP-MD5 key. The message never quotes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    #[error("the password contains a NUL byte")]
    Nul,
    #[error("the password has {0} bytes; the TCP-MD5 limit is {MAX_KEY_LENGTH}")]
    TooLong(usize),
    #[error("the password is empty; expected 1 to {MAX_KEY_LENGTH} bytes")]
    Empty,
    #[error("the password is not UTF-8")]
    NotUtf8,
}

impl From<PasswordError> for Message {
    fn from(error: PasswordError) -> Self {
        split_fixed_text(&error.to_string())
    }
}

/// Validates a TCP-MD5 key. Empty means no key.
pub fn password_rules(bytes: &[u8]) -> Result<(), PasswordError> {
    if bytes.contains(&0) {
        return Err(PasswordError::Nul);
    }
    if bytes.len() > MAX_KEY_LENGTH {
        return Err(PasswordError::TooLong(bytes.len()));
    }
    Ok(())
}

/// A password read from a file.
#[derive(Clone, Debug)]
pub struct FilePassword {
    /// The password, 1 to 80 bytes without NUL.
    pub secret: SecretString,
    /// Whether a trailing line break, which `echo` and most editors add, was removed.
    pub trimmed: bool,
}

impl FilePassword {
    /// The notice that goes with [`Self::trimmed`].
    pub const TRIMMED: &'static str = "the trailing line break is not part of the password";

    /// A warning if the password contains characters that an editor adds but does not display.
    pub fn invisible_characters(password: &SecretString) -> Option<Message> {
        let text = password.expose_secret();
        let line = text.trim_matches([BYTE_ORDER_MARK, '\r', '\n']);

        let mut extras = Vec::new();
        if text.starts_with(BYTE_ORDER_MARK) {
            extras.push("a byte order mark (BOM)");
        }
        if line.starts_with(char::is_whitespace) {
            extras.push("leading whitespace");
        }
        if line.ends_with(char::is_whitespace) {
            extras.push("trailing whitespace");
        }
        if text.contains(['\r', '\n']) {
            extras.push("a blank line or extra line break");
        }
        if extras.is_empty() {
            return None;
        }

        let remedy = "remove the extra characters unless the router's password includes them too";
        Some(Message::new(format!("the password includes {}", extras.join(" and ")), remedy))
    }

    /// Reads the content of a file; one line break at its end is not part of the password.
    pub fn parse(content: &[u8]) -> Result<Self, PasswordError> {
        let line = content.strip_suffix(b"\r\n").or_else(|| content.strip_suffix(b"\n"));
        let bytes = line.unwrap_or(content);
        password_rules(bytes)?;
        match std::str::from_utf8(bytes) {
            Ok("") => Err(PasswordError::Empty),
            Ok(password) => Ok(Self { secret: password.into(), trimmed: line.is_some() }),
            Err(_) => Err(PasswordError::NotUtf8),
        }
    }
}

/// The configured password and token files, which the caller reads for validation.
#[must_use]
pub fn password_files(raw: &RawConfig) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for spec in [&PEER_PASS_FILE, &METAL_KEY_FILE, &PROVIDER_CONFIG] {
        let path = raw.get(spec).text;
        if !path.is_empty() {
            paths.push(PathBuf::from(path));
        }
    }

    // Validation reports the invalid items.
    let (items, _errors) = items::parse(raw.get(&BGP_PEER_OPTIONS).text, Scope::Peers);
    for setting in items.into_iter().flat_map(|item| item.settings.into_values()) {
        if let Setting::PasswordFile(path) = setting {
            paths.push(path);
        }
    }

    if let Some(file) = raw.file() {
        paths.extend(file.password_files());
    }
    paths
}
