//! Validates peer passwords, given inline or in a file.

use std::path::{Path, PathBuf};

use secrecy::{ExposeSecret, SecretString};

use super::reader::Reader;
use crate::settings::options::{PEER_PASS, PEER_PASS_FILE};
use crate::settings::{FilePassword, password_rules};

/// A peer's password, if it has one, and the file it is from.
#[derive(Default)]
pub(super) struct Password {
    pub secret: Option<SecretString>,
    pub file: Option<PathBuf>,
}

/// The password of the `--peerAddress` peer, or `None` on error.
pub(super) fn password(reader: &mut Reader<'_>) -> Option<Password> {
    let given = reader.text(&PEER_PASS);
    match (given, reader.text(&PEER_PASS_FILE)) {
        (Some(_), Some(path)) => {
            let other = reader.name(&PEER_PASS_FILE);
            reader.reject(&PEER_PASS, format!("conflicts with {other} {path:?}; set only one of them"))
        }
        (None, Some(path)) => {
            let subject = reader.name(&PEER_PASS_FILE);
            password_in(reader, &subject, "", Path::new(path))
        }
        (Some(password), None) => inline_password(reader, password),
        (None, None) => Some(Password::default()),
    }
}

/// Validates the value of `--peerPass`.
fn inline_password(reader: &mut Reader<'_>, password: &str) -> Option<Password> {
    if let Err(error) = password_rules(password.as_bytes()) {
        return reader.reject(&PEER_PASS, error);
    }

    let secret = SecretString::from(password);
    if let Some(warning) = FilePassword::invisible_characters(&secret) {
        reader.warn(&PEER_PASS, warning);
    }
    Some(Password { secret: Some(secret), file: None })
}

/// Validates the password in `path`. `subject` is the option or file location that messages are about, and `label`
/// starts their text.
pub(super) fn password_in(reader: &mut Reader<'_>, subject: &str, label: &str, path: &Path) -> Option<Password> {
    let error = match reader.facts.password_files.get(path) {
        Some(Ok(content)) => match FilePassword::parse(content.expose_secret()) {
            Ok(FilePassword { secret, trimmed }) => {
                if let Some(warning) = FilePassword::invisible_characters(&secret) {
                    reader.warn_at(subject.to_owned(), format!("{label}{path:?}: {warning}"));
                } else if trimmed {
                    reader.warn_at(subject.to_owned(), format!("{label}{path:?}: {}", FilePassword::TRIMMED));
                }
                return Some(Password { secret: Some(secret), file: Some(path.to_owned()) });
            }
            Err(error) => format!(": {error}"),
        },
        Some(Err(reason)) => format!(" cannot be read: {reason}"),
        None => " was not read".to_owned(),
    };
    reader.error_at(subject.to_owned(), format!("{label}{path:?}{error}"));
    None
}
