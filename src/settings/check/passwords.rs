//! Validates peer passwords, given inline or in a file.

use std::path::{Path, PathBuf};

use secrecy::{ExposeSecret, SecretString};

use super::reader::{Invalid, Reader, Validated};
use crate::options::{PEER_PASS, PEER_PASS_FILE};
use crate::{FilePassword, password_rules};
use vipcast_base::message::Message;

/// A peer's password, if it has one, and the file it is from.
#[derive(Default)]
pub(super) struct Password {
    pub(crate) secret: Option<SecretString>,
    pub(crate) file: Option<PathBuf>,
}

/// The password of the `--peerAddress` peer.
pub(super) fn parse_single_peer_password(reader: &mut Reader<'_>) -> Validated<Password> {
    let inline = reader.text(&PEER_PASS);
    match (inline, reader.text(&PEER_PASS_FILE)) {
        (Some(_), Some(path)) => {
            let other = reader.name(&PEER_PASS_FILE);
            reader.reject(&PEER_PASS, (format!("conflicts with {other} {path:?}"), "set only one of them"))
        }
        (None, Some(path)) => {
            let subject = reader.name(&PEER_PASS_FILE);
            parse_password_file(reader, &subject, "", Path::new(path))
        }
        (Some(password), None) => parse_inline_password(reader, password),
        (None, None) => Ok(Password::default()),
    }
}

/// Validates the value of `--peerPass`.
fn parse_inline_password(reader: &mut Reader<'_>, password: &str) -> Validated<Password> {
    if let Err(error) = password_rules(password.as_bytes()) {
        return reader.reject(&PEER_PASS, error);
    }

    let secret = SecretString::from(password);
    if let Some(warning) = FilePassword::invisible_characters(&secret) {
        reader.warn(&PEER_PASS, warning);
    }
    Ok(Password { secret: Some(secret), file: None })
}

/// Validates the password in `path`. `subject` is the option or file location that messages are about.
/// `path_label` precedes the path in their text, and is empty if `subject` already identifies the setting.
pub(super) fn parse_password_file(
    reader: &mut Reader<'_>,
    subject: &str,
    path_label: &str,
    path: &Path,
) -> Validated<Password> {
    let prefix = format!("{path_label}{path:?}");
    let parsed = match reader.facts.password_files.get(path) {
        Some(Ok(content)) => FilePassword::parse(content.expose_secret())
            .map_err(|error| Message::from(error).prefixed(format!("{prefix}: "))),
        Some(Err(reason)) => Err(format!("{prefix} cannot be read: {reason}").into()),
        None => Err(format!("{prefix} was not read").into()),
    };
    let FilePassword { secret, .. } = match parsed {
        Ok(password) => password,
        Err(error) => {
            reader.error_at(subject.to_owned(), error);
            return Err(Invalid);
        }
    };

    if let Some(warning) = FilePassword::invisible_characters(&secret) {
        reader.warn_at(subject.to_owned(), warning.prefixed(format!("{prefix}: ")));
    }
    Ok(Password { secret: Some(secret), file: Some(path.to_owned()) })
}
