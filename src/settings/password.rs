//! Extracts and validates the password in a password file.

use std::path::PathBuf;

use secrecy::{ExposeSecret as _, SecretString};

use super::items::{self, Of};
use super::options::{BGP_PEER_OPTIONS, METAL_KEY_FILE, PEER_PASS_FILE, PROVIDER_CONFIG};
use super::peer::password_rules;
use super::settings::Setting;
use super::{FileWords, RawConfig};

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
    pub(crate) fn invisible_characters(password: &SecretString) -> Option<String> {
        let text = password.expose_secret();
        let line = text.trim_matches(['\u{feff}', '\r', '\n']);
        let causes = [
            (text.starts_with('\u{feff}'), "a byte order mark (BOM)"),
            (line.starts_with(char::is_whitespace), "leading whitespace"),
            (line.ends_with(char::is_whitespace), "trailing whitespace"),
            (text.contains(['\r', '\n']), "a blank line or extra line break"),
        ];
        let found: Vec<&str> = causes.into_iter().filter_map(|(found, cause)| found.then_some(cause)).collect();
        let remedy = "remove the extra characters unless the router's password includes them too";
        (!found.is_empty()).then(|| format!("the password includes {}; {remedy}", found.join(" and ")))
    }

    /// Reads the content of a file; one line break at its end is not part of the password.
    ///
    /// # Errors
    /// If the password is invalid. The text follows the file name and a colon, and never quotes the content.
    pub fn read(content: &[u8]) -> Result<Self, String> {
        let line = content.strip_suffix(b"\n").map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let bytes = line.unwrap_or(content);
        password_rules(bytes)?;
        match std::str::from_utf8(bytes) {
            Ok("") => Err("the password is empty; expected 1 to 80 bytes".to_owned()),
            Ok(password) => Ok(Self { secret: password.into(), trimmed: line.is_some() }),
            Err(_) => Err("the password is not UTF-8".to_owned()),
        }
    }
}

/// The configured password and token files, for [`super::Facts::password_files`].
#[must_use]
pub fn password_files(raw: &RawConfig) -> Vec<PathBuf> {
    let single = [&PEER_PASS_FILE, &METAL_KEY_FILE, &PROVIDER_CONFIG].map(|spec| raw.get(spec).text);
    let single = single.into_iter().filter(|path| !path.is_empty()).map(PathBuf::from);
    let (items, _) = items::parse(raw.get(&BGP_PEER_OPTIONS).text, Of::Peers);
    let listed = items.into_iter().flat_map(|item| item.settings.into_values()).filter_map(|setting| match setting {
        Setting::PasswordFile(path) => Some(path),
        _ => None,
    });
    let filed = raw.file().into_iter().flat_map(FileWords::password_files);
    single.chain(listed).chain(filed).collect()
}
