//! Runs the binary: the exact output for kube-vip's flags and variables, and bash completion.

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
    ("vipcast manager --bgpFence ", "med origin none"),
    ("vipcast check --leaderElectionType m", "members"),
    ("vipcast manifest pod --dnsMode ip", "ipv4 ipv6"),
    ("vipcast manager --lossHookMethod PU", "PUT"),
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

#[test]
fn a_no_break_space_between_arguments_is_named() {
    for args in [&["manifest\u{a0}pod"][..], &["manifest", "pod", "--peerPass\u{a0}secret"]] {
        let output = Command::new(env!("CARGO_BIN_EXE_vipcast")).args(args).output().unwrap();
        let expected = "error: an argument contains a no-break space (U+00A0); remove it, or type an ordinary space\n";
        assert_eq!(String::from_utf8(output.stderr).unwrap(), expected);
        assert!(!output.status.success());
    }
}
