//! Changes on disk: their backups, the wait for the pod, and the way back. A control socket stands in for the pod.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use rustix::thread::UnshareFlags;

use super::{BGP, request};
use crate::commands::cli::install::store::Files;
use crate::commands::cli::install::*;
use crate::daemon::status::document::{NodeStatus, health_state};
use crate::daemon::testing::{Dir, peer, serve_statuses, status};
use vipcast_host::namespace;

/// The directory of a node.
struct Node(Dir);

impl Node {
    /// A node with an installed pod, whose process has each of these statuses in turn.
    fn new(name: &str, statuses: Vec<NodeStatus>) -> Self {
        let node = Self(Dir::new(name));
        let socket = serve_statuses(&node.0, "s.sock", statuses);
        let flags = format!("{BGP} --peerAddress 10.77.0.1 --controlSocket {}", socket.display());
        assert_eq!(node.run(&flags, false).unwrap(), Outcome::Changed);
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.0.join(name)
    }

    fn manifest(&self) -> PathBuf {
        self.path("manifests/vip.yaml")
    }

    fn text(&self) -> String {
        fs::read_to_string(self.manifest()).unwrap()
    }

    fn store(&self) -> Store {
        Store::new(&self.0.0)
    }

    /// A request that checks the pod only once.
    fn request(&self, line: &str) -> InstallRequest {
        InstallRequest { manifest: Some(self.manifest()), timeout: Duration::from_nanos(1), ..request(line) }
    }

    fn prepare<'a>(&self, request: &'a InstallRequest, is_node_running: bool) -> Result<Installation<'a>, Error> {
        let store = self.store();
        let change = if request.is_rollback { Change::rollback(request, &store)? } else { Change::forward(request)? };
        Ok(Installation { is_node_running, ..Installation::new(request, store, change)? })
    }

    /// The command without its preflight checks and its question.
    fn run(&self, line: &str, is_node_running: bool) -> Result<Outcome, Error> {
        let request = self.request(line);
        let installation = self.prepare(&request, is_node_running)?;
        if installation.change.files.is_empty() { installation.confirm_unchanged() } else { installation.apply() }
    }

    /// Writes the files of a change, as a command does before it is interrupted.
    fn interrupt(&self, line: &str) {
        let request = self.request(line);
        let installation = self.prepare(&request, true).unwrap();
        installation.back_up().unwrap();
        store::write(&self.manifest(), &installation.change.files).unwrap();
    }
}

/// A process that is older than any manifest of a test.
fn old_process(state: &str) -> NodeStatus {
    let mut status = status(state);
    status.started.seconds_ago = 86400.0;
    status
}

fn ready() -> NodeStatus {
    old_process(health_state::HEALTHY)
}

fn unready() -> NodeStatus {
    old_process(health_state::UNHEALTHY)
}

