//! Runs the binary: the exact output for kube-vip's flags and variables, and bash completion. Also tests the `sed`
//! command in the migration guide.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::process::Command;

const VIPCAST: &str = env!("CARGO_BIN_EXE_vipcast");
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// The environment of a valid BGP manifest. `good` stands for it in the golden file.
const VALID_ENVIRONMENT: &str = "vip_arp=false port=6443 vip_nodename=n1 vip_interface=lo cp_enable=true bgp_enable=true bgp_as=65000 \
                    bgp_peers=10.77.0.1:65001::false vip_address=10.88.0.40";

/// Runs `[good] [VARIABLE=VALUE].. vipcast ARGUMENT..` in an otherwise empty environment. Returns the line, stderr, the
/// table of checks with single spaces between its columns, and the exit code.
fn transcript(line: &str) -> String {
    let (environment, arguments) = line.split_once("vipcast ").unwrap();
    let environment = environment.replace("good", VALID_ENVIRONMENT);
    let variables = environment.split_whitespace().map(|assignment| assignment.split_once('=').unwrap());
    let output = Command::new(VIPCAST)
        .args(arguments.split_whitespace())
        .env_clear()
        .env("PATH", PATH)
        .envs(variables)
        .output()
        .unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    let mut rows = String::new();
    for row in stdout.lines().skip_while(|row| !row.starts_with("VERDICT")).take_while(|row| !row.is_empty()) {
        let columns: Vec<&str> = row.split_whitespace().collect();
        rows.push_str(&columns.join(" "));
        rows.push('\n');
    }
    let stderr = String::from_utf8(output.stderr).unwrap();
    format!("{line}\n{stderr}{rows}exit code {}\n", output.status.code().unwrap())
}

#[test]
fn output_matches_the_golden_file() {
    let golden = include_str!("golden/command_line.txt").strip_prefix("$ ").unwrap();
    // Each transcript starts with a `$ ` prompt and its command line.
    for expected in golden.split("\n$ ") {
        let command_line = expected.lines().next().unwrap();
        assert_eq!(transcript(command_line), expected);
    }
}

#[test]
fn an_offline_check_names_the_provider_file_and_estimates_no_outages() {
    let arguments =
        "check --offline --vip 10.88.0.40 --metal --leaderElection --provider-config /nowhere/cloud-sa.json";
    let output = Command::new(VIPCAST).args(arguments.split(' ')).env_clear().output().unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("\"/nowhere/cloud-sa.json\" was not read, because of --offline"), "{stdout}");
    assert!(stdout.lines().last().unwrap().starts_with("preflight passed:"), "{stdout}");
    assert_eq!(output.status.code(), Some(0));
}

/// A partial command line, and what bash must offer for its last argument.
const COMPLETIONS: &[(&str, &str)] = &[
    ("vipcast mana", "manager"),
    ("vipcast manager --bgppe", "--bgppeers"),
    ("vipcast manager --bgp --leaseD", "--leaseDuration"),
    ("kube-vip completion ", "-h --help bash zsh fish"),
    ("vipcast status --j", "--json"),
    ("vipcast manager --servicesE", "--servicesElection"),
    ("vipcast manager --egressP", ""),
];

/// Prints the completions of the command line in `$1`, after setting the variables that bash sets on Tab.
const PRINT_COMPLETIONS: &str = r#"
    source "$0"
    COMP_WORDS=($1)
    [[ $1 == *' ' ]] && COMP_WORDS+=('')
    COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
    _vipcast $COMP_WORDS "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
    echo "${COMPREPLY[@]}"
"#;

/// Runs `script` with the completion file as `$0` and `argument` as `$1`. Asserts that it succeeds, and returns stdout.
fn run_bash(script: &str, completion_file: &Path, argument: &str) -> String {
    let output =
        Command::new("bash").args(["--norc", "-c", script]).arg(completion_file).arg(argument).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(output.status.code(), Some(0));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn bash_completes_subcommands_and_flags() {
    let script = Command::new(VIPCAST).args(["completion", "bash"]).output().unwrap().stdout;
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("completion.bash");
    std::fs::write(&file, script).unwrap();
    for (line, expected) in COMPLETIONS {
        let completions = run_bash(PRINT_COMPLETIONS, &file, line);
        assert_eq!(completions.trim_end(), *expected, "{line}");
    }

    // Completion is registered under both program names.
    let registrations = run_bash("source \"$0\"; complete -p vipcast kube-vip", &file, "");
    assert_eq!(registrations.lines().count(), 2);
}

/// A manifest excerpt with a kube-vip container and an unrelated one, whose image must not change.
fn manifest(image: &str) -> String {
    format!("  - image: {image}\n    name: kube-vip\n  - image: busybox:1\n")
}

#[test]
fn the_migration_guide_replaces_every_form_of_the_image() {
    let guide = include_str!("../docs/install/from-kube-vip.md");
    let (_, rest) = guide.split_once("sed -i '").unwrap();
    let (script, _) = rest.split_once('\'').unwrap();
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kube-vip.yaml");
    let expected = manifest(concat!("docker.io/library/vipcast:", env!("CARGO_PKG_VERSION")));
    for image in [
        "ghcr.io/kube-vip/kube-vip:v1.2.1",
        "ghcr.io/kube-vip/kube-vip-iptables:v0.8.9",
        "ghcr.io/kube-vip/kube-vip@sha256:0123abcd",
        "\"registry.test:5000/mirrored-kube-vip:v1@sha256:0123abcd\"",
        "kube-vip",
    ] {
        std::fs::write(&file, manifest(image)).unwrap();
        let output = Command::new("sed").arg(script).arg(&file).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{image}");
    }
}

/// The exit code, stdout and stderr of `vipcast manifest` for a BGP control plane.
fn generate(kind: &str, flags: &str) -> (i32, String, String) {
    let line = format!("manifest {kind} --address 10.88.0.40 --bgp --leaderElection {flags}");
    let output = Command::new(VIPCAST).args(line.split(' ')).env_clear().output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), stdout, stderr)
}

