//! Recognises failures that the sandbox of a systemd service causes, and names the drop-in that allows the access.
//!
//! The restrictions are read from the kernel, not from the unit, so one that a drop-in has lifted is not blamed.

use std::fmt;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

const GUIDE: &str = "docs/install/without-kubernetes.md#the-sandbox";
/// Where the guides and the Debian package install the unit.
const UNIT_FILES: [&str; 2] = ["/etc/systemd/system/vipcast.service", "/lib/systemd/system/vipcast.service"];
/// The capabilities whose absence explains a failure.
const CAPABILITIES: CapabilitySet = CapabilitySet::DAC_OVERRIDE.union(CapabilitySet::KILL).union(CapabilitySet::SETUID);
/// The kernel's limit of symbolic links in a path.
const MAX_LINKS: usize = 40;
/// How the programs that change the user begin their errors.
const USER_SWITCHERS: [&str; 4] = ["runuser:", "su:", "sudo:", "setpriv:"];

/// Something that the sandbox forbids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restriction {
    Home(PathBuf),
    Temporary(PathBuf),
    PrivateFiles,
    Signals,
    SwitchingUsers,
    Writing,
}

impl fmt::Display for Restriction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (effect, settings) = match self {
            Self::Home(directory) => (format!("hides {}", directory.display()), "ProtectHome=read-only"),
            Self::Temporary(directory) => (format!("hides {}", directory.display()), "PrivateTmp=no"),
            Self::PrivateFiles => {
                ("denies access to other users' private files".to_owned(), "CapabilityBoundingSet=CAP_DAC_OVERRIDE")
            }
            Self::Signals => ("forbids signals to other users' processes".to_owned(), "CapabilityBoundingSet=CAP_KILL"),
            Self::SwitchingUsers => (
                "forbids changing the user".to_owned(),
                "CapabilityBoundingSet=CAP_SETUID CAP_SETGID CAP_KILL and SystemCallFilter=@setuid",
            ),
            Self::Writing => ("makes the file system read-only".to_owned(), "ReadWritePaths=DIRECTORY"),
        };
        write!(f, "the systemd unit's sandbox {effect}; add a drop-in with {settings} ({GUIDE})")
    }
}

impl std::error::Error for Restriction {}

/// The restrictions of a service that runs as root.
#[derive(Debug, PartialEq, Eq)]
pub struct Sandbox {
    /// Those of [`CAPABILITIES`] that are in the bounding set.
    capabilities: CapabilitySet,
    homes: Vec<PathBuf>,
    temporaries: Vec<PathBuf>,
}

