//! Reads TCP-MD5 password files and reloads them when they change, for example when a mounted Secret is edited.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use secrecy::{ExposeSecret, SecretSlice, SecretString};

use vipcast_protocols::bgp::{PeerKey, SpeakerHandle};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::tasks::Error;
use vipcast_runtime::{files, publish};
use vipcast_settings::{Config, FilePassword};

/// The interval between reads. The content is small, and is polled because the kubelet updates a Secret by swapping an
/// intermediate symlink.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The size limit of password, token and provider files.
const MAX_FILE_SIZE: u64 = 64 << 10;

/// Why a password, token or provider file cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("file not found; a hostPath must exist and be mounted")]
    NotFound,
    #[error("it is a directory; the kubelet creates one if a hostPath without a type does not exist")]
    IsDirectory,
    #[error(transparent)]
    Io(io::Error),
}

/// Why a file yields no password.
#[derive(Debug, thiserror::Error)]
enum PasswordError {
    #[error("it cannot be read: {0}")]
    Unreadable(#[from] ReadError),
    #[error(transparent)]
    Invalid(Box<dyn std::error::Error + Send + Sync>),
}

/// Reads a password, token or provider file of at most 64 KiB.
pub(crate) fn read_file(path: &Path) -> Result<SecretSlice<u8>, ReadError> {
    let content = files::read(path, MAX_FILE_SIZE).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ReadError::NotFound,
        ErrorKind::IsADirectory => ReadError::IsDirectory,
        _ => ReadError::Io(error),
    })?;
    Ok(content.into())
}

fn read_password(path: &Path) -> Result<FilePassword, PasswordError> {
    let content = read_file(path)?;
    FilePassword::parse(content.expose_secret()).map_err(|error| PasswordError::Invalid(error.into()))
}

/// A password file, the peers that use it, and the result of the last read.
struct PasswordFile {
    path: PathBuf,
    peers: Vec<PeerKey>,
    last_read: Result<SecretString, PasswordError>,
}

/// Watches the running configuration's password files and passes changes to the speaker. Invalid content is logged once
/// and ignored.
pub(crate) async fn follow(mut running_config: publish::Receiver<Config>, speaker: SpeakerHandle) -> Result<(), Error> {
    let mut timer = Timer::new()?;
    let mut files = PasswordFiles::from_config(&running_config.get_and_update());
    loop {
        let next_poll = if files.is_empty() { None } else { Some(now() + POLL_INTERVAL) };
        tokio::select! {
            changed = running_config.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                files = PasswordFiles::from_config(&running_config.get_and_update());
                continue;
            }
            () = timer.until(next_poll) => {}
        }

        // A hung network file system must not block a runtime worker.
        let task = tokio::task::spawn_blocking(move || {
            let changes = files.poll_changes();
            (files, changes)
        });
        let Ok((polled_files, changes)) = task.await else { return Ok(()) };
        files = polled_files;
        for (peer, password) in changes {
            speaker.change_password(&peer, password);
        }
    }
}

/// All password files.
struct PasswordFiles(Vec<PasswordFile>);

