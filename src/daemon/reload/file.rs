//! Detects changes to the configuration file by comparing its content.

use std::path::{Path, PathBuf};

use secrecy::{ExposeSecret, SecretSlice};

use vipcast_runtime::files;

/// A larger file counts as unreadable; the reload then reports the size limit of configuration files.
const MAX_FILE_SIZE: u64 = 4 << 20;

/// A file with its last read and last loaded content. Content is compared because the kubelet updates a ConfigMap by
/// swapping an intermediate symlink. A change must be read twice because editors write in several steps.
#[derive(Debug)]
pub(super) struct WatchedFile {
    path: PathBuf,
    /// The content at the last poll.
    last_read: Content,
    /// The content for which a reload was last triggered.
    loaded: Content,
}

/// A file's content, which may contain passwords. `None` if it is unreadable.
type Content = Option<SecretSlice<u8>>;

impl WatchedFile {
    /// Reads the file and treats its content as loaded.
    pub(super) fn new(path: PathBuf) -> Self {
        let content = read(&path);
        Self { path, last_read: content.clone(), loaded: content }
    }

    /// Returns `true` if this read and the previous one found the same new content, and marks that content as loaded.
    pub(super) fn poll_change(&mut self) -> bool {
        let content = read(&self.path);
        let is_settled = is_same(&content, &self.last_read);
        self.last_read = content;
        let is_changed = is_settled && !is_same(&self.last_read, &self.loaded);
        if is_changed {
            self.loaded.clone_from(&self.last_read);
        }
        is_changed
    }

    /// Whether new content has been read only once so far.
    pub(super) fn is_being_written(&self) -> bool {
        !is_same(&self.last_read, &self.loaded)
    }

    /// Marks the current content as loaded.
    pub(super) fn mark_loaded(&mut self) {
        self.last_read = read(&self.path);
        self.loaded.clone_from(&self.last_read);
    }
}

fn read(path: &Path) -> Content {
    files::read(path, MAX_FILE_SIZE).ok().map(Into::into)
}

fn is_same(left: &Content, right: &Content) -> bool {
    left.as_ref().map(ExposeSecret::expose_secret) == right.as_ref().map(ExposeSecret::expose_secret)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn new_content_is_a_change_once_it_is_read_twice() {
        let dir = std::env::temp_dir().join(format!("vipcast-live-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        // Like the kubelet, write a new directory and swap a symlink to it.
        let mount = |generation: &str, content: &str| {
            fs::create_dir(dir.join(generation)).unwrap();
            fs::write(dir.join(generation).join("vipcast.yaml"), content).unwrap();
            symlink(generation, dir.join("..data_tmp")).unwrap();
            fs::rename(dir.join("..data_tmp"), dir.join("..data")).unwrap();
        };
        mount("..1", "a");
        symlink("..data/vipcast.yaml", dir.join("vipcast.yaml")).unwrap();
        let mut file = WatchedFile::new(dir.join("vipcast.yaml"));
        assert_eq!([file.poll_change(), file.poll_change()], [false, false]);

        // New content is reported once, at the second read.
        mount("..2", "b");
        assert_eq!([file.poll_change(), file.poll_change(), file.poll_change()], [false, true, false]);

        // A new file with the same content is no change.
        mount("..3", "b");
        assert_eq!([file.poll_change(), file.poll_change()], [false, false]);

        // Content that is seen only once, as in the middle of a write, is ignored.
        mount("..4", "");
        assert!(!file.poll_change());
        mount("..5", "b");
        assert_eq!([file.poll_change(), file.poll_change()], [false, false]);

        // A missing file is a change, so that the reload reports it.
        fs::remove_file(dir.join("..data")).unwrap();
        assert_eq!([file.poll_change(), file.poll_change(), file.poll_change()], [false, true, false]);

        // Content that SIGHUP has loaded is not reported again.
        mount("..6", "c");
        file.mark_loaded();
        assert_eq!([file.poll_change(), file.poll_change()], [false, false]);
        fs::remove_dir_all(&dir).unwrap();
    }
}