impl Sandbox {
    /// This process's sandbox. `None` outside a systemd service, and in one without restrictions.
    pub fn current() -> Option<&'static Self> {
        static CURRENT: LazyLock<Option<Sandbox>> = LazyLock::new(Sandbox::detect);
        CURRENT.as_ref()
    }

    fn detect() -> Option<Self> {
        if !is_service() || !rustix::process::geteuid().is_root() {
            return None;
        }
        let bounded = CAPABILITIES.iter().filter(|capability| capability_is_in_bounding_set(*capability) != Ok(false));
        let mounts = fs::read("/proc/self/mountinfo").ok()?;
        Self::parse(bounded.collect(), &String::from_utf8_lossy(&mounts))
    }

    fn parse(capabilities: CapabilitySet, mounts: &str) -> Option<Self> {
        let mut sandbox = Self { capabilities, homes: Vec::new(), temporaries: Vec::new() };
        for line in mounts.lines() {
            let mut fields = line.split(' ').skip(3);
            let (Some(source), Some(target)) = (fields.next(), fields.next()) else { continue };
            // With OSTree, the directories are /var/home and /var/roothome.
            let is_home = target.ends_with("home") || ["/root", "/run/user"].contains(&target);
            if is_home && source.ends_with("/inaccessible/dir") {
                sandbox.homes.push(target.into());
            } else if source.contains("/systemd-private-") {
                sandbox.temporaries.push(target.into());
            }
        }
        let hides_files = !sandbox.homes.is_empty() || !sandbox.temporaries.is_empty();
        let is_restricted = hides_files || sandbox.lacks(CAPABILITIES);
        is_restricted.then_some(sandbox)
    }

    const fn lacks(&self, capabilities: CapabilitySet) -> bool {
        !self.capabilities.contains(capabilities)
    }

    /// The restriction that hides `path`, or the target of a symbolic link in it.
    pub fn hiding(&self, path: &Path) -> Option<Restriction> {
        let path = resolve_links(path);
        let containing = |directories: &[PathBuf]| directories.iter().find(|other| path.starts_with(other)).cloned();
        let home = containing(&self.homes).map(Restriction::Home);
        home.or_else(|| containing(&self.temporaries).map(Restriction::Temporary))
    }

    /// The restriction that has caused this error of an access to `path`.
    pub fn explain_access(&self, path: &Path, error: ErrorKind) -> Option<Restriction> {
        match error {
            ErrorKind::NotFound => self.hiding(path),
            ErrorKind::PermissionDenied => self.hiding(path).or_else(|| self.private_files()),
            _ => None,
        }
    }

    fn private_files(&self) -> Option<Restriction> {
        self.lacks(CapabilitySet::DAC_OVERRIDE).then_some(Restriction::PrivateFiles)
    }

    /// The restriction that keeps root from running a file that only other users may execute.
    pub fn forbidding_execution(&self, file: &Metadata) -> Option<Restriction> {
        let mut groups = rustix::process::getgroups().unwrap_or_default();
        groups.push(rustix::process::getegid());
        let is_in_group = groups.iter().any(|group| group.as_raw() == file.gid());
        let execute_bit = match (file.uid(), is_in_group) {
            (0, _) => 0o100,
            (_, true) => 0o010,
            (_, false) => 0o001,
        };
        if file.mode() & execute_bit == 0 { self.private_files() } else { None }
    }

    /// Advice for a command that has failed with this output. It never quotes the output, which may contain secrets.
    pub fn explain_command(&self, output: &str) -> String {
        match self.restriction_in(output) {
            Some(restriction) => restriction.to_string(),
            // Scripts often discard the errors of their commands.
            None => format!("if it succeeds in root's shell, the systemd unit's sandbox needs a drop-in ({GUIDE})"),
        }
    }

    fn restriction_in(&self, output: &str) -> Option<Restriction> {
        output.lines().find_map(|line| {
            let mut paths = line.split([' ', ':', '\'', '"']).filter(|word| word.starts_with('/'));
            let mut hidden = || paths.find_map(|path| self.hiding(Path::new(path)));
            if line.contains("Operation not permitted") {
                if USER_SWITCHERS.iter().any(|prefix| line.starts_with(prefix)) {
                    return Some(Restriction::SwitchingUsers);
                }
                self.lacks(CapabilitySet::KILL).then_some(Restriction::Signals)
            } else if line.contains("Permission denied") {
                hidden().or_else(|| self.private_files())
            } else if line.contains("No such file") {
                hidden()
            } else {
                line.contains("Read-only file system").then_some(Restriction::Writing)
            }
        })
    }
}

/// Whether systemd has started this process or one of its ancestors.
fn is_service() -> bool {
    #[expect(clippy::disallowed_methods, reason = "systemd sets this variable; it is not a vipcast option")]
    let invocation = std::env::var_os("INVOCATION_ID");
    invocation.is_some()
}

/// Whether this host has the unit, and systemd has not started this process.
pub fn is_outside_installed_unit() -> bool {
    !is_service() && UNIT_FILES.iter().any(|unit| Path::new(unit).exists())
}

/// Replaces the error of an access to `path` by its cause, if that is the sandbox.
pub fn explain(path: &Path, error: io::Error) -> io::Error {
    match Sandbox::current().and_then(|sandbox| sandbox.explain_access(path, error.kind())) {
        Some(restriction) => io::Error::new(ErrorKind::PermissionDenied, restriction),
        None => error,
    }
}