impl PasswordFiles {
    /// The files of the running configuration, with the passwords read when it was built.
    fn from_config(config: &Config) -> Self {
        let mut files: BTreeMap<&Path, PasswordFile> = BTreeMap::new();
        for peer in &config.bgp.peers {
            let Some(path) = &peer.password_file else { continue };
            let Some(password) = &peer.password else { continue };
            let file = files.entry(path).or_insert_with(|| PasswordFile {
                path: path.clone(),
                peers: Vec::new(),
                last_read: Ok(password.clone()),
            });
            file.peers.push(PeerKey { host: peer.host.clone(), port: peer.port });
        }
        Self(files.into_values().collect())
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn poll_changes(&mut self) -> Vec<(PeerKey, SecretString)> {
        let mut changes = Vec::new();
        for file in &mut self.0 {
            if let Some(password) = file.poll_change() {
                changes.extend(file.peers.iter().map(|peer| (peer.clone(), password.clone())));
            }
        }
        changes
    }
}

impl PasswordFile {
    /// The new password, if the file changed and is valid.
    fn poll_change(&mut self) -> Option<SecretString> {
        let password = read_password(&self.path);
        let trimmed = password.as_ref().is_ok_and(|password| password.trimmed);
        let read = password.map(|password| password.secret);
        if is_same(&read, &self.last_read) {
            return None;
        }
        self.last_read = read;

        let path = self.path.display();
        let password = match &self.last_read {
            Ok(password) => password,
            Err(error) => {
                tracing::error!(
                    %path,
                    reason = %error,
                    event = "password_file_invalid",
                    "invalid password file; keeping the previous password until the file is fixed"
                );
                return None;
            }
        };

        if trimmed {
            tracing::info!(%path, event = "password_file_changed", "password file changed; {}", FilePassword::TRIMMED);
        } else {
            tracing::info!(%path, event = "password_file_changed", "password file changed");
        }
        if let Some(warning) = FilePassword::invisible_characters(password) {
            tracing::warn!(%path, event = "password_file_suspicious", "{warning}");
        }
        Some(password.clone())
    }
}

/// Compares two reads. Errors are compared by their text, so that a persistent one is logged only once.
fn is_same(left: &Result<SecretString, PasswordError>, right: &Result<SecretString, PasswordError>) -> bool {
    match (left, right) {
        (Ok(left), Ok(right)) => left.expose_secret() == right.expose_secret(),
        (Err(left), Err(right)) => left.to_string() == right.to_string(),
        (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("vipcast-{name}-{}", std::process::id()));
            std::fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn file(&self, name: &str) -> PathBuf {
            self.0.join(name)
        }

        /// Like the kubelet, writes a new directory and swaps a symlink to it.
        fn mount(&self, generation: &str, content: &[u8]) {
            std::fs::create_dir(self.file(generation)).unwrap();
            std::fs::write(self.file(generation).join("password"), content).unwrap();
            symlink(generation, self.file("..data_tmp")).unwrap();
            std::fs::rename(self.file("..data_tmp"), self.file("..data")).unwrap();
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    fn watched(path: PathBuf, password: &str) -> PasswordFile {
        PasswordFile { path, peers: Vec::new(), last_read: Ok(password.into()) }
    }

    fn poll_change(file: &mut PasswordFile) -> Option<String> {
        file.poll_change().map(|password| password.expose_secret().to_owned())
    }

    #[test]
    fn a_swapped_secret_is_a_change_only_if_its_password_differs() {
        let dir = Dir::new("swapped");
        dir.mount("..1", b"old\n");
        symlink("..data/password", dir.file("password")).unwrap();
        let mut file = watched(dir.file("password"), "old");
        assert_eq!(poll_change(&mut file), None);
        dir.mount("..2", b"new");
        assert_eq!(poll_change(&mut file).as_deref(), Some("new"));
        dir.mount("..3", b"new\n");
        assert_eq!(poll_change(&mut file), None);
    }

    #[test]
    fn invalid_content_keeps_the_previous_password() {
        let dir = Dir::new("none");
        let mut file = watched(dir.file("password"), "old");
        let error_text = |file: &PasswordFile| file.last_read.as_ref().unwrap_err().to_string();
        let absent = "it cannot be read: file not found; a hostPath must exist and be mounted";
        assert_eq!((poll_change(&mut file), error_text(&file)), (None, absent.to_owned()));
        let cases: [(&[u8], &str); 4] = [
            (b"\n", "the password is empty; expected 1 to 80 bytes"),
            (b"GG\0", "the password contains a NUL byte"),
            (&[b'G'; 81], "the password has 81 bytes; the TCP-MD5 limit is 80"),
            (b"G\xff", "the password is not UTF-8"),
        ];
        for (content, expected) in cases {
            std::fs::write(&file.path, content).unwrap();
            assert_eq!((poll_change(&mut file), error_text(&file)), (None, expected.to_owned()));
        }
        // The previous password is reported again. The speaker finds it unchanged and keeps the session.
        std::fs::write(&file.path, b"old").unwrap();
        assert_eq!(poll_change(&mut file).as_deref(), Some("old"));
    }

    #[test]
    fn a_new_password_goes_to_each_peer_of_its_file_and_to_no_other() {
        let dir = Dir::new("peers");
        let mut config =
            vipcast_settings::testing::config(&[("bgppeers", "10.0.0.1:1:a,10.0.0.2:1:a,10.0.0.3:1:a")], &[]);
        for (peer, name) in config.bgp.peers.iter_mut().zip(["changed", "same", "changed"]) {
            peer.password_file = Some(dir.file(name));
        }
        std::fs::write(dir.file("same"), "a").unwrap();
        std::fs::write(dir.file("changed"), "b").unwrap();
        let changes = PasswordFiles::from_config(&config).poll_changes();
        let changes = changes.iter().map(|(peer, password)| format!("{peer} {}", password.expose_secret()));
        assert_eq!(Vec::from_iter(changes), ["10.0.0.1:179 b", "10.0.0.3:179 b"]);
    }
}
