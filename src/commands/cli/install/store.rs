//! Replaces files atomically, and keeps every previous version outside the kubelet's folder.
//!
//! Each backup is a numbered directory. The link `unfinished` names the one from before a change whose pod has not been
//! seen to work. It becomes the link `previous` once that change has succeeded or has been undone.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::error::Error;
use super::pod::{MAX_FILE_SIZE, Pod};
use vipcast_runtime::{clock, files};

const BACKUPS: &str = "vipcast-backups";
const UNFINISHED: &str = "unfinished";
const PREVIOUS: &str = "previous";
const INDEX: &str = ".index.json";
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// An interrupted change counts as made after this time. A later failure of its pod is likely to have another cause.
const RESUME_LIMIT: Duration = Duration::from_secs(3600);

/// The content of files, or `None` for one that does not exist.
pub(super) type Files = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// The manifest, and the secrets that a change has replaced.
pub(super) struct Snapshot {
    pub(super) manifest: PathBuf,
    pub(super) files: Files,
}

impl Snapshot {
    pub(super) fn read<'a>(manifest: &Path, others: impl Iterator<Item = &'a PathBuf>) -> Result<Self, Error> {
        let mut files = Files::new();
        for path in others.cloned().chain([manifest.to_owned()]) {
            let content = read(&path)?;
            files.insert(path, content);
        }
        Ok(Self { manifest: manifest.to_owned(), files })
    }

    pub(super) fn pod(&self) -> Option<Pod> {
        Pod::from_bytes(self.files.get(&self.manifest)?.as_ref()?)
    }
}

/// Where the files of a backup belong. Each copy has the name of its original.
#[derive(Serialize, Deserialize)]
struct Index {
    manifest: PathBuf,
    /// Whether each file existed.
    files: BTreeMap<PathBuf, bool>,
}

pub(super) struct Store {
    root: PathBuf,
    backups: PathBuf,
}

impl Store {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), backups: root.join(BACKUPS) }
    }

    /// Excludes other commands until the result is dropped or the process ends.
    pub(super) fn lock(&self) -> Result<File, Error> {
        fs::create_dir_all(&self.root).map_err(Error::io("create", &self.root))?;
        let directory = File::open(&self.root).map_err(Error::io("open", &self.root))?;
        match directory.try_lock() {
            Ok(()) => Ok(directory),
            Err(TryLockError::WouldBlock) => Err(Error::Busy),
            Err(TryLockError::Error(error)) => Err(Error::io("lock", &self.root)(error)),
        }
    }

    /// Returns the name of the new backup.
    pub(super) fn save(&self, snapshot: &Snapshot) -> Result<String, Error> {
        let entries = fs::read_dir(&self.backups).into_iter().flatten().flatten();
        let last = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u64>().ok()).max();
        let name = last.unwrap_or(0).saturating_add(1).to_string();
        let directory = self.backups.join(&name);

        let mut index = Index { manifest: snapshot.manifest.clone(), files: BTreeMap::new() };
        for (path, content) in &snapshot.files {
            index.files.insert(path.clone(), content.is_some());
            if let Some(content) = content {
                let copy = directory.join(path.file_name().unwrap_or_default());
                replace(&copy, content).map_err(Error::io("write", &copy))?;
            }
        }
        let path = directory.join(INDEX);
        let json = serde_json::to_vec(&index).map_err(io::Error::from);
        json.and_then(|json| replace(&path, &json)).map_err(Error::io("write", &path))?;
        Ok(name)
    }

    /// Records that a change is about to replace the files of this backup.
    pub(super) fn begin(&self, backup: &str) -> Result<(), Error> {
        let link = self.backups.join(UNFINISHED);
        let temporary = temporary_path(&link);
        let created = remove(&temporary).and_then(|()| symlink(backup, &temporary));
        created.and_then(|()| rename(&temporary, &link)).map_err(Error::io("write", &link))
    }

    /// Ends the change that has begun, if there is one.
    pub(super) fn finish(&self) -> Result<(), Error> {
        let link = self.backups.join(UNFINISHED);
        if !link.is_symlink() {
            return Ok(());
        }
        rename(&link, &self.backups.join(PREVIOUS)).map_err(Error::io("rename", &link))
    }

    /// The files from before a change that was interrupted recently.
    pub(super) fn unfinished(&self) -> Result<Option<Snapshot>, Error> {
        if age(&self.backups.join(UNFINISHED)) > RESUME_LIMIT { Ok(None) } else { self.load(UNFINISHED) }
    }

    /// The files from before the last change, whether or not it has ended.
    pub(super) fn previous(&self) -> Result<Option<Snapshot>, Error> {
        match self.load(UNFINISHED)? {
            Some(snapshot) => Ok(Some(snapshot)),
            None => self.load(PREVIOUS),
        }
    }

    fn load(&self, link: &str) -> Result<Option<Snapshot>, Error> {
        let directory = self.backups.join(link);
        let path = directory.join(INDEX);
        let Some(json) = read(&path)? else { return Ok(None) };
        let index: Index = serde_json::from_slice(&json).map_err(io::Error::from).map_err(Error::io("read", &path))?;

        let mut files = Files::new();
        for (path, existed) in index.files {
            let copy = directory.join(path.file_name().unwrap_or_default());
            let content = existed.then(|| files::read(&copy, MAX_FILE_SIZE)).transpose();
            files.insert(path, content.map_err(Error::io("read", &copy))?);
        }
        Ok(Some(Snapshot { manifest: index.manifest, files }))
    }
}

/// `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match files::read(path, MAX_FILE_SIZE) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", path)(error)),
    }
}

/// The time since a file was written or renamed. Its modification time can be that of a copy's original.
pub(super) fn age(file: &Path) -> Duration {
    let changed = fs::metadata(file).ok().and_then(|metadata| {
        Some(Duration::new(metadata.ctime().try_into().ok()?, metadata.ctime_nsec().try_into().ok()?))
    });
    clock::wall().saturating_sub(changed.unwrap_or_default())
}

/// Writes and removes files in an order in which the manifest never names a missing one.
pub(super) fn write(manifest: &Path, files: &Files) -> Result<(), Error> {
    let mut files = Vec::from_iter(files);
    files.sort_by_key(|(path, content)| match (*path == manifest, content) {
        (false, Some(_)) => 0,
        (true, _) => 1,
        (false, None) => 2,
    });
    for (path, content) in files {
        // A write that has failed needs no undoing, which could fail too.
        if read(path)? == *content {
            continue;
        }
        match content {
            Some(content) => replace(path, content).map_err(Error::io("write", path))?,
            None => remove(path).map_err(Error::io("remove", path))?,
        }
    }
    Ok(())
}

/// Replaces a file, or the target of a link, by one that only its owner can read.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path.parent().unwrap_or(&path))?;
    let temporary = temporary_path(&path);
    remove(&temporary)?;

    let mut file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&temporary)?;
    let result = file.write_all(content).and_then(|()| file.sync_all()).and_then(|()| rename(&temporary, &path));
    if result.is_err() {
        let _ = remove(&temporary);
    }
    result
}

/// The kubelet ignores a name that starts with a dot.
fn temporary_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().display()))
}

/// A rename that outlasts a power loss.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(to.parent().unwrap_or(to))?.sync_all()
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
