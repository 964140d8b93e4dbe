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
pub(super) fn password(r: &mut Reader<'_>) -> Option<Password> {
    let given = r.text(&PEER_PASS);
    match (given, r.text(&PEER_PASS_FILE)) {
        (Some(_), Some(path)) => {
            let other = r.name(&PEER_PASS_FILE);
            r.refuse(&PEER_PASS, format!("conflicts with {other} {path:?}; set only one of them"))
        }
        (None, Some(path)) => {
            let subject = r.name(&PEER_PASS_FILE);
            password_in(r, &subject, "", Path::new(path))
        }
        (Some(password), None) => match password_rules(password.as_bytes()) {
            Ok(()) => {
                let secret = password.into();
                if let Some(warning) = FilePassword::invisible_characters(&secret) {
                    r.warn(&PEER_PASS, warning);
                }
                Some(Password { secret: Some(secret), file: None })
            }
            Err(wrong) => r.refuse(&PEER_PASS, wrong),
        },
        (None, None) => Some(Password::default()),
    }
}

/// Validates the password in `path`. Messages name the option as `subject` and start with `label`, which is "PEER: " or
/// empty.
pub(super) fn password_in(r: &mut Reader<'_>, subject: &str, label: &str, path: &Path) -> Option<Password> {
    let wrong = match r.facts.password_files.get(path) {
        Some(Ok(content)) => match FilePassword::parse(content.expose_secret()) {
            Ok(FilePassword { secret, trimmed }) => {
                if let Some(warning) = FilePassword::invisible_characters(&secret) {
                    r.warn_at(subject.to_owned(), format!("{label}{path:?}: {warning}"));
                } else if trimmed {
                    r.warn_at(subject.to_owned(), format!("{label}{path:?}: {}", FilePassword::TRIMMED));
                }
                return Some(Password { secret: Some(secret), file: Some(path.to_owned()) });
            }
            Err(wrong) => format!(": {wrong}"),
        },
        Some(Err(why)) => format!(" cannot be read: {why}"),
        None => " was not read".to_owned(),
    };
    r.mistake_at(subject.to_owned(), format!("{label}{path:?}{wrong}"));
    None
}
