use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{Manifest, generate};
use crate::commands::cli::args::{Action, parse};
use crate::commands::cli::file::ReadError;
use vipcast_settings::ConfigErrors;
use vipcast_settings::options::{Kind, OPTIONS};

/// The output or the errors for a command line.
fn generated(line: &[&str], variables: &[(&str, &str)]) -> Result<Manifest, ConfigErrors> {
    let args = ["vipcast"].iter().chain(line).map(Into::into);
    let Ok(Action::Manifest(request, flags)) = parse(args) else { panic!("{line:?} is no manifest") };
    generate(
        &request,
        flags,
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        &read,
    )
}

/// The configuration files that exist in these tests.
fn read(path: &Path) -> Result<String, ReadError> {
    let body = match path.to_str().unwrap() {
        "/etc/vipcast/example.yaml" => return Ok(include_str!("../../../../docs/examples/config.yaml").to_owned()),
        "/etc/vipcast/arp.yaml" => "vips: [10.0.0.40]\narp: {}\nnode: {kubeconfig: /k}\nhealth: {caFile: /ca}",
        "/etc/vipcast/services.yaml" => "services: {pool: kubevip}\narp: {}\ncontrol: {socket: /run/v/s}",
        "/etc/vipcast/pools.yaml" => {
            "services: {pool: kubevip}\narp: {}\noverrides: [{nodes: [n2], services: {pool: edge/rack2}}]"
        }
        "/etc/vipcast/namespaces.yaml" => {
            "vips: [10.0.0.40]\narp: {}\nelection: {leaseName: lease-a/cp}\n\
             services: {namespace: apps-a, metallbNamespace: metallb-a}\n\
             overrides:\n\
             - nodes: [n2]\n  \
               election: {leaseName: lease-b/cp}\n  \
               services: {namespace: apps-b, metallbNamespace: metallb-b}"
        }
        "/etc/vipcast/relative.yaml" => {
            "vips: [10.0.0.40]\nbgp: {peers: [{address: 10.0.0.1, as: 1, passwordFile: pw}]}\n\
             overrides: [{nodes: [n2], health: {caFile: ca.crt}}]"
        }
        "/etc/vipcast/large.yaml" => &large_file(),
        _ => return Err(ReadError::NotFound),
    };
    Ok(format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\n{body}\n"))
}

/// A router ID for each of 2,500 nodes. One more node uses ARP, and the last override turns it off.
fn large_file() -> String {
    let mut text = "vips: [10.0.0.40]\nbgp: {peers: [{address: 10.0.0.1, as: 65001}]}\noverrides:\n".to_owned();
    for node in 1..=2500 {
        let id = std::net::Ipv4Addr::from_bits(node);
        text += &format!("- {{nodes: n{node}, bgp: {{routerID: {id}}}}}\n");
    }
    text + "- {nodes: a, arp: {}}\n- {nodes: b, arp: null}"
}

fn printed(line: &str) -> Manifest {
    generated(&line.split(' ').collect::<Vec<_>>(), &[]).unwrap()
}

fn errors_of(line: &str, variables: &[(&str, &str)]) -> Vec<String> {
    let ConfigErrors(errors) = generated(&line.split(' ').collect::<Vec<_>>(), variables).unwrap_err();
    errors.iter().map(ToString::to_string).collect()
}

const CONTROL_PLANE_FLAGS: &str =
    "--interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection --localAS 65000";

/// The files of `tests/golden/manifests`, each with its command line; MAIN stands for [`CONTROL_PLANE_FLAGS`].
const GOLDEN: &[(&str, &str)] = &[
    ("pod", "manifest pod MAIN --bgppeers 10.77.0.1:65001::false"),
    (
        "pod-secrets",
        "manifest pod MAIN --bgppeers 10.77.0.1:65001:Sesame-1,[fd77::2]:65002:Sesame-2:false,10.77.0.3:65003 \
         --peerAddress 10.77.0.4 --peerAS 65004 --peerPass Sesame-3 --bgpPeerOptions 10.77.0.1;bfd;connect=both",
    ),
    (
        "pod-secrets-printed",
        "manifest pod MAIN --bgppeers 10.77.0.1:65001:Sesame-1 --peerAddress 10.77.0.4 --peerAS 65004 --peerPass Sesame-3 \
         --passwordInManifest",
    ),
    (
        "pod-everything-needed",
        "manifest pod MAIN --bgppeers unnumbered:eth1,10.77.0.1:65001 --bgpPeerOptions \
         10.77.0.1;bfd-rx=50;bfd;connect=passive;graceful-shutdown=20000 --drainOnCordon --bgpStandby \
         --controlPlaneHealthCheckCAPath /etc/kubernetes/pki/ca.crt --k8sConfigPath /etc/kubernetes/super-admin.conf",
    ),
    (
        "daemonset",
        "manifest daemonset MAIN --bgppeers 10.77.0.1:65001:x --inCluster --taint --image \
         registry.example/net/vipcast",
    ),
    (
        "daemonset-services",
        "manifest daemonset --services --inCluster --bgp --localAS 65000 --bgppeers 10.77.0.1:65001 --servicesPool kubevip",
    ),
    ("daemonset-anycast", "manifest daemonset --address 10.88.0.40,fd88::40 --bgp --bgppeers 10.77.0.1:65001"),
    (
        "pod-of-0.3",
        "manifest pod --interface lo --vip 10.88.0.40 --bgp --leaderElection --localAS 65000 --peerAddress 10.77.0.1 \
         --peerAS 65001 --cidr 32",
    ),
    ("pod-arp", "manifest pod --interface ens192 --vip 192.168.0.75 --arp --leaderElection"),
    (
        "daemonset-arp-services",
        "manifest daemonset --interface eth0 --address 10.88.0.40 --controlplane --services --arp \
         --leaderElection --inCluster --taint",
    ),
    (
        "pod-metal",
        "manifest pod --interface lo --address 10.88.0.40 --controlplane --bgp --metal --metalKey Sesame-4 \
         --metalProjectID 93125c2a-8b78-4d4f-a3c4-7367d6b7cca8",
    ),
    ("pod-of-kube-vip", "manifest pod MAIN --bgppeers 10.77.0.1:65001::false --image ghcr.io/kube-vip/kube-vip:v1.2.3"),
    (
        "pod-members",
        "manifest pod --interface ens192 --vip 192.168.0.75 --arp --localPeer server1:192.168.0.70:10000 --remotePeers \
         server2:192.168.0.71:10000,server3:192.168.0.72:10000 --memberKeyFile /etc/vipcast.key --loadBalancers \
         443;backends=192.168.0.70:6443",
    ),
    ("services", "manifest services --addressRange 192.168.0.200-192.168.0.220"),
    ("rbac", "manifest rbac"),
    ("rbac-flowschema", "manifest rbac --flowSchema v1"),
    ("rbac-role", "manifest rbac --role"),
    ("rbac-rolebinding", "manifest rbac --rolebinding"),
    ("rbac-services", "manifest rbac --services"),
    ("rbac-metallb", "manifest rbac --metallbNamespace default"),
    ("daemonset-metallb", "manifest daemonset --metallbNamespace default --inCluster"),
    ("sample-config", "sample config"),
    ("sample-manifest", "sample manifest"),
];

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/manifests/{name}.yaml"))
}

