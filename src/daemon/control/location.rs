//! Where the control socket is if its configured directory is not writable, as with `readOnlyRootFilesystem: true` or
//! a hostPath under SELinux.
//!
//! Container runtimes mount a writable `/dev/shm` in every pod. Any user can create files there, so the server and the
//! client use only a directory that is private to their own user.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use rustix::process::geteuid;

use super::socket::has_listener;

/// The control socket of a Services-only instance, which may share a node with the control-plane instance.
pub(crate) const SERVICES_SOCKET: &str = "/run/vipcast/services.sock";
/// How many bytes of the hash of the configured path name the fallback socket.
const NAME_HASH_BYTES: usize = 8;
/// The mode of a directory that only its owner can enter.
pub(super) const PRIVATE_DIRECTORY_MODE: u32 = 0o700;
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// The socket that a client should connect to: the configured one, unless that is unusable and has a fallback.
pub(crate) fn find(configured: &Path) -> PathBuf {
    let fallback = fallback_path(configured);
    let has_fallback = is_private(&fallback_directory()) && fallback.exists();
    // The directory can hold a socket that the daemon may neither use nor replace.
    let uses_fallback = has_fallback && !has_listener(configured).unwrap_or(false);
    if uses_fallback { fallback } else { configured.to_owned() }
}

/// Creates the fallback directory and returns the path to bind.
pub(super) fn prepare_fallback(configured: &Path) -> io::Result<PathBuf> {
    let directory = fallback_directory();
    DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY_MODE).create(&directory)?;
    if !is_private(&directory) {
        let message = format!("{} is not private to this user; remove it", directory.display());
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    }
    Ok(fallback_path(configured))
}

fn fallback_directory() -> PathBuf {
    format!("/dev/shm/vipcast-{}", geteuid().as_raw()).into()
}

/// Named by a hash, so that different configured paths stay distinct within the length limit of socket paths.
pub(crate) fn fallback_path(configured: &Path) -> PathBuf {
    let hash = digest(&SHA256, configured.as_os_str().as_bytes());
    let name: String = hash.as_ref().iter().take(NAME_HASH_BYTES).map(|byte| format!("{byte:02x}")).collect();
    fallback_directory().join(name + ".sock")
}

/// Whether this is a real directory, not a symlink, that only the current user can access.
fn is_private(directory: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(directory) else { return false };
    let is_own = metadata.uid() == geteuid().as_raw();
    let is_closed_to_others = metadata.mode() & GROUP_AND_OTHER_BITS == 0;
    metadata.is_dir() && is_own && is_closed_to_others
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    fn each_configured_path_has_its_own_fallback() {
        assert_ne!(fallback_path(Path::new("/run/a/vipcast.sock")), fallback_path(Path::new("/run/b/vipcast.sock")));
    }

    #[test]
    fn a_shared_directory_is_not_trusted() {
        assert!(!is_private(Path::new("/tmp")));
    }

    #[test]
    fn only_a_directory_that_is_closed_to_group_and_others_is_private() {
        let directory = std::env::temp_dir().join(format!("vipcast-private-{}", std::process::id()));
        let link = directory.join("link");
        fs::create_dir(&directory).unwrap();
        symlink(&directory, &link).unwrap();
        let results = [0o770, 0o701, 0o700].map(|mode| {
            fs::set_permissions(&directory, fs::Permissions::from_mode(mode)).unwrap();
            is_private(&directory)
        });
        let is_link_private = is_private(&link);
        fs::remove_dir_all(&directory).unwrap();
        assert_eq!((results, is_link_private), ([false, false, true], false));
    }

    #[test]
    #[ignore = "needs root"]
    fn the_directory_of_another_user_is_not_private() {
        let directory = std::env::temp_dir().join(format!("vipcast-foreign-{}", std::process::id()));
        DirBuilder::new().mode(PRIVATE_DIRECTORY_MODE).create(&directory).unwrap();
        chown(&directory, Some(65534), None).unwrap();
        let result = is_private(&directory);
        fs::remove_dir(&directory).unwrap();
        assert!(!result);
    }
}