#[test]
fn a_rollback_undoes_the_last_change_and_a_repeat_changes_nothing() {
    let node = Node::new("install-rollback", vec![ready()]);
    assert!(matches!(node.run("--rollback", false), Err(Error::NoBackup)), "the first pod must stay");
    node.run("--port 443", false).unwrap();
    let before = node.text();
    node.run("--port 8443", false).unwrap();
    assert!(node.text().contains(r#""8443""#) && node.store().unfinished().unwrap().is_none());

    for line in ["--rollback --port 443", "--rollback --image vipcast:2"] {
        assert!(matches!(node.run(line, false), Err(Error::RollbackWithOptions)), "{line}");
    }
    for expected in [Outcome::Changed, Outcome::Unchanged] {
        assert_eq!((node.run("--rollback", false).unwrap(), node.text()), (expected, before.clone()));
    }
}

#[test]
fn a_change_whose_pod_does_not_start_is_undone() {
    for (name, status) in [("install-undone", ready()), ("install-undone-unready", unready())] {
        let node = Node::new(name, vec![status]);
        let before = node.text();
        assert!(matches!(node.run("--port 443", true), Err(Error::Restored)), "{name}");
        assert_eq!(node.text(), before);
        assert!(node.store().unfinished().unwrap().is_none());
    }
}

#[test]
fn a_first_pod_that_does_not_start_is_removed_unless_there_is_no_wait() {
    let node = Node::new("install-removed", vec![unready()]);
    fs::remove_file(node.manifest()).unwrap();
    let line = format!("{BGP} --peerAddress 10.77.0.1 --controlSocket {}", node.path("s.sock").display());
    assert!(matches!(node.run(&line, true), Err(Error::Removed)));
    assert!(!node.manifest().exists());

    let request = InstallRequest { timeout: Duration::ZERO, ..node.request(&line) };
    assert_eq!(node.prepare(&request, true).unwrap().apply().unwrap(), Outcome::Changed);
}

#[test]
fn a_failed_rollback_is_undone_only_for_a_pod_that_was_ready() {
    let node = Node::new("install-rollback-ready", vec![ready()]);
    node.run("--port 8443", false).unwrap();
    assert!(matches!(node.run("--rollback", true), Err(Error::Restored)));
    assert!(node.text().contains(r#""8443""#));

    let node = Node::new("install-rollback-unready", vec![unready()]);
    node.run("--port 8443", false).unwrap();
    assert!(matches!(node.run("--rollback", true), Err(Error::RollbackStays)));
    assert!(!node.text().contains(r#""8443""#));
}

#[test]
fn a_repeat_succeeds_only_for_a_pod_that_is_ready() {
    let node = Node::new("install-repeat", vec![ready()]);
    assert_eq!(node.run("", true).unwrap(), Outcome::Unchanged);

    let just_started = status(health_state::HEALTHY);
    for (name, status) in [("install-repeat-unready", unready()), ("install-repeat-new", just_started)] {
        let node = Node::new(name, vec![status]);
        assert!(matches!(node.run("", true), Err(Error::UnchangedButNotReady(_))), "{name}");
        assert_eq!(node.run("--dry-run", true).unwrap(), Outcome::Unchanged);
    }
}

#[test]
fn an_interrupted_change_is_undone_by_its_repeat_or_by_the_next_failure() {
    for line in ["--port 443", "--port 8443"] {
        let node = Node::new("install-interrupted", vec![ready()]);
        let before = node.text();
        node.interrupt("--port 443");
        let interrupted = node.text();
        assert_eq!((node.run("--dry-run", true).unwrap(), node.text()), (Outcome::Unchanged, interrupted));

        assert!(matches!(node.run(line, true), Err(Error::Restored)), "{line}");
        assert_eq!(node.text(), before, "{line}");
    }
}

#[test]
fn a_running_node_needs_a_control_socket_for_the_wait() {
    let node = Node::new("install-no-socket", vec![ready()]);
    assert!(matches!(node.run("--controlSocket off", true), Err(Error::NoSocket)));
}

#[test]
fn the_wait_polls_until_the_sessions_of_the_previous_process_have_returned() {
    let dir = Dir::new("install-sessions");
    let with_sessions = |first, second| NodeStatus { peers: vec![peer("a", first), peer("b", second)], ..ready() };
    let previous = Process { socket: PathBuf::new(), status: with_sessions("Established", "Idle") };
    let expectation = Expectation::default().with_sessions_of(Some(&previous));
    let other_session = with_sessions("Idle", "Established");
    assert_eq!(expectation.check(&other_session), Err("the session with a has not returned".to_owned()));

    let program = Program::Vipcast(serve_statuses(&dir, "s.sock", vec![other_session, previous.status.clone()]));
    assert_eq!(program.wait(&expectation, DEFAULT_TIMEOUT).unwrap().unwrap().status, previous.status);
}

#[test]
fn a_pod_is_restarted_only_for_an_edit_that_it_cannot_reload() {
    let mut outdated = ready();
    outdated.configuration.needs_restart.push("--interface".to_owned());
    for (status, is_restarted) in [(ready(), false), (outdated, true)] {
        let node = Node::new("install-restart", vec![status]);
        let request = node.request("");
        let mut installation = node.prepare(&request, true).unwrap();
        // A missing file counts as old, so there is no wait for its reload.
        installation.change.config_file = Some(node.path("config.yaml"));
        installation.restart_for_config_file().unwrap();
        installation.is_node_running = false;
        installation.apply().unwrap();
        assert_eq!(node.text().contains("kubectl.kubernetes.io/restartedAt"), is_restarted);
    }
}

/// Gives this thread an empty `/etc` of its own, because secrets have a fixed directory.
fn isolate_secrets() {
    #[expect(deprecated, reason = "only unsharing descriptors is unsound; the replacement is an unsafe function")]
    rustix::thread::unshare(UnshareFlags::NEWNS).expect("the test needs root");
    namespace::run("mount", "--no-mtab --make-rprivate /");
    namespace::run("mount", "--no-mtab -t tmpfs tmpfs /etc");
}

#[test]
#[ignore = "needs root"]
fn a_changed_secret_restarts_a_pod_that_would_otherwise_stay() {
    let isolated = thread::spawn(|| {
        isolate_secrets();
        let node = Node::new("install-secret-restart", vec![ready()]);
        node.run("--peerPass one", false).unwrap();

        let restart = "a new pod has to show that the changed secret works";
        for (line, files, notes) in [
            ("--peerPass one", vec![], vec![]),
            ("--peerPass two", vec!["bgp-10.77.0.1", "vip.yaml"], vec![restart]),
            ("--peerPass two --port 443", vec!["bgp-10.77.0.1", "vip.yaml"], vec![]),
            ("--peerPass one --port 443", vec!["vip.yaml"], vec![]),
        ] {
            let change = Change::forward(&node.request(line)).unwrap();
            let mut names = Vec::from_iter(change.files.keys().map(|path| path.file_name().unwrap().to_str().unwrap()));
            names.sort_unstable();
            assert_eq!(names, files, "{line}");
            assert_eq!(change.notes, notes, "{line}");
            assert_eq!(change.replaces_pod(), !files.is_empty(), "{line}");
        }
    });
    isolated.join().unwrap();
}

#[test]
fn comments_in_the_manifest_survive_a_change() {
    let node = Node::new("install-comments", vec![ready()]);
    fs::write(node.manifest(), format!("# ask the network team\n{}", node.text())).unwrap();
    node.run("--port 443", false).unwrap();
    assert!(node.text().starts_with("# ask the network team\n"));
}

#[test]
fn the_options_are_validated_with_the_password_that_is_yet_to_be_written() {
    let node = Node::new("install-validate", vec![ready()]);
    let password = node.path("password");
    let mut change = Change::forward(&node.request(&format!("--peerPassFile {}", password.display()))).unwrap();
    assert!(matches!(preflight::validate(&change), Err(Error::Options(_))));
    change.files.insert(password, Some(b"Sesame".to_vec()));
    assert!(preflight::validate(&change).unwrap().is_some());
    assert!(!diff::describe(&change).contains("Sesame"));
}

#[test]
fn a_pod_may_mount_only_files_that_exist_or_will_be_written() {
    let node = Node::new("install-mounts", vec![ready()]);
    let file = node.path("ca.crt");
    let mut change = Change::forward(&node.request("")).unwrap();
    change.after.container["volumeMounts"] = serde_json::json!([{"name": "ca", "mountPath": "/ca"}]);
    change.after.frame["spec"]["volumes"] =
        serde_json::json!([{"name": "ca", "hostPath": {"path": file, "type": "File"}}]);
    assert!(matches!(preflight::check_mounts(&change), Err(Error::MissingMount { path, .. }) if path == file));

    change.files.insert(file.clone(), Some(Vec::new()));
    preflight::check_mounts(&change).unwrap();
    change.files.clear();
    fs::write(file, "").unwrap();
    preflight::check_mounts(&change).unwrap();
}

#[test]
fn a_request_that_would_break_the_node_is_rejected() {
    let node = Node::new("install-rejected", vec![ready()]);
    assert!(matches!(node.run("--inCluster", false), Err(Error::InCluster)));
    assert!(matches!(node.run("--image ghcr.io/kube-vip/kube-vip:v1.2.3", false), Err(Error::KubeVipImage(_))));
    fs::write(node.manifest(), "kind: Pod\nspec: {containers: [{name: etcd}]}").unwrap();
    assert!(matches!(node.run(BGP, false), Err(Error::ForeignFile(_))));
}

#[test]
fn backups_are_private_and_none_replaces_another() {
    let node = Node::new("install-backups", vec![ready()]);
    let first = node.text();
    node.run("--port 443", false).unwrap();
    node.run("--port 8443", false).unwrap();
    assert_eq!(fs::read_to_string(node.path("vipcast-backups/2/vip.yaml")).unwrap(), first);

    let mode = |name| fs::metadata(node.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["vipcast-backups", "vipcast-backups/2", "vipcast-backups/2/vip.yaml"].map(mode), [0o700, 0o700, 0o600]);
}

#[test]
fn the_manifest_never_names_a_missing_secret() {
    let dir = Dir::new("install-order");
    let [manifest, old_secret, new_secret] = ["b", "a", "c"].map(|name| dir.0.join(name));
    fs::write(&old_secret, "old").unwrap();
    // A directory cannot be replaced, so the change stops at the manifest.
    fs::create_dir(&manifest).unwrap();
    let content = Some(b"new".to_vec());
    let files =
        Files::from([(manifest.clone(), content.clone()), (old_secret.clone(), None), (new_secret.clone(), content)]);
    assert!(store::write(&manifest, &files).is_err());
    assert_eq!([old_secret.exists(), new_secret.exists()], [true, true]);
}

#[test]
fn a_linked_manifest_stays_a_link_and_a_leftover_does_not_block_its_write() {
    let dir = Dir::new("install-link");
    let [manifest, target, leftover] = ["link.yaml", "vip.yaml", ".vip.yaml.new"].map(|name| dir.0.join(name));
    fs::write(&target, "old").unwrap();
    fs::write(&leftover, "half").unwrap();
    symlink(&target, &manifest).unwrap();
    store::write(&manifest, &[(manifest.clone(), Some(b"new".to_vec()))].into()).unwrap();
    assert_eq!((manifest.is_symlink(), leftover.exists()), (true, false));
    assert_eq!(fs::read_to_string(target).unwrap(), "new");
}

#[test]
fn each_flag_sets_only_its_own_switch() {
    let flags = ["--yes", "--dry-run", "--rollback", "--force", "--detailed-exitcode"];
    for flag in flags {
        let it = request(flag);
        let switches = [it.is_confirmed, it.is_dry_run, it.is_rollback, it.is_forced, it.has_detailed_exit_code];
        assert_eq!(switches, flags.map(|other| other == flag), "{flag}");
    }
    assert_eq!(["", "--timeout 7"].map(|line| request(line).timeout.as_secs()), [120, 7]);
}