#[test]
fn manifests_match_the_golden_files() {
    let mut wrong = Vec::new();
    for (name, line) in GOLDEN {
        let yaml = printed(&line.replace("MAIN", CONTROL_PLANE_FLAGS)).yaml;
        let header = format!("# vipcast {}\n", line.replace("MAIN", CONTROL_PLANE_FLAGS));
        let expected = std::fs::read_to_string(golden(name)).unwrap_or_default();
        if expected != format!("{header}{yaml}") {
            wrong.push(format!("tests/golden/manifests/{name}.yaml is not\n{header}{yaml}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_golden_file_has_its_command_line() {
    let listed = |path: &PathBuf| GOLDEN.iter().any(|(name, _)| golden(name) == *path);
    let files = std::fs::read_dir(golden("x").parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(files.filter(|path| !listed(path)).collect::<Vec<_>>(), Vec::<PathBuf>::new());
}

#[test]
fn secrets_are_printed_only_on_request() {
    for (name, line) in GOLDEN {
        let Manifest { yaml, notes } = printed(&line.replace("MAIN", CONTROL_PLANE_FLAGS));
        assert_eq!(yaml.contains("Sesame"), *name == "pod-secrets-printed", "{name}: {yaml}");
        assert!(!notes.concat().contains("Sesame"), "{notes:?}");
    }
}

#[test]
fn notes_give_the_commands_that_store_secrets() {
    let line =
        "manifest pod MAIN --bgppeers 10.77.0.1:65001:a:b,10.77.0.2:65002:Sesame".replace("MAIN", CONTROL_PLANE_FLAGS);
    assert_eq!(
        errors_of(&line, &[]),
        ["--bgppeers (bgp_peers): peer 1: multihop (not shown) is not true or false; for a password with a colon \
             or a comma, use --peerPassFile"],
    );
    let line =
        "manifest daemonset MAIN --bgppeers [fd77::1]:65001:x --inCluster --taint".replace("MAIN", CONTROL_PLANE_FLAGS);
    let expected = "note: secrets are not in the manifest; create a Secret before applying it:
  install -d -m 0700 vipcast-secrets
  install -m 0600 /dev/stdin vipcast-secrets/bgp-fd77--1    # type the password of fd77::1, Enter, Ctrl-D
  kubectl -n kube-system create secret generic vipcast --from-file=vipcast-secrets && rm -r vipcast-secrets";
    assert_eq!(printed(&line).notes, [expected]);
    let line =
        "manifest pod MAIN --peerAddress 10.77.0.4 --peerAS 65004 --peerPass x".replace("MAIN", CONTROL_PLANE_FLAGS);
    let expected = "note: secrets are not in the manifest; write each to its file on every node before the pod starts:
  sudo install -d -m 0700 /etc/kubernetes/vipcast
  sudo install -m 0600 /dev/stdin /etc/kubernetes/vipcast/bgp-10.77.0.4    # type the password of 10.77.0.4, Enter, Ctrl-D";
    assert_eq!(printed(&line).notes, [expected]);
}

#[test]
fn a_printed_secret_causes_a_warning() {
    let metal = "--metal --packetProjectID 93125c2a-8b78-4d4f-a3c4-7367d6b7cca8 --packetKey Sesame";
    for (rest, options) in [
        ("--bgppeers 10.77.0.1:65001:Sesame:true", Some("--bgppeers (bgp_peers)")),
        ("--peerAddress 10.77.0.1 --peerAS 65001 --peerPass Sesame", Some("--peerPass (bgp_peerpass)")),
        (metal, Some("--metalKey (metal_key)")),
        ("--bgppeers 10.77.0.1:65001::true", None),
    ] {
        let Manifest { yaml, notes } =
            printed(&format!("manifest pod {CONTROL_PLANE_FLAGS} {rest} --passwordInManifest"));
        let warning = options.map(|options| {
            format!(
                "warning: the manifest holds a secret, from {options}; anybody who can read the file or the pod can \
                 see it, and --passwordInManifest=false keeps it out"
            )
        });
        assert_eq!(yaml.contains("Sesame"), warning.is_some(), "{yaml}");
        assert_eq!(notes, Vec::from_iter(warning));
        assert!(!yaml.contains("/etc/kubernetes/vipcast"), "{yaml}");
    }
}

#[test]
fn the_password_variable_yields_to_an_explicit_false() {
    let setting = |flag: &str, variable: &str| {
        let line = format!("vipcast manifest pod {flag}");
        let Ok(Action::Manifest(request, _)) = parse(line.split_whitespace().map(Into::into)) else { panic!("{line}") };
        let request = request.with_password_variable(variable);
        request.map(|request| request.password_in_manifest).map_err(|errors| errors.0[0].to_string())
    };
    assert_eq!(setting("", ""), Ok(None));
    assert_eq!(setting("", "1"), Ok(Some(true)));
    assert_eq!(setting("--passwordInManifest", ""), Ok(Some(true)));
    assert_eq!(setting("--passwordInManifest", "false"), Ok(Some(false)));
    assert_eq!(setting("--passwordInManifest=false", "true"), Ok(Some(false)));
    let error = "password_in_manifest (--passwordInManifest): \"yes\" is not a boolean; expected true or false";
    assert_eq!(setting("", "yes"), Err(error.to_owned()));
}

#[test]
fn notes_can_be_merged_into_the_manifest() {
    let documents = |text: &str| serde_saphyr::from_multiple::<Value>(text).unwrap();
    let with_foreign_text = ("", "manifest pod --vip 10.88.0.40 --arp --config-file /a\nkind:\u{85}b");
    for (_, line) in GOLDEN.iter().chain([&with_foreign_text]) {
        let manifest = printed(&line.replace("MAIN", CONTROL_PLANE_FLAGS));
        // A terminal also changes the line endings.
        let merged = (manifest.comments() + &manifest.yaml).replace('\n', "\r\n");
        assert_eq!(documents(&merged), documents(&manifest.yaml), "{merged}");
    }
}

#[test]
fn variables_take_precedence_over_flags() {
    let line: Vec<&str> = "manifest pod --address 10.88.0.41 --bgp --bgppeers 10.77.0.1:65001".split(' ').collect();
    let Manifest { yaml, notes } = generated(&line, &[("address", "10.88.0.40"), ("HOME", "/")]).unwrap();
    assert!(yaml.contains("- name: address\n      value: \"10.88.0.40\"\n"), "{yaml}");
    let warning = "warning: address (--address): address is \"10.88.0.40\" and --address is \"10.88.0.41\", which is ignored: \
         a variable takes precedence over a flag, as in kube-vip";
    assert_eq!(notes, [warning]);
}

#[test]
fn the_values_of_one_node_do_not_silently_reach_all() {
    let run = |command: &str, variables: &[(&str, &str)]| {
        let line = format!("manifest {command} {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
        generated(&line.split(' ').collect::<Vec<_>>(), variables).unwrap()
    };
    let id = [("bgp_routerid", "10.77.0.11")].as_slice();
    let source = [("bgp_sourceip", "10.77.0.11")].as_slice();
    for (command, variables, is_copied, note) in [
        ("pod", id, false, "is omitted"),
        ("daemonset", id, false, "is omitted"),
        ("pod --image kube-vip", id, true, "generate a manifest for each node"),
        ("pod", source, true, "generate a manifest for each node"),
        ("daemonset", source, true, "set it per node"),
        ("daemonset --bgpRouterID 10.77.0.11", &[], true, "set it per node"),
    ] {
        let Manifest { yaml, notes } = run(command, variables);
        assert_eq!(yaml.contains("10.77.0.11"), is_copied, "{command}: {yaml}");
        assert!(notes.concat().contains(note), "{command}: {notes:?}");
    }
    let deliberate = run("pod --bgpRouterID 10.77.0.11", &[]);
    assert!(deliberate.yaml.contains("10.77.0.11") && deliberate.notes.is_empty(), "{deliberate:?}");
}

#[test]
fn options_that_fail_on_every_node_are_rejected() {
    assert_eq!(
        errors_of("manifest pod --bgp", &[]),
        ["--address (address): no VIP is set; expected a value such as 10.0.0.40 or 2001:db8::40"],
    );
    assert_eq!(
        errors_of("manifest daemonset --arp --address 10.88.0.40", &[("svc_enable", "yes")]),
        ["--services (svc_enable): \"yes\" is not a boolean; expected true or false"],
    );
    assert_eq!(
        errors_of("manifest pod --address 10.88.0.400 --bgp --bgppeers 10.77.0.1:65001", &[]),
        ["--address (address): \"10.88.0.400\" is not an IP address; expected a value such as 10.0.0.40 or \
             2001:db8::40"],
    );
}

#[test]
fn only_a_configuration_file_can_save_a_pod_that_would_not_start() {
    for (line, expected) in [
        ("manifest daemonset --services --inCluster", "no mode is enabled"),
        ("manifest pod --address 10.88.0.40", "no mode is enabled"),
        ("kubeadm init --address 10.88.0.40 --leaderElection", "no mode is enabled"),
        ("manifest pod --address 10.88.0.40 --metal --provider-config /etc/cloud-sa/sa.json", "to elect one"),
        ("manifest pod --address 10.88.0.400 --bgp --metal --metalKeyFile /k", "is not an IP address"),
        ("manifest pod --address 10.88.0.40 --wireguard", "the pod would not start"),
    ] {
        let errors = errors_of(line, &[]);
        assert!(errors.concat().contains(expected), "{line}: {errors:?}");
    }
    for flags in ["--config-file /etc/vipcast/absent.yaml", "--image ghcr.io/kube-vip/kube-vip:v1.2.3"] {
        assert!(printed(&format!("manifest daemonset --services --inCluster {flags}")).yaml.contains("DaemonSet"));
    }
}

#[test]
fn an_ignored_option_is_named_with_its_remedy() {
    let services = "manifest services --addressRange 10.0.0.0/28";
    let anycast = "manifest pod --address 10.88.0.40 --bgp --bgppeers 10.77.0.1:65001";
    let bgp_services = format!("{services} --bgp --bgppeers 10.77.0.1:65001");
    for (command, flags, option, remedy) in [
        (services, "-n vipcast", "--namespace", "use the Helm chart with --namespace"),
        ("manifest rbac", "-n vipcast", "--namespace", "use the Helm chart with --namespace"),
        (anycast, "-n vipcast", "--namespace", "it moves only the Leases"),
        (services, "--bgppeers 10.77.0.1:65001", "--bgppeers", "without --bgp"),
        (services, "--controlPlaneHealthCheckCommand /hooks/x", "--controlPlaneHealthCheckCommand", "--controlplane"),
        (services, "--k8sConfigPath /k", "--k8sConfigPath", "--inCluster=false"),
        (&bgp_services, "--leaderElection", "--leaderElection", "use --servicesElection"),
        (anycast, "--servicesPool kubevip", "--servicesPool", "without --services"),
        (anycast, "--leaseDuration 15", "--leaseDuration", "without leader election"),
        ("sample manifest", "--interface eth0", "--interface", "`sample config`"),
    ] {
        let usual = printed(command).notes;
        let mut notes = printed(&format!("{command} {flags}")).notes;
        notes.retain(|note| !usual.contains(note));
        let is_named = |note: &str| note.starts_with(&format!("note: {option}")) && note.contains(remedy);
        assert!(matches!(&notes[..], [note] if is_named(note)), "{command} {flags}: {notes:?}");
    }
}

#[test]
fn an_option_that_takes_effect_gets_no_note() {
    let services = "manifest services --addressRange 10.0.0.0/28";
    let bgp = "manifest pod --address 10.88.0.40 --bgp --bgppeers 10.77.0.1:65001";
    for (command, flags) in [
        (services, "-n kube-system"),
        (services, "--address 10.0.1.1"),
        (services, "--leaderElection --leaseDuration 15 --leaseRenewDuration 10"),
        (bgp, "--symmetricReturnPath"),
        ("manifest services --metallbNamespace lb", "--arpBurstRate 100 --bgpFence origin"),
    ] {
        assert_eq!(printed(&format!("{command} {flags}")).notes, printed(command).notes, "{flags}");
    }
}

#[test]
fn kube_vip_has_no_password_files() {
    let expected =
        ["--bgppeers (bgp_peers): kube-vip reads passwords only from its environment, which would expose them in \
             the manifest; remove them and add them manually, or set --passwordInManifest"];
    let line = "manifest daemonset --address 10.88.0.40 --bgp --bgppeers 10.77.0.1:65001:Sesame --image ghcr.io/kube-vip/kube-vip";
    assert_eq!(errors_of(line, &[]), expected);
    assert!(printed(&format!("{line} --passwordInManifest")).yaml.contains("value: 10.77.0.1:65001:Sesame\n"));
}

#[test]
fn kubeadm_prints_the_same_pod() {
    let rest = format!("{CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
    let pod = printed(&format!("manifest pod {rest}"));
    assert_eq!(printed(&format!("kubeadm init {rest}")), pod);
    let joined = printed(&format!("kubeadm join {rest} --config /x"));
    assert_eq!(joined.yaml, pod.yaml);
    let note = "note: --config is ignored, because this command does not contact the cluster; set the pod's kubeconfig with \
         --k8sConfigPath";
    assert_eq!(joined.notes, [note]);
}

#[test]
fn flags_may_precede_each_subcommand() {
    let last = printed(&format!("manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001"));
    assert_eq!(printed(&format!("manifest {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001 pod")), last);
    assert_eq!(printed(&format!("{CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001 manifest pod")), last);
}

#[test]
fn a_service_account_in_a_static_pod_is_an_error() {
    let Manifest { yaml, notes } =
        printed(&format!("manifest pod --inCluster {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001"));
    assert!(yaml.contains("serviceAccountName: kube-vip\n") && !yaml.contains("admin.conf"), "{yaml}");
    assert!(notes.iter().any(|note| note.starts_with("error: --inCluster: a static pod may not")), "{notes:?}");
}

/// Users of the vendor's other tools have this variable in their shell.
#[test]
fn a_token_in_the_shell_does_not_change_a_manifest_that_needs_none() {
    let token = [("PACKET_AUTH_TOKEN", "Sesame")];
    for rest in ["--bgppeers 10.77.0.1:65001", "--metal --provider-config /etc/cloud-sa/cloud-sa.json"] {
        let line = format!("manifest daemonset {CONTROL_PLANE_FLAGS} {rest}");
        let line: Vec<&str> = line.split(' ').collect();
        assert_eq!(generated(&line, &token).unwrap().yaml, generated(&line, &[]).unwrap().yaml);
    }
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --metal --metalProject mine");
    let Manifest { yaml, notes } = generated(&line.split(' ').collect::<Vec<_>>(), &token).unwrap();
    assert!(yaml.contains("- name: metal_key_file\n      value: /etc/kubernetes/vipcast/metal-token\n"), "{yaml}");
    assert!(notes.concat().contains("/metal-token    # type the token"), "{notes:?}");
}

/// The lease of a pod with a service account is in the pod's namespace, unless --leaseName names another.
#[test]
fn permissions_are_bound_in_the_namespace_of_the_lease() {
    let bound = |rest: &str| {
        let yaml = printed(&format!("manifest rbac {rest}")).yaml;
        let roles = yaml.split("---\n").filter(|one| one.contains("kind: RoleBinding\n"));
        roles
            .map(|one| one.split("  namespace: ").nth(1).unwrap().lines().next().unwrap().to_owned())
            .collect::<Vec<_>>()
    };
    for kind in ["--role", "--rolebinding"] {
        assert_eq!(bound(kind), ["kube-system", "default"]);
        assert_eq!(bound(&format!("{kind} --namespace ha")), ["kube-system", "default"]);
        assert_eq!(bound(&format!("{kind} --leaseName ha/lock")), ["ha", "default"]);
        assert_eq!(bound(&format!("{kind} --leaseName default/lock")), ["default"]);
        assert_eq!(bound(&format!("{kind} --services --leaseName ha/lock")), ["ha", "kube-system", "default"]);
        assert_eq!(bound(&format!("{kind} --services --servicesLeaseName lb/lock")), ["kube-system", "lb", "default"]);
    }
    let role = printed("manifest rbac --role --leaseName ha/lock").yaml;
    assert!(
        role.contains("  name: kube-vip\n  namespace: ha\nrules:\n- apiGroups:\n  - coordination.k8s.io\n"),
        "{role}"
    );
}

fn rbac_objects(flags: &str, variables: &[(&str, &str)]) -> Vec<Value> {
    let line: Vec<&str> = ["manifest", "rbac"].into_iter().chain(flags.split_whitespace()).collect();
    let yaml = generated(&line, variables).unwrap().yaml;
    yaml.split("---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect()
}

#[test]
fn leases_are_writable_only_where_the_settings_put_them() {
    let writes_leases = |rule: &Value| rule["resources"][0] == "leases" && rule["verbs"] != json!(["list", "watch"]);
    let namespaces = |flags, variables| {
        let mut roles = rbac_objects(flags, variables);
        roles.retain(|role| role["rules"].as_array().into_iter().flatten().any(writes_leases));
        Vec::from_iter(roles.iter().map(|role| role["metadata"]["namespace"].as_str().unwrap_or("*"))).join(" ")
    };
    for (flags, expected) in [
        ("", "kube-system"),
        ("--servicesElection", "kube-system"),
        ("--leaseName ha/lock", "ha"),
        ("--services", "*"),
        ("--services --servicesElection=false", "kube-system"),
        ("--services --servicesElection=false --leaseName ha/lock --servicesLeaseName lb/lock", "ha lb"),
        ("--metallbNamespace metallb-system", "kube-system"),
        ("--config-file /etc/vipcast/namespaces.yaml", "kube-system lease-a lease-b"),
        ("--services --servicesElection", "*"),
        ("--services --servicesElection=false --perServiceElectionOnDemand", "*"),
        ("--image ghcr.io/kube-vip/kube-vip:v1.2.1", "*"),
    ] {
        assert_eq!(namespaces(flags, &[]), expected, "{flags}");
    }
    assert_eq!(namespaces("--services --servicesElection", &[("svc_namespace", "apps")]), "apps");
}

#[test]
fn the_flow_schema_has_the_requested_api_version() {
    for (flags, expected) in
        [("", None), ("--flowSchema v1beta1", Some("v1beta1")), ("--role --flowSchema v1", Some("v1"))]
    {
        let last = rbac_objects(flags, &[]).pop().unwrap();
        let version = last["apiVersion"].as_str().unwrap().strip_prefix("flowcontrol.apiserver.k8s.io/");
        assert_eq!(version, expected, "{flags}");
    }
    assert!(parse(["vipcast", "manifest", "rbac", "--flowSchema", "v2"].map(Into::into)).is_err());
    let notes = generated(&["manifest", "rbac"], &[("svc_namespace", "apps")]).unwrap().notes;
    assert!(notes.concat().ends_with("add --flowSchema v1"), "{notes:?}");
}

#[test]
fn daemonset_notes_cover_taints_and_replacement() {
    let begins = |line: &str, prefix: &str| {
        let notes = printed(line).notes;
        assert!(notes.len() == 1 && notes.concat().starts_with(prefix), "{notes:?}");
    };
    begins(
        &format!("manifest daemonset {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001"),
        "note: pods do not run on tainted nodes",
    );
    let services = "manifest daemonset --services --arp --interface eth0";
    begins(&format!("{services} --address 10.0.0.40"), "note: if a DaemonSet already serves the control-plane VIP");
    assert!(printed(services).notes.concat().contains("set --address to the control-plane VIP"));
}

fn objects_of(line: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&printed(line).yaml).unwrap()
}

#[test]
fn the_services_bundle_replaces_no_object_of_the_other_commands() {
    let flags = "--metallbNamespace lb --flowSchema v1";
    let others =
        [objects_of(&format!("manifest rbac {flags}")), objects_of("manifest daemonset --services --arp")].concat();
    let bundle = objects_of(&format!("manifest services {flags}"));
    assert_eq!(bundle.len(), others.len());
    for other in others {
        assert!(bundle.iter().all(|object| object["metadata"]["name"] != other["metadata"]["name"]), "{other}");
    }
    assert_eq!(
        spec_of_bundle("--config-file /etc/vipcast/services.yaml")["volumes"][1]["configMap"]["name"],
        "vipcast-services"
    );
}

fn spec_of_bundle(flags: &str) -> Value {
    objects_of(&format!("manifest services {flags}")).pop().unwrap()["spec"]["template"]["spec"].take()
}

#[test]
fn the_defaults_of_the_services_bundle_yield_to_its_options() {
    for (flags, arp, interface, affinity) in [
        ("--arp", Some("true"), Some("auto"), None),
        ("--interface eth1", Some("true"), None, None),
        ("--serviceInterface eth1", Some("true"), Some("eth1"), None),
        ("--table", Some("false"), None, None),
        ("--bgp --bgppeers 10.77.0.1:65001", Some("false"), None, None),
        ("--bgp --bgppeers 10.77.0.1:65001 --taint", Some("false"), None, Some("Exists")),
        ("--config-file /etc/vipcast/absent.yaml", None, None, None),
    ] {
        let spec = spec_of_bundle(flags);
        let variables = spec["containers"][0]["env"].as_array().unwrap();
        let value = |name: &str| variables.iter().find(|variable| variable["name"] == name)?["value"].as_str();
        let nodes = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let operator = nodes["nodeSelectorTerms"][0]["matchExpressions"][0]["operator"].as_str();
        assert_eq!((value("vip_arp"), value("vip_servicesinterface"), operator), (arp, interface, affinity), "{flags}");
    }
}

#[test]
fn bgp_services_prefer_workers_unless_the_options_choose_the_nodes() {
    for (flags, expected) in [
        ("--arp", None),
        ("--bgp --bgppeers 10.77.0.1:65001", Some("--servicesPreferWorkers=true")),
        ("--bgp --bgppeers 10.77.0.1:65001 --taint", None),
        ("--bgp --bgppeers 10.77.0.1:65001 --servicesPreferWorkers=false", Some("--servicesPreferWorkers=false")),
    ] {
        assert_eq!(spec_of_bundle(flags)["containers"][0]["args"][1].as_str(), expected, "{flags}");
    }
}

#[test]
fn all_ranges_go_into_the_named_pool() {
    let objects =
        objects_of("manifest services --addressRange 10.0.0.8/29 --addressRange fd00::1-fd00::9 --servicesPool lb/a");
    let pool = objects.iter().find(|object| object["kind"] == "ConfigMap").unwrap();
    assert_eq!(pool["metadata"], json!({"name": "a", "namespace": "lb"}));
    assert_eq!(pool["data"], json!({"range-global": "10.0.0.8/29,fd00::1-fd00::9"}));
}

#[test]
fn a_range_with_host_bits_causes_a_warning() {
    let notes = printed("manifest services --addressRange 10.0.1.0/24,10.0.0.200/24").notes;
    assert!(matches!(&notes[..], [note] if note.contains("10.0.0.200/24")), "{notes:?}");
}

#[test]
fn the_services_bundle_rejects_what_could_not_work() {
    for (flags, subject) in [
        ("--addressRange=", "--addressRange"),
        ("--addressRange 10.0.0.200-256", "--addressRange"),
        ("--addressRange 10.0.0.9-10.0.0.1", "--addressRange"),
        ("--addressRange 10.0.0.1-fd00::1", "--addressRange"),
        ("--addressRange 10.0.0.8/29`", "--addressRange"),
        ("--addressRange 10.0.0.8/29 --metallbNamespace lb", "--metallbNamespace"),
        ("--controlplane --address 10.0.0.40", "--controlplane"),
        ("--image kube-vip", "--image"),
    ] {
        let errors = errors_of(&format!("manifest services {flags}"), &[]);
        assert!(matches!(&errors[..], [error] if error.starts_with(subject)), "{flags}: {errors:?}");
    }
}

/// A DaemonSet also mounts the operator's own files from the Secret.
#[test]
fn notes_add_the_operators_files_to_the_secret() {
    let line = format!(
        "manifest daemonset --taint {CONTROL_PLANE_FLAGS} --peerAddress 10.77.0.4 --peerAS 65004 --peerPassFile /etc/vipcast/bgp"
    );
    let expected = "note: password files are mounted from a Secret; create it before applying the manifest: kubectl -n \
         kube-system create secret generic vipcast --from-file=/etc/vipcast/bgp";
    assert_eq!(printed(&line).notes, [expected]);
    let both = printed(&format!("{line} --bgppeers 10.77.0.1:65001:x")).notes.concat();
    let create = "create secret generic vipcast --from-file=vipcast-secrets --from-file=/etc/vipcast/bgp && rm -r";
    assert!(both.contains(create), "{both}");
    let twins = format!("{line} --bgppeers 10.77.0.1:65001 --bgpPeerOptions 10.77.0.1;password-file=/etc/kube-vip/bgp");
    let Manifest { yaml, .. } = printed(&twins.replace("kube-vip/bgp", "kube-vip/leaf-1"));
    assert_eq!(yaml.matches("secretName: vipcast\n").count(), 2, "{yaml}");
    assert_eq!(errors_of(&twins, &[]).len(), 1);
    let cloud = format!(
        "manifest daemonset --taint {CONTROL_PLANE_FLAGS} --metal --provider-config /etc/cloud-sa/cloud-sa.json"
    );
    let create =
        "kubectl -n kube-system create secret generic metal-cloud-config --from-file=/etc/cloud-sa/cloud-sa.json";
    assert!(printed(&cloud).notes.concat().ends_with(create), "{:?}", printed(&cloud).notes);
}

/// A default in a variable would override the file.
#[test]
fn defaults_do_not_override_the_file() {
    let yaml = printed("manifest pod --config-file /etc/vipcast.yaml --bgp --leaderElection --address 10.88.0.40").yaml;
    let names: Vec<&str> = yaml.lines().filter_map(|line| line.trim().strip_prefix("- name: ")).collect();
    for defaulted in ["port", "vip_arp", "bgp_as", "vip_leasename", "vip_leaseduration", "cp_namespace"] {
        assert!(!names.contains(&defaulted), "{defaulted} is in {names:?}");
    }
    assert!(names.contains(&"bgp_enable"), "{names:?}");
}

#[test]
fn a_configuration_file_disables_the_liveness_probe() {
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
    assert!(printed(&line).yaml.contains("livenessProbe"));
    let Manifest { yaml, notes } = printed(&format!("{line} --config-file /etc/vipcast/config.yaml"));
    assert!(!yaml.contains("livenessProbe") && yaml.contains("readinessProbe"), "{yaml}");
    let about = "note: there is no liveness probe, because --config-file may enable a provider";
    assert_eq!(notes.iter().filter(|note| note.starts_with(about)).count(), 1, "{notes:?}");
}

/// The pod spec generated for one of the files of [`read`].
fn spec_for_file(kind: &str, file: &str) -> Value {
    let yaml = printed(&format!("manifest {kind} --config-file /etc/vipcast/{file}.yaml")).yaml;
    let object: Value = serde_saphyr::from_str(&yaml).unwrap();
    object.pointer("/spec/template/spec").unwrap_or(&object["spec"]).clone()
}

fn column(list: &Value, key: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[key].clone()).collect()
}

#[test]
fn capabilities_follow_the_file_and_its_overrides() {
    let added = |file| spec_for_file("pod", file)["containers"][0]["securityContext"]["capabilities"]["add"].clone();
    assert_eq!(added("arp"), json!(["NET_ADMIN", "NET_RAW"]));
    assert_eq!(added("example"), json!(["NET_ADMIN", "NET_RAW", "SYS_NICE"]));
    assert_eq!(added("absent"), json!(["NET_ADMIN", "NET_BIND_SERVICE", "NET_RAW", "SYS_NICE"]));
}

#[test]
fn each_of_thousands_of_overrides_counts_and_none_is_copied() {
    let container = &spec_for_file("daemonset", "large")["containers"][0];
    assert_eq!(container["securityContext"]["capabilities"]["add"], json!(["NET_ADMIN", "NET_RAW"]));
    assert_eq!(column(&container["env"], "name"), json!(["vip_nodename", "config_file"]));
}

#[test]
fn mounts_follow_the_file() {
    let mounts = column(&spec_for_file("pod", "arp")["containers"][0]["volumeMounts"], "mountPath");
    assert_eq!(mounts, json!(["/k", "/run/vipcast", "/ca", "/etc/vipcast"]));
    let sources = json!([{"configMap": {"name": "vipcast"}}, {"secret": {"name": "vipcast", "optional": true}}]);
    assert_eq!(spec_for_file("daemonset", "example")["volumes"][2]["projected"]["sources"], sources);
}

#[test]
fn a_services_only_file_decides_features_probes_and_permissions() {
    let container = &spec_for_file("daemonset", "services")["containers"][0];
    assert_eq!(column(&container["env"], "name"), json!(["vip_nodename", "prometheus_server", "config_file"]));
    let probe = json!(["/vipcast", "--log=8", "status", "--controlSocket", "/run/v/s", "--ready"]);
    assert_eq!(container["readinessProbe"]["exec"]["command"], probe);
    let by_flags = printed("manifest rbac --services --servicesPool kubevip");
    assert_eq!(printed("manifest rbac --config-file /etc/vipcast/services.yaml"), by_flags);
}

#[test]
fn rbac_covers_the_pool_of_every_override() {
    let Manifest { yaml, notes } = printed("manifest rbac --role --config-file /etc/vipcast/pools.yaml");
    let documents: Vec<Value> = yaml.split("---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect();
    for namespace in ["kube-system", "edge"] {
        let mut roles = documents.iter().filter(|document| document["kind"] == "Role");
        let role = roles.find(|role| role["metadata"]["namespace"] == namespace);
        let rules = role.unwrap_or_else(|| panic!("no Role in {namespace}: {notes:?}"))["rules"].as_array().unwrap();
        let rule = rules.iter().find(|rule| rule["resources"] == json!(["configmaps"])).unwrap();
        assert_eq!(rule["resourceNames"], json!(["kubevip", "rack2"]), "{namespace}");
    }
}

#[test]
fn rbac_covers_the_namespaces_of_every_override() {
    let Manifest { yaml, notes } = printed("manifest rbac --role --config-file /etc/vipcast/namespaces.yaml");
    let documents: Vec<Value> = yaml.split("---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect();
    let roles = documents.iter().filter(|document| document["kind"] == "Role");
    let mut namespaces: Vec<&str> = roles.map(|role| role["metadata"]["namespace"].as_str().unwrap()).collect();
    namespaces.sort_unstable();
    let expected = ["apps-a", "apps-b", "default", "kube-system", "lease-a", "lease-b", "metallb-a", "metallb-b"];
    assert_eq!(namespaces, expected, "{notes:?}");
}

#[test]
fn arp_on_loopback_prints_a_manifest_with_a_warning() {
    let Manifest { yaml, notes } = printed("manifest pod --arp --interface lo --address 10.0.0.40");
    assert!(yaml.contains("value: lo\n"), "{yaml}");
    assert!(matches!(&notes[..], [note] if note.starts_with("warning: --interface")), "{notes:?}");
}

#[test]
fn a_health_check_command_is_passed_on_with_its_program() {
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
    let manifest = printed(&format!("{line} --controlPlaneHealthCheckCommand /opt/check"));
    let pod: Value = serde_saphyr::from_str(&manifest.yaml).unwrap();
    let container = &pod["spec"]["containers"][0];
    let variable = json!({"name": "control_plane_health_check_command", "value": "/opt/check"});
    assert!(container["env"].as_array().unwrap().contains(&variable), "{container}");
    let mounts = json!(["/etc/kubernetes/admin.conf", "/run/vipcast", "/opt/check"]);
    assert_eq!(column(&container["volumeMounts"], "mountPath"), mounts);
}

#[test]
fn the_cluster_api_example_has_the_generated_static_pod() {
    let example: Value = serde_saphyr::from_str(include_str!("../../../../docs/examples/cluster-api.yaml")).unwrap();
    let content = example["spec"]["kubeadmConfigSpec"]["files"][0]["content"].as_str().unwrap();
    let content = content
        .replace("${CONTROL_PLANE_ENDPOINT_IP}", "192.168.0.75")
        .replace("${VIP_NETWORK_INTERFACE:=\"\"}", "ens192")
        .replace("${VIPCAST_IMAGE}", concat!("vipcast:", env!("CARGO_PKG_VERSION")));
    let generated =
        printed("manifest pod --interface ens192 --address 192.168.0.75 --controlplane --arp --leaderElection").yaml;
    let [example, generated] = [content, generated].map(|yaml| serde_saphyr::from_str::<Value>(&yaml).unwrap());
    assert_eq!(example, generated);
}

#[test]
fn hooks_are_passed_on_with_their_files_but_without_credentials() {
    let line = |url: &str| {
        format!(
            "manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001 --gainHookURL {url} --hookHeadersFile \
             /etc/vipcast/headers --hookCA /ca.crt --lossHookCommand /opt/hook"
        )
    };
    let pod: Value = serde_saphyr::from_str(&printed(&line("https://api.example/{{vip}}")).yaml).unwrap();
    let container = &pod["spec"]["containers"][0];
    let value =
        |name: &str| &container["env"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()["value"];
    assert_eq!([value("gain_hook_url"), value("loss_hook_command")], ["https://api.example/{{vip}}", "/opt/hook"]);
    let mounts = json!(["/etc/kubernetes/admin.conf", "/run/vipcast", "/etc/vipcast", "/ca.crt", "/opt/hook"]);
    assert_eq!(column(&container["volumeMounts"], "mountPath"), mounts);
    let expected = "--gainHookURL (gain_hook_url): the URL contains credentials, which the manifest would expose; move \
                    them to --hookHeadersFile, or set --passwordInManifest";
    for url in ["https://me:Sesame@api.example", "https://api.example/?token=Sesame"] {
        assert_eq!(errors_of(&line(url), &[]), [expected]);
        assert!(printed(&(line(url) + " --passwordInManifest")).yaml.contains(url));
    }
}

/// Every given option appears in the manifest, as a variable or, if it has none, as an argument.
#[test]
fn no_option_is_lost() {
    // A mount and the downward API supply these. Secrets are moved to files.
    const ELSEWHERE: [&str; 2] = ["k8sConfigPath", "nodeName"];
    for spec in OPTIONS.iter().filter(|spec| !spec.kind.is_secret() && !ELSEWHERE.contains(&spec.flag)) {
        let value = match spec.kind {
            Kind::Switch => "true",
            _ if spec.flag == "controlSocket" => "/run/x/y",
            _ => "/a/7",
        };
        let flag = format!("--{}={value}", spec.flag);
        // Options are not validated for a kube-vip image.
        let mut line = vec!["manifest", "daemonset", "--image", "kube-vip:1"];
        let mut variables = Vec::new();
        match spec.variables.first() {
            Some(name) => variables.push((*name, value)),
            None if spec.flag == "inCluster" => continue,
            None => line.push(&flag),
        }
        if spec.flag != "vip" {
            line.push("--address=10.88.0.40");
        }
        let yaml = generated(&line, &variables).unwrap().yaml;
        let text = if value == "true" { "\"true\"" } else { value };
        let expected = match spec.variables.first() {
            Some(name) if !["config_file", "svc_prefer_workers"].contains(name) => {
                format!("- name: {name}\n          value: {text}\n")
            }
            _ => format!("- {flag}\n"),
        };
        assert!(yaml.contains(&expected) || spec.flag == "address", "{expected} is not in\n{yaml}");
    }
}

/// The command lines behind the kustomize base and the Helm chart. A ConfigMap supplies the configuration, so the
/// pods have every capability that it can need.
const PACKAGED: &[(&str, &str)] = &[
    ("daemonset", "manifest daemonset --inCluster --config-file /etc/vipcast/config.yaml"),
    ("rbac", "manifest rbac --services --servicesPool kubevip"),
];
const PACKAGE_ADDITIONS: &[(&str, &str)] = &[
    // Passwords belong in a Secret, not in the ConfigMap.
    (
        "          name: configuration\n          readOnly: true\n",
        "          name: configuration\n          readOnly: true\n        - mountPath: /etc/vipcast-secrets\n          name: \
         secrets\n          readOnly: true\n",
    ),
    (
        "          name: vipcast\n        name: configuration\n",
        "          name: vipcast\n        name: configuration\n      - name: secrets\n        secret:\n          optional: \
         true\n          secretName: vipcast\n",
    ),
    // The control-plane VIP needs pods on tainted nodes. Graceful shutdown can take a minute.
    (
        "      terminationGracePeriodSeconds: 80\n",
        "      terminationGracePeriodSeconds: 80\n      tolerations:\n      - effect: NoSchedule\n        operator: Exists\n      \
         - effect: NoExecute\n        operator: Exists\n",
    ),
];

/// Copies the configuration schema into the chart's. The socket is omitted, because the probes use the default path.
/// Helm reads an unquoted `off` as false, so the keys with that keyword also accept false.
const REGENERATE: &str = r#"jq -c --slurpfile ours docs/config.schema.json '.properties.config.properties = ($ours[0].properties |
    del(.apiVersion, .kind, .control.properties.socket) |
    walk(if (.description? | strings | test("or off") and (test("socket") | not)) // false then {anyOf: [., {const: false}]} else . end))
    ' docs/chart/values.schema.json >new && mv new docs/chart/values.schema.json"#;

/// Does to a schema what [`REGENERATE`] does, and checks that the chart turns each such false back into `off`.
fn accept_false_for_off(schema: &mut Value) {
    if let Value::Array(items) = schema {
        items.iter_mut().for_each(accept_false_for_off);
    }
    for (key, child) in schema.as_object_mut().into_iter().flatten() {
        accept_false_for_off(child);
        if key != "socket" && child["description"].as_str().is_some_and(|text| text.contains("or off")) {
            let helpers = include_str!("../../../../docs/chart/templates/_helpers.tpl");
            assert!(helpers.contains(&format!("{key:?}")), "add {key} to $mayBeOff in the chart");
            *child = json!({"anyOf": [child.take(), {"const": false}]});
        }
    }
}

#[test]
fn the_chart_schema_matches_the_configuration_schema() {
    let [mut config, values] = ["config.schema.json", "chart/values.schema.json"].map(|file| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(file);
        serde_json::from_str::<Value>(&std::fs::read_to_string(path).unwrap()).unwrap()
    });
    // The template writes them.
    for known in ["apiVersion", "kind"] {
        config["properties"].as_object_mut().unwrap().remove(known);
    }
    config["properties"]["control"]["properties"].as_object_mut().unwrap().remove("socket");
    accept_false_for_off(&mut config);
    let of_values = &values["properties"]["config"];
    assert!(of_values["properties"] == config["properties"], "regenerate it: {REGENERATE}");
}

/// The scenario `55-packages` compares the rendered chart with this base.
#[test]
fn the_kustomize_base_matches_the_generated_manifests() {
    for (name, line) in PACKAGED {
        let expected = PACKAGE_ADDITIONS.iter().fold(printed(line).yaml, |text, (old, new)| text.replace(old, new));
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("docs/kustomize/{name}.yaml"));
        assert_eq!(std::fs::read_to_string(&path).unwrap_or_default(), expected, "{}", path.display());
    }
}

/// A chart cannot read files outside its directory.
#[test]
fn the_chart_has_the_shipped_alert_rules() {
    let [shipped, copy] = ["alerts.yaml", "chart/alerts.yaml"]
        .map(|file| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(file)).unwrap());
    assert!(shipped == copy, "update the copy: cp docs/alerts.yaml docs/chart/");
}

#[test]
fn a_password_without_its_peer_gets_no_file() {
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --annotations metal.equinix.com");
    let Manifest { yaml, notes } = printed(&format!("{line} --peerPass Sesame"));
    let warning = "warning: --peerPass (bgp_peerpass): has no effect: it applies to the --peerAddress peer, which is not \
                   set; for other peers, set --bgpPeerOptions '*;password-file=PATH'";
    assert_eq!(notes, [warning]);
    assert_eq!(yaml, printed(&line).yaml);

    let yaml = printed(&format!("{line} --bgpPeerOptions *;password-file=/etc/bgp/password")).yaml;
    assert!(yaml.contains("mountPath: /etc/bgp/password\n"), "{yaml}");

    // Here the file may name the peer.
    let yaml = printed("manifest pod --config-file /etc/vipcast/unknown.yaml --peerPass Sesame").yaml;
    assert!(yaml.contains("value: /etc/kubernetes/vipcast/bgp-peer\n") && !yaml.contains("Sesame"), "{yaml}");
}

#[test]
fn a_host_with_k3s_or_rke2_gets_the_option_for_its_kubeconfig() {
    let advised = |command: &str, files: &[&str]| {
        let line = format!("vipcast manifest {command} {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
        let Ok(Action::Manifest(request, flags)) = parse(line.split(' ').map(Into::into)) else { panic!("{line}") };
        let read = |path: &Path| {
            let exists = files.iter().any(|file| Path::new(file) == path);
            Err(if exists { ReadError::Io(std::io::ErrorKind::PermissionDenied.into()) } else { ReadError::NotFound })
        };
        let notes = generate(&request, flags, Vec::new(), &read).unwrap().notes;
        notes.iter().find_map(|note| Some(note.split_once("add --k8sConfigPath ")?.1.to_owned()))
    };
    let [k3s, rke2] = ["/etc/rancher/k3s/k3s.yaml", "/etc/rancher/rke2/rke2.yaml"];
    assert_eq!(advised("pod", &[k3s]).as_deref(), Some(k3s));
    assert_eq!(advised("daemonset", &[rke2]).as_deref(), Some(rke2));
    assert_eq!(advised("pod", &[]), None);
    assert_eq!(advised("pod", &[k3s, "/etc/kubernetes/admin.conf"]), None);
    assert_eq!(advised("pod --k8sConfigPath /k", &[k3s]), None);
    assert_eq!(advised("daemonset --inCluster", &[k3s]), None);
}

/// The variables of the pod for these arguments. An unreadable configuration file turns validation off.
fn written_variables(arguments: &[&str]) -> Vec<Value> {
    let line =
        [&["manifest", "pod", "--passwordInManifest", "--config-file=/etc/vipcast/absent.yaml"], arguments].concat();
    let pod: Value = serde_saphyr::from_str(&generated(&line, &[]).unwrap().yaml).unwrap();
    pod["spec"]["containers"][0]["env"].as_array().unwrap().clone()
}

#[test]
fn the_kubelet_does_not_expand_passwords_tokens_hooks_or_commands() {
    let chart = include_str!("../../../../docs/chart/templates/_env.tpl");
    for spec in OPTIONS.iter().filter(|spec| spec.kind == Kind::Secret) {
        let name = spec.variables[0];
        let line = ["manifest", "pod", "--passwordInManifest", "--config-file=/etc/vipcast/absent.yaml"];
        let yaml = generated(&line, &[(name, "a$$b$(vip_nodename)$c$")]).unwrap().yaml;
        assert!(yaml.contains("a$$$$b$$(vip_nodename)$c$"), "{name}: {yaml}");
        assert!(chart.contains(&format!("{name:?}")), "the chart does not escape {name}");
    }
}

#[test]
fn only_what_the_kubelet_changes_is_escaped() {
    for (typed, written) in [
        ("${SECRET}", "${SECRET}"),
        ("$SECRET", "$SECRET"),
        ("${A}-${B}$", "${A}-${B}$"),
        ("${{ secrets.BGP }}", "${{ secrets.BGP }}"),
        ("Pa$$w0rd", "Pa$$$$w0rd"),
        ("a$(port)", "a$$(port)"),
        ("$$(port)", "$$$$(port)"),
        ("$$$(port)", "$$$$$$(port)"),
        ("$$$a", "$$$$$a"),
        ("Pa$ßwort", "Pa$$ßwort"),
        ("5$$€", "5$$$$€"),
    ] {
        let variables = written_variables(&["--peerPass", typed]);
        assert!(variables.contains(&json!({"name": "bgp_peerpass", "value": written})), "{typed}: {variables:?}");
    }
}

#[test]
fn only_the_passwords_of_a_peer_list_are_escaped() {
    for (typed, written) in [
        ("10.0.0.1:1:Pa$$w0rd", "10.0.0.1:1:Pa$$$$w0rd"),
        ("10.0.0.1:1:$:true, [fd00::1]:2:$(A)],", "10.0.0.1:1:$:true, [fd00::1]:2:$$(A)],"),
        ("10.0.0.1:1:a$$\n10.0.0.1:1:a$$\n", "10.0.0.1:1:a$$$$\n10.0.0.1:1:a$$$$\n"),
        (
            "unnumbered:$(LINK):$(AS):$$,unnumbered:$(LINK):$(AS)",
            "unnumbered:$(LINK):$(AS):$$$$,unnumbered:$(LINK):$(AS)",
        ),
        ("$(ROUTER):$(AS):$$:$(MULTIHOP)", "$(ROUTER):$(AS):$$$$:$(MULTIHOP)"),
        ("10.0.0.1:1:$$/mpbgp_ipv4=$(IP)", "10.0.0.1:1:$$$$/mpbgp_ipv4=$(IP)"),
        ("10.0.0.1:1:${SECRET}:true", "10.0.0.1:1:${SECRET}:true"),
    ] {
        let variables = written_variables(&["--bgppeers", typed]);
        assert!(variables.contains(&json!({"name": "bgp_peers", "value": written})), "{typed}: {variables:?}");
    }
}

#[test]
fn the_kubelet_may_expand_other_values() {
    let peers = "--bgppeers=unnumbered:$(LINK)";
    let variables =
        written_variables(&["--leaseName=$(vip_nodename)", "--peerPassFile=/etc/vipcast/$(vip_nodename)", peers]);
    for (name, value) in [
        ("vip_leasename", "$(vip_nodename)"),
        ("bgp_peerpass_file", "/etc/vipcast/$(vip_nodename)"),
        ("bgp_peers", "unnumbered:$(LINK)"),
    ] {
        assert!(variables.contains(&json!({"name": name, "value": value})), "{name}: {variables:?}");
    }
}

#[test]
fn a_path_that_a_pod_cannot_mount_is_refused() {
    for spec in OPTIONS.iter().filter(|spec| spec.value == "PATH") {
        for (path, reason) in
            [("a.yaml", "is relative"), ("~/a/b/c/d", "is relative"), ("/etc/a/../b", "contains \"..\"")]
        {
            for kind in ["pod", "daemonset"] {
                // The file turns validation off. A later flag replaces it.
                let line = format!("manifest {kind} --config-file /etc/vipcast/absent.yaml --{} {path}", spec.flag);
                let errors = errors_of(&line, &[]);
                let expected = format!("{path:?} {reason}, so the pod cannot mount it; ");
                assert!(
                    matches!(&errors[..], [error] if error.contains(spec.flag) && error.contains(&expected)),
                    "{line}: {errors:?}"
                );
            }
        }
    }
}

#[test]
fn a_path_may_start_with_a_placeholder() {
    let generate = |flag: &str, path: &str| {
        let option = format!("--{flag}={path}");
        generated(&["manifest", "pod", "--config-file=/etc/vipcast/absent.yaml", &option], &[])
    };
    for spec in OPTIONS.iter().filter(|spec| spec.value == "PATH") {
        for start in ["${DIR}", "$DIR", "{{ dir }}", "<%= dir %>", "%DIR%", "@DIR@", "__dir__", "((dir))", "K8S_DIR"] {
            let yaml = generate(spec.flag, &format!("{start}/a.conf")).unwrap().yaml;
            assert!(yaml.lines().any(|line| line.contains(" path: ") && line.contains(start)), "{}: {yaml}", spec.flag);
        }
        for path in ["config.yaml", "Config", "CA.PEM", "_out/kubeconfig", "./${FILE}", "pki/${FILE}", "${DIR}/../a"] {
            assert!(generate(spec.flag, path).is_err(), "--{} {path}", spec.flag);
        }
    }
}

#[test]
fn a_relative_path_is_refused_in_every_source() {
    let relative = "is relative, so the pod cannot mount it; give the absolute path on the node";
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
    assert_eq!(
        errors_of(&format!("{line} --bgpPeerOptions *;password-file=pw"), &[("hook_ca", "./ca")]),
        [
            format!("hook_ca (--hookCA): \"./ca\" {relative}"),
            format!("--bgpPeerOptions (bgp_peer_options): \"pw\" {relative}")
        ]
    );
    let errors = errors_of("manifest pod --config-file /etc/vipcast/relative.yaml", &[]);
    assert_eq!(errors[0], format!("--config-file (config_file): \"pw\" {relative}"));
    assert!(errors.len() == 2 && errors[1].contains("health.caFile"), "{errors:?}");
    assert!(errors_of(&format!("{line} --gainHookCommand /opt/../hook"), &[])[0].contains("contains \"..\""));
    assert!(errors_of(&format!("{line} --image kube-vip:1 --config-file c.yaml"), &[])[0].ends_with(relative));
}

#[test]
fn a_path_that_is_not_mounted_may_be_relative() {
    assert!(printed("manifest rbac --config-file config.yaml").yaml.contains("ClusterRole"));
    let line = format!("manifest daemonset {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001 --inCluster");
    assert_eq!(printed(&format!("{line} --k8sConfigPath admin.conf")).yaml, printed(&line).yaml);
    assert!(printed(&format!("{line} --hookCA /etc/a..b/./ca")).yaml.contains("mountPath: /etc/a..b/./ca"));
}

#[test]
fn an_empty_path_mounts_nothing() {
    let line = format!("manifest pod {CONTROL_PLANE_FLAGS} --bgppeers 10.77.0.1:65001");
    let empty = "--k8sConfigPath= --hookCA= --hookHeadersFile= --peerPassFile= --provider-config=";
    assert_eq!(printed(&format!("{line} {empty}")).yaml, printed(&line).yaml);
}
