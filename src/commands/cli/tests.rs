use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::args::parse;
use super::control::Operation;
use super::invocation::variables;
use super::*;
use crate::daemon::control::protocol::{self, Response};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::testing::{Dir, respond, serve, status};
use vipcast_settings::options::OPTIONS;
use vipcast_settings::{Command, RawConfig};

/// A parsed command line as plain values: the daemon's subcommand and the flags, or the error text.
type Parsed = Result<(Option<Command>, Vec<(&'static str, String)>), String>;

fn parsed(line: &str) -> Parsed {
    let args = std::iter::once("vipcast").chain(line.split_whitespace()).map(OsString::from);
    let plain = |flags: Flags| flags.into_iter().map(|(spec, text)| (spec.flag, text)).collect();
    Ok(match parse(args).map_err(|error| error.to_string())? {
        Action::Run(daemon) => (Some(daemon.command), plain(daemon.flags)),
        Action::Check(daemon, _) => (None, plain(daemon.flags)),
        _ => (None, vec![]),
    })
}

fn run(command: Command, flags: &[(&'static str, &str)]) -> Parsed {
    Ok((Some(command), flags.iter().map(|(flag, text)| (*flag, (*text).to_owned())).collect()))
}

/// A command line with its expected subcommand and flags.
type Case = (&'static str, Command, &'static [(&'static str, &'static str)]);

#[test]
fn flags_use_go_syntax() {
    use Command::{Manager, Service, Start};
    let cases: &[Case] = &[
        ("manager", Manager, &[]),
        ("start --bgp", Start, &[("bgp", "true")]),
        ("/kube-vip manager --bgp=0", Manager, &[("bgp", "0")]),
        ("/vipcast manager --bgp=", Manager, &[("bgp", "")]),
        ("manager --localAS 1 --localAS=2", Manager, &[("localAS", "1"), ("localAS", "2")]),
        ("--bgp manager --bgp=f", Manager, &[("bgp", "true"), ("bgp", "f")]),
        ("manager --log -4", Manager, &[("log", "-4")]),
        ("manager --peerPass --bgp", Manager, &[("peerPass", "--bgp")]),
        ("manager -n ha", Manager, &[("namespace", "ha")]),
        ("manager -nha", Manager, &[("namespace", "ha")]),
        ("manager --nodeName=", Manager, &[("nodeName", "")]),
        (
            "manager --multiHop --controlPlane --sourceif eth0 --cidr 32",
            Manager,
            &[("vipSubnet", "32"), ("controlplane", "true"), ("multihop", "true"), ("sourceIF", "eth0")],
        ),
        ("manager --bgppeers a,b --bgppeers c", Manager, &[("bgppeers", "a,b"), ("bgppeers", "c")]),
        ("manager -n=ha --", Manager, &[("namespace", "ha")]),
        ("manager -c /f", Manager, &[("config-file", "/f")]),
        ("start -c /f", Start, &[("config-file", "/f")]),
        ("start --config=/f", Start, &[("config-file", "/f")]),
        ("start -sl -d=false", Start, &[("startAsLeader", "true"), ("singleNode", "true"), ("disableVIP", "false")]),
        ("start --inCluster --kubeConfig /k", Start, &[("k8sConfigPath", "/k"), ("inCluster", "true")]),
        ("service -c plndr -i eth0", Service, &[("interface", "eth0"), ("configMap", "plndr")]),
        (
            "-n ha manager --metalrojectID 1 --packetKey x",
            Manager,
            &[("namespace", "ha"), ("metalKey", "x"), ("metalProjectID", "1")],
        ),
    ];
    for (line, command, flags) in cases {
        assert_eq!(parsed(line), run(*command, flags), "{line}");
    }
}

#[test]
fn informational_commands_are_accepted() {
    let lines = [
        "",
        "help",
        "--help",
        "--version",
        "version",
        "version --bgp",
        "reference",
        "schema",
        "reference compatibility",
        "completion bash",
        "manager --help",
        "help start",
    ];
    for line in lines {
        assert_eq!(parsed(line), Ok((None, vec![])), "{line}");
    }
    let checked = parsed("check --bgp --localAS 1");
    assert_eq!(checked, Ok((None, vec![("bgp", "true".to_owned()), ("localAS", "1".to_owned())])));
    let version = version();
    let lines: Vec<_> = version.lines().map(|line| line.split("  ").next().unwrap_or_default()).collect();
    assert_eq!(lines, ["vipcast Release Information", "Version:", "Build:", "Date:"]);
}

#[test]
fn short_help_fits_one_screen() {
    let Ok(Action::Print(help)) = parse(["vipcast", "manager", "-h"].map(OsString::from)) else {
        panic!("no help");
    };
    assert!(help.lines().count() <= 36, "{help}");
    assert_eq!(help.matches("\n  vipcast manager --").count(), 2, "{help}");
    assert!(help.contains("--bgppeers <") && !help.contains("--etcdEndpoints"), "{help}");
}

#[test]
fn help_shows_every_option_with_its_default_and_variables() {
    let Ok(Action::Print(help)) = parse(["vipcast", "manager", "--help"].map(OsString::from)) else {
        panic!("no help");
    };
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for spec in OPTIONS.iter().filter(|spec| spec.is_shown() && spec.is_flag) {
        let default = if spec.default.is_empty() { String::new() } else { format!(" [default: {}]", spec.default) };
        let variables = if spec.variables.is_empty() { "none".to_owned() } else { spec.variables.join(", ") };
        let row = format!("{}{default} [variable: {variables}]", spec.help);
        assert_eq!(help.matches(&row).count(), 1, "{row}");
        assert!(help.contains(&format!("--{}", spec.flag)), "{}", spec.flag);
    }
}

#[test]
fn help_has_the_headings_of_the_reference_in_order() {
    let Ok(Action::Print(help)) = parse(["vipcast", "manager", "--help"].map(OsString::from)) else {
        panic!("no help");
    };
    let titles = vipcast_settings::options::Group::ALL.map(|group| format!("\n{}:\n", group.title()));
    let positions: Vec<usize> = titles.iter().filter_map(|title| help.find(title)).collect();
    assert!(positions.len() > 10 && positions.is_sorted(), "{positions:?}");
}

#[test]
fn completion_scripts_name_every_option() {
    for (shell, before, after) in [("bash", "--", " "), ("zsh", "'*--", "="), ("fish", " -l ", " ")] {
        let Ok(Action::Print(script)) = parse(["vipcast", "completion", shell].map(OsString::from)) else {
            panic!("no script for {shell}");
        };
        // A subcommand-local option may share its name with another subcommand's flag.
        for spec in OPTIONS.iter().filter(|spec| spec.is_flag || spec.local.is_empty()) {
            let is_there = script.contains(&format!("{before}{}{after}", spec.flag));
            assert_eq!(is_there, spec.is_shown() && spec.is_flag, "{shell}: {}", spec.flag);
        }
    }
    assert!(parsed("completion tcsh").is_err());
    assert!(parsed("completion").is_err());
}

#[test]
fn usage_errors_name_flags_but_not_values() {
    let unknown = "error: unexpected argument '--peerpass' found\n\n  tip: a similar argument exists: '--peerPass'\n\n\
                   Usage: vipcast manager --peerPass <PASSWORD>\n\nFor more information, try '--help'.\n";
    let stray_argument_error = "error: unexpected argument (not shown, in case it is part of a password)\n\n  tip: set booleans with \"=\": \
         --leaderElection=false\n  tip: write lists without spaces after the commas\n  tip: if a shell variable is \
         empty, the flag before it consumes the next argument\n";
    assert_eq!(parsed("manager --peerpass=hunter2"), Err(unknown.to_owned()));
    assert_eq!(parsed("manager --peerpass hunter2"), Err(unknown.to_owned()));
    assert_eq!(parsed("manifest pod --peerPass hunter 2"), Err(stray_argument_error.to_owned()));
    assert_eq!(parsed("manifest pod --arp false"), Err(stray_argument_error.to_owned()));
    for line in
        ["manager -bgp", "manager -s", "manager -i eth0", "start -i eth0", "manager --inCluster", "manager --Bgp"]
    {
        assert!(parsed(line).is_err(), "{line}");
    }
}

#[test]
fn a_node_name_for_a_local_command_is_explained() {
    let expected = "error: unexpected argument 'n1'; `vipcast drain` takes no node name and acts on the node where it \
                    runs\n\n  tip: run it on that node, or: kubectl -n kube-system exec POD -- /vipcast drain\n  tip: \
                    `vipcast status --cluster` shows all nodes\n";
    assert_eq!(parsed("drain n1"), Err(expected.to_owned()));
    for line in ["undrain n1", "status n1", "status --cluster n1", "log debug n1", "drain --node n1", "-n a drain n1"] {
        assert!(parsed(line).unwrap_err().contains("takes no node name"), "{line}");
    }
    assert!(parsed("schema x").unwrap_err().starts_with("error: unexpected argument 'x' found"));
}

#[test]
fn the_daemon_ignores_positional_arguments_with_a_warning() {
    assert_eq!(parsed("manager --arp false"), run(Command::Manager, &[("arp", "true")]));
    let warning = |line: &str| match parse(line.split(' ').map(OsString::from)).unwrap() {
        Action::Run(daemon) | Action::Check(daemon, _) => daemon.warning,
        _ => None,
    };
    assert_eq!(warning("vipcast manager --arp"), None);
    let text = warning("vipcast check --peerPass open sesame").unwrap().text.to_string();
    assert!(text.starts_with("1 ignored") && !text.contains("sesame"), "{text}");
}

#[test]
fn a_detached_false_never_disables_ownership_checks() {
    for flag in ["singleNode", "arpTakeAddress"] {
        let error = parsed(&format!("manager --arp --{flag} false")).unwrap_err();
        assert!(error.contains(&format!("--{flag}=false")), "{error}");
        assert!(parsed(&format!("manager --arp --{flag}")).is_ok());
        assert!(parsed(&format!("manager --arp --{flag}=false extra")).is_ok());
    }
}

#[test]
fn only_known_variables_are_read() {
    let os = |text: &str| OsString::from(text);
    let bad = OsString::from_vec(vec![0xff]);
    let all =
        vec![(os("PATH"), os("/bin")), (os("bgp_as"), os("1")), (bad.clone(), os("x")), (os("HOME"), bad.clone())];
    assert_eq!(variables(all.into_iter()), Ok(vec![("bgp_as".to_owned(), "1".to_owned())]));
    let finding = Diagnostic { subject: "bgp_peerpass".to_owned(), text: "the value is not UTF-8".into() };
    assert_eq!(variables([(os("bgp_peerpass"), bad)].into_iter()), Err(ConfigErrors(vec![finding])));
}

#[test]
fn the_error_report_ends_with_the_count() {
    let finding = |text: &str| Diagnostic { subject: "--x (y)".to_owned(), text: text.into() };
    let end = "in the configuration, nothing was changed; see vipcast help manager\n";
    assert_eq!(error_report(&ConfigErrors(vec![finding("a")])), format!("vipcast: --x (y): a\nvipcast: 1 error {end}"));
    let two = error_report(&ConfigErrors(vec![finding("a"), finding("b")]));
    assert_eq!(two, format!("vipcast: --x (y): a\nvipcast: --x (y): b\nvipcast: 2 errors {end}"));
}

#[test]
fn password_files_are_read_or_explained() {
    let read = |path: &str| {
        let raw = RawConfig::new([], [("bgp_peerpass_file".to_owned(), path.to_owned())]);
        let content = facts::read(&raw, &RuntimeInputs::default()).password_files.into_values().next()?;
        Some(content.map(drop).map_err(|error| error.to_string()))
    };
    assert_eq!(read(""), None);
    assert_eq!(read("/dev/null"), Some(Ok(())));
    assert!(read("/dev/zero").unwrap().unwrap_err().contains("size limit of 65536 bytes"));
    let absent = "file not found; a hostPath must exist and be mounted";
    assert_eq!(read("/nonexistent/file"), Some(Err(absent.to_owned())));
    let directory = "it is a directory; the kubelet creates one if a hostPath without a type does not exist";
    assert_eq!(read("/"), Some(Err(directory.to_owned())));
}

#[test]
fn a_flag_with_transposed_letters_gets_a_suggestion() {
    let tip = |line: &str| parsed(line).unwrap_err().contains("tip: a similar argument exists: '--bgp'");
    assert_eq!(["manager --bpg", "manager --bpg=true", "manager --xyzw"].map(tip), [true, true, false]);
}

#[test]
fn check_flags_are_parsed() {
    let form = |line: &str| match parse(std::iter::once("vipcast").chain(line.split(' ')).map(OsString::from)) {
        Ok(Action::Check(_, CheckFlags { json, fix_hints, offline })) => Some((json, fix_hints, offline)),
        Ok(_) | Err(_) => None,
    };
    let lines = ["check --bgp", "check --json", "check --fix-hints", "check --offline --bgp", "manager --json"];
    let expected = [Some((false, false, false)), Some((true, false, false)), Some((false, true, false))];
    assert_eq!(lines.map(form), [expected[0], expected[1], expected[2], Some((false, false, true)), None]);
}

#[test]
fn an_offline_check_ignores_the_local_host() {
    let line = "vipcast check --offline --interface no-such-link --vip 10.0.0.75 --bgp --leaderElection \
                --peerAddress 10.0.0.1 --peerPassFile /no/such";
    let Ok(Action::Check(DaemonArgs { flags, .. }, CheckFlags { offline: true, .. })) =
        parse(line.split(' ').map(OsString::from))
    else {
        panic!("another request");
    };
    let invocation = Invocation { command: Command::Manager, raw: RawConfig::new(flags, []) };
    let output =
        |checked: Result<Checked, ConfigErrors>| checked.map(|checked| checked.warnings).map_err(|found| found.0.len());
    assert_eq!(output(invocation.read_for_check(true)), Ok(vec![]));
    // Neither the interface nor the file exists on this host.
    assert_eq!(output(invocation.read(&RuntimeInputs::default())), Err(2));
}

#[test]
fn control_commands_are_parsed() {
    let requested = |line: &str| match parse(std::iter::once("vipcast").chain(line.split(' ')).map(OsString::from)) {
        Ok(Action::Control(request, _)) => Some(request),
        Ok(_) | Err(_) => None,
    };
    let send = |socket: Option<&str>, what| Some(ControlRequest { socket: socket.map(Into::into), what });
    let drain = |persistent, secs| Operation::Drain { persistent, timeout: std::time::Duration::from_secs(secs) };
    assert_eq!(requested("status"), send(None, Operation::Status { json: false, ready: false }));
    assert_eq!(
        requested("status -o table --controlSocket /x"),
        send(Some("/x"), Operation::Status { json: false, ready: false })
    );
    for line in ["status --json", "status -o json", "status --output=json"] {
        assert_eq!(requested(line), send(None, Operation::Status { json: true, ready: false }));
    }
    assert_eq!(requested("drain"), send(None, drain(false, 60)));
    assert_eq!(requested("drain --persistent --timeout 0"), send(None, drain(true, 0)));
    assert_eq!(requested("undrain"), send(None, Operation::Undrain));
    assert_eq!(requested("--controlSocket /x undrain"), send(Some("/x"), Operation::Undrain));
    assert_eq!(requested("log debug"), send(None, Operation::Log("debug".to_owned())));
    for line in ["log", "log loud", "status -o yaml", "drain --timeout -1", "drain --bgp", "undrain --persistent"] {
        assert_eq!(requested(line), None, "{line}");
    }
}

#[test]
fn a_missing_socket_is_reported_with_its_path() {
    let output = |socket: Option<&str>, variable: Option<&str>| {
        let what = Operation::Status { json: false, ready: false };
        let request = ControlRequest { socket: socket.map(Into::into), what };
        let caller = Caller { socket_variable: variable.map(str::to_owned), is_in_image: false };
        control::send(&request, &caller).map_err(|error| error.to_string())
    };
    let absent = |path: &str| {
        let why = "does not exist; check that vipcast is running on this node with the same --controlSocket";
        Err(format!("control socket {path} {why}"))
    };
    assert_eq!(output(None, Some("/nonexistent/variable")), absent("/nonexistent/variable"));
    assert_eq!(output(Some("/nonexistent/flag"), Some("/nonexistent/variable")), absent("/nonexistent/flag"));
    let off = "the control socket is disabled (control_socket is off)".to_owned();
    assert_eq!(output(None, Some("off")), Err(off));
}

#[test]
fn only_the_status_table_at_the_error_level_is_a_probe() {
    let is_probe = |line: &str| matches!(parse(line.split(' ').map(OsString::from)), Ok(Action::Probe(_)));
    assert_eq!(["vipcast --log=8 status", "vipcast --log 8 status --ready"].map(is_probe), [true; 2]);
    let others = ["vipcast status", "vipcast --log=4 status", "vipcast --log=8 status --json", "vipcast --log=8 drain"];
    assert_eq!(others.map(is_probe), [false; 4]);
}

#[test]
fn the_exit_status_of_a_control_command_follows_the_daemon() {
    let dir = Dir::new("exit-status");
    let mut unhealthy = NodeStatus { drain_losses: vec!["10.88.0.40".to_owned()], ..status("unfit") };
    unhealthy.drain.done = true;
    let socket = serve(&dir, "a.sock", usize::MAX, move |request, stream| {
        let readiness = Response::Readiness { unready_reason: unhealthy.unready_reason() };
        let is_probe = request.unwrap().command == protocol::Command::Readiness;
        respond(stream, &if is_probe { readiness } else { Response::Status(Box::new(unhealthy.clone())) });
    });
    for (line, expected) in [
        ("--log=8 status", ExitCode::SUCCESS),
        ("--log=8 status --ready", ExitCode::FAILURE),
        ("status --ready", ExitCode::FAILURE),
        ("drain", ExitCode::FAILURE),
        ("drain --force", ExitCode::SUCCESS),
        // The status shows no drain, as if it had been cancelled.
        ("drain --force --wait", ExitCode::FAILURE),
    ] {
        let words = format!("vipcast {line} --controlSocket {}", socket.display());
        let code = match parse(words.split(' ').map(OsString::from)) {
            Ok(Action::Probe(request)) => run_probe(&request),
            Ok(Action::Control(request, flags)) => run_control(&request, flags),
            _ => panic!("{line}"),
        };
        assert_eq!(code, expected, "{line}");
    }
}