/// Each way to give a secret, and the name of its file.
const SECRET_OPTIONS: [(&str, &str); 3] = [
    ("--bgppeers 10.77.0.1:65001:Sesame:true", "bgp-10.77.0.1"),
    ("--peerAddress fd77::1 --peerAS 65001 --peerPass Sesame", "bgp-fd77--1"),
    ("--metal --metalProject mine --metalKey Sesame", "metal-token"),
];

#[test]
fn a_static_pod_with_a_typed_secret_is_printed_but_fails() {
    for (flags, _) in SECRET_OPTIONS {
        let (code, yaml, messages) = generate("pod", flags);
        assert!(code == 1 && !messages.contains("Sesame"), "{flags}: {messages}");
        for remedy in ["`sudo vipcast install`", "write x in", "--passwordInManifest"] {
            assert!(messages.contains(remedy), "{messages}");
        }
        for suffix in ["", " --passwordInManifest"] {
            let (code, with_placeholder, messages) = generate("pod", &(flags.replace("Sesame", "x") + suffix));
            assert_eq!((code, &with_placeholder), (0, &yaml), "{messages}");
            assert!(!messages.contains("holds a secret"), "{messages}");
        }
        assert_eq!(generate("pod", &format!("{flags} --passwordInManifest")).0, 0);
    }
}

#[test]
fn a_daemon_set_gets_a_secret_with_only_the_typed_keys() {
    let mixed = ("--bgppeers 10.77.0.1:65001:x,10.77.0.2:65001:Sesame,10.77.0.3:65001", "bgp-10.77.0.2");
    for (flags, key) in SECRET_OPTIONS.into_iter().chain([mixed]) {
        let (code, yaml, messages) = generate("daemonset", flags);
        assert!(code == 0 && !messages.contains("Sesame"), "{flags}: {messages}");
        let secret = format!(
            "apiVersion: v1\nkind: Secret\nmetadata:\n  name: vipcast\n  namespace: kube-system\nstringData:\n  {key}: \
             Sesame\n---\n"
        );
        assert_eq!(yaml, secret + &generate("daemonset", &flags.replace("Sesame", "x")).1);
    }
}

#[test]
fn a_manifest_fails_if_no_node_could_start_its_pod() {
    let header = "apiVersion: vipcast.io/v1alpha1\nkind: Config\n";
    let peers = "bgp: {peers: [{address: 10.77.0.1, as: 65001}]}";
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("manifest-config.yaml");
    for (body, expected) in [
        (peers.to_owned(), 0),
        (format!("overrides: [{{nodes: [n1], {peers}}}]"), 0),
        (format!("{peers}\nlgo: {{}}"), 1),
        (format!("{peers}\nlog: ["), 1),
    ] {
        std::fs::write(&file, format!("{header}{body}\n")).unwrap();
        let (code, yaml, messages) = generate("pod", &format!("--config-file {}", file.display()));
        assert!(code == expected && yaml.contains("kind: Pod"), "{body}: {messages}");
    }
    assert_eq!(generate("pod", "--config-file /etc/vipcast/only-on-the-nodes.yaml").0, 0);
    assert_eq!(generate("pod", "--bgppeers 10.77.0.1:65001 --inCluster").0, 1);
}

#[test]
fn a_no_break_space_between_arguments_is_named() {
    for args in [&["manifest\u{a0}pod"][..], &["manifest", "pod", "--peerPass\u{a0}secret"]] {
        let output = Command::new(env!("CARGO_BIN_EXE_vipcast")).args(args).output().unwrap();
        let expected = "error: an argument contains a no-break space (U+00A0); remove it, or type an ordinary space\n";
        assert_eq!(String::from_utf8(output.stderr).unwrap(), expected);
        assert!(!output.status.success());
    }
}
