//! Reads from the kernel which file each bind mount shows.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The source of each mount point, as `/proc/self/mountinfo` spells both.
///
/// A mount follows its file. The source therefore changes if the file is renamed, and gets the suffix `//deleted` if it
/// is removed or another file takes its name. A write in place changes nothing.
pub(crate) struct MountTable(BTreeMap<String, String>);

/// A mount point, and the source that it had when it was found.
pub(super) struct Mount {
    target: String,
    source: String,
}

impl MountTable {
    /// Empty if it cannot be read.
    pub(crate) fn read() -> Self {
        Self::parse(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()))
    }

    /// A later mount hides an earlier one at the same point.
    pub(super) fn parse(text: &str) -> Self {
        let mounts = text.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(3);
            let source = fields.next()?;
            Some((fields.next()?.to_owned(), source.to_owned()))
        });
        Self(mounts.collect())
    }

    /// The mount at exactly this path. Blocks.
    pub(super) fn find(&self, path: &Path) -> Option<Mount> {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let target = path.to_string_lossy().replace('\\', r"\134").replace(' ', r"\040");
        let source = self.0.get(&target)?.clone();
        Some(Mount { target, source })
    }

    /// Whether the file of `mount` has lost its name on the node since `mount` was found.
    pub(super) fn has_replaced(&self, mount: &Mount) -> bool {
        self.0.get(&mount.target).is_some_and(|source| *source != mount.source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(source: &str) -> MountTable {
        MountTable::parse(&format!(
            "1 0 0:5 / / ro - overlay overlay rw\n2 1 254:0 {source} /pod/a\\040b.conf ro - ext4 /dev/vda rw\n"
        ))
    }

    #[test]
    fn only_a_change_after_the_start_is_a_replacement() {
        let is_replaced = |before, after| {
            let mount = table(before).find(Path::new("/pod/a b.conf")).unwrap();
            table(after).has_replaced(&mount)
        };
        assert!(is_replaced("/etc/a", "/etc/a//deleted"));
        assert!(is_replaced("/etc/a", "/etc/a.bak"));
        assert!(!is_replaced("/etc/a", "/etc/a"));
        // A restart has kept the mount, so another restart would not help.
        assert!(!is_replaced("/etc/a//deleted", "/etc/a//deleted"));
    }

    #[test]
    fn a_file_in_a_mounted_directory_has_no_mount() {
        assert!(table("/etc/a").find(Path::new("/pod/other.conf")).is_none());
    }
}
