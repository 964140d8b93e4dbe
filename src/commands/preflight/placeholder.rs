//! The password `x`, which the manual passes to `vipcast manifest` in place of a stored one.

use std::path::{Path, PathBuf};

use secrecy::{ExposeSecret as _, SecretString};

use super::Check;
use crate::commands::cli::manifest::{PLACEHOLDER, SECRET_DIRECTORY, password_file_name};
use crate::daemon::reload::passwords::read_file;
use vipcast_protocols::bgp::PeerSettings;
use vipcast_settings::FilePassword;

/// Whether the options give the peer the placeholder as its password.
pub(super) fn is_used_by(peer: &PeerSettings) -> bool {
    peer.password_file.is_none() && peer.password.as_ref().is_some_and(|it| it.expose_secret() == PLACEHOLDER)
}

/// The peer as a pod would run it: with the stored password, if it has the placeholder and that file is usable.
pub(super) fn resolve(peer: &PeerSettings) -> PeerSettings {
    resolve_in(Path::new(SECRET_DIRECTORY), peer)
}

fn resolve_in(directory: &Path, peer: &PeerSettings) -> PeerSettings {
    if !is_used_by(peer) {
        return peer.clone();
    }
    // The file's name has the port only if the host does not identify the peer.
    let paths = [peer.name(), peer.host.to_string()].map(|name| directory.join(password_file_name(&name)));
    match paths.into_iter().find_map(read) {
        Some((path, secret)) => PeerSettings { password: Some(secret), password_file: Some(path), ..peer.clone() },
        None => peer.clone(),
    }
}

fn read(path: PathBuf) -> Option<(PathBuf, SecretString)> {
    let content = read_file(&path).ok()?;
    let password = FilePassword::parse(content.expose_secret()).ok()?;
    Some((path, password.secret))
}

/// The result for a peer that has ignored a connection with the placeholder.
pub(super) fn unanswered(subject: String) -> Check {
    let finding = format!("does not answer the placeholder password, and {SECRET_DIRECTORY} has no usable one for it");
    Check::unknown(subject, finding).remedy(format!(
        "store the password as `vipcast manifest pod` prints, and run this check as root; or pass it in place of \
         {PLACEHOLDER}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::PeerHost;

    #[test]
    fn only_the_placeholder_is_replaced_and_only_by_a_stored_password() {
        let directory = std::env::temp_dir().join(format!("vipcast-placeholder-{}", std::process::id()));
        std::fs::create_dir(&directory).unwrap();
        for (file, content) in [
            ("bgp-10.0.0.1", "first\n"),
            ("bgp-10.0.0.1-1179", "second"),
            ("bgp-fd00--1", "third"),
            ("bgp-10.0.0.2", ""),
        ] {
            std::fs::write(directory.join(file), content).unwrap();
        }
        for (host, port, given, expected) in [
            ("10.0.0.1", 179, Some("x"), Some("first")),
            ("10.0.0.1", 1179, Some("x"), Some("second")),
            ("fd00::1", 179, Some("x"), Some("third")),
            ("10.0.0.1", 179, Some("real"), Some("real")),
            ("10.0.0.1", 179, None, None),
            ("10.0.0.2", 179, Some("x"), Some("x")),
            ("10.0.0.3", 179, Some("x"), Some("x")),
        ] {
            let peer = PeerSettings::new(PeerHost::Address(host.parse().unwrap()), port, Some(1));
            let peer = resolve_in(&directory, &PeerSettings { password: given.map(SecretString::from), ..peer });
            assert_eq!(peer.password.as_ref().map(|it| it.expose_secret()), expected, "{host} {port}");
            assert_eq!(is_used_by(&peer), expected == Some("x"), "{host} {port}");
        }
        std::fs::remove_dir_all(directory).unwrap();
    }
}