/// Follows symbolic links as far as they are visible. `fs::canonicalize` fails if the target is hidden.
fn resolve_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let resolved = path.ancestors().find_map(|link| {
            let target = link.parent()?.join(fs::read_link(link).ok()?);
            Some(target.components().chain(path.strip_prefix(link).ok()?.components()).collect::<PathBuf>())
        });
        let Some(resolved) = resolved else { break };
        path = resolved;
    }
    // The part that is visible may contain "..".
    let canonical = path.ancestors().find_map(|start| {
        let rest = path.strip_prefix(start).ok()?;
        Some(start.canonicalize().ok()?.join(rest))
    });
    canonical.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::Restriction::{Home, PrivateFiles, Signals, SwitchingUsers, Temporary, Writing};
    use super::*;

    const UNIT_CAPABILITIES: CapabilitySet = CapabilitySet::empty();
    const ALL_CAPABILITIES: CapabilitySet = CapabilitySet::all();
    const UNIT_MOUNTS: &str = "\
91 60 254:0 / / ro,nosuid shared:50 - ext4 /dev/vda rw
92 91 0:25 /systemd/inaccessible/dir /home ro,nosuid shared:51 - tmpfs tmpfs rw
93 91 0:25 /systemd/inaccessible/dir /root ro,nosuid shared:52 - tmpfs tmpfs rw
94 91 0:25 /systemd/inaccessible/dir /usr/lib/modules ro,nosuid shared:53 - tmpfs tmpfs rw
95 91 254:0 /var/tmp/systemd-private-0f-vipcast.service-Ab/tmp /var/tmp rw shared:54 - ext4 /dev/vda rw
";

    fn unit() -> Sandbox {
        Sandbox::parse(UNIT_CAPABILITIES, UNIT_MOUNTS).unwrap()
    }

    #[test]
    fn a_service_without_restrictions_has_no_sandbox() {
        assert_eq!(Sandbox::parse(ALL_CAPABILITIES, "60 1 254:1 / /home rw - ext4 /dev/vdb rw\n"), None);
    }

    #[test]
    fn only_the_errors_that_the_sandbox_causes_are_explained() {
        use ErrorKind::{IsADirectory, NotFound, PermissionDenied};
        for (path, error, expected) in [
            ("/root/.kube/config", PermissionDenied, Some(Home("/root".into()))),
            ("/etc/../root/.kube/config", NotFound, Some(Home("/root".into()))),
            ("/var/tmp/vipcast.yaml", NotFound, Some(Temporary("/var/tmp".into()))),
            ("/etc/etcd/client.key", PermissionDenied, Some(PrivateFiles)),
            ("/etc/etcd/client.key", NotFound, None),
            ("/rootfs/config", NotFound, None),
            ("/usr/lib/modules/x", NotFound, None),
            ("/root", IsADirectory, None),
        ] {
            assert_eq!(unit().explain_access(Path::new(path), error), expected, "{path} {error}");
        }
    }

    #[test]
    fn a_link_to_a_hidden_file_is_followed() {
        let link = std::env::temp_dir().join(format!("vipcast-sandbox-{}", std::process::id()));
        std::os::unix::fs::symlink("/root/no-such-directory", &link).unwrap();
        let restriction = unit().hiding(&link.join("config"));
        fs::remove_file(&link).unwrap();
        assert_eq!(restriction, Some(Home("/root".into())));
    }

    #[test]
    fn the_output_of_a_command_selects_the_drop_in() {
        for (output, expected) in [
            ("haproxy(71): Operation not permitted\nhaproxy: no process found", Some(Signals)),
            ("runuser: cannot set groups: Operation not permitted", Some(SwitchingUsers)),
            ("sh: 0: cannot open /root/check.sh: Permission denied", Some(Home("/root".into()))),
            ("cat: /var/tmp/state: No such file or directory", Some(Temporary("/var/tmp".into()))),
            ("cat: /var/lib/postgresql/state: Permission denied", Some(PrivateFiles)),
            ("touch: cannot touch '/var/log/check': Read-only file system", Some(Writing)),
            ("cat: /etc/state: No such file or directory", None),
            ("haproxy: no process found", None),
            ("", None),
        ] {
            assert_eq!(unit().restriction_in(output), expected, "{output}");
        }
    }

    #[test]
    fn a_lifted_restriction_is_not_blamed() {
        let sandbox = Sandbox::parse(ALL_CAPABILITIES, UNIT_MOUNTS).unwrap();
        assert_eq!(sandbox.explain_access(Path::new("/etc/key"), ErrorKind::PermissionDenied), None);
        assert_eq!(sandbox.restriction_in("kill: Operation not permitted"), None);
    }

    #[test]
    fn the_advice_for_a_command_never_quotes_its_output() {
        for output in ["token=s3cret", "cat: /root/s3cret: Permission denied", "s3cret: Read-only file system"] {
            let advice = unit().explain_command(output);
            assert!(advice.contains(GUIDE) && !advice.contains("s3cret"), "{advice}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn root_may_run_a_file_only_with_the_execute_bit_of_its_class() {
        use std::os::unix::fs::{PermissionsExt as _, chown};
        for (user, group, bit) in [(0, 4321, 0o100), (4321, 0, 0o010), (4321, 4321, 0o001)] {
            let restrictions = crate::files::testing::with_file(b"", |path| {
                chown(path, Some(user), Some(group)).unwrap();
                [bit, 0o111 ^ bit].map(|mode| {
                    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
                    unit().forbidding_execution(&fs::metadata(path).unwrap())
                })
            });
            assert_eq!(restrictions, [None, Some(PrivateFiles)], "{user}:{group}");
        }
    }
}
