//! A file in a ConfigMap or Secret volume, updated as the kubelet does it.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use anyhow::Result;

/// A file that is a link into `..data`, which in turn links to the directory of the current generation. An update
/// swaps `..data` atomically, and never touches the path that vipcast reads.
pub(crate) struct MountedFile {
    volume: PathBuf,
    name: &'static str,
    /// The number of the directory that the next update creates.
    next_generation: Cell<u32>,
}

impl MountedFile {
    /// Creates the directory `volume` with the file `name` in it.
    pub(crate) fn mount(volume: PathBuf, name: &'static str, content: &str) -> Result<Self> {
        // Remove what an earlier scenario left.
        let _ = fs::remove_dir_all(&volume);
        fs::create_dir(&volume)?;

        let file = Self { volume, name, next_generation: Cell::new(0) };
        file.write(content)?;
        symlink(format!("..data/{name}"), file.path())?;
        Ok(file)
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.volume.join(self.name)
    }

    /// Replaces the content: writes a new generation, and points `..data` at it.
    pub(crate) fn write(&self, content: impl AsRef<[u8]>) -> Result<()> {
        let number = self.next_generation.get();
        self.next_generation.set(number + 1);
        let generation = format!("..{number}");
        fs::create_dir(self.volume.join(&generation))?;
        fs::write(self.volume.join(&generation).join(self.name), content)?;

        let link = self.volume.join("..data_tmp");
        symlink(generation, &link)?;
        fs::rename(link, self.volume.join("..data"))?;
        Ok(())
    }
}
