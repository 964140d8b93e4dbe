mod applying;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use super::change::{changed_secrets, next_pod};
use super::error::Error;
use super::options::Options;
use super::pod::{self, Pod, items_at, parse_yaml};
use super::store::{self, Files, Snapshot, Store};
use super::watch::Expectation;
use super::{InstallRequest, comments, diff, preflight};
use crate::commands::cli::args::{self, Action};
use crate::commands::cli::manifest::{self, SecretFile};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::testing::Dir;
use vipcast_runtime::files::testing::saved_forms;
use vipcast_settings::RawConfig;

const BGP: &str = "--interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection --localAS 65000";
const KUBE_VIP: &str = include_str!("../../../../tests/golden/inputs/1.2.3-pod.yaml");
const KUBE_VIP_0_3: &str = include_str!("../../../../tests/golden/inputs/0.3.7-manager.yaml");

fn request(line: &str) -> InstallRequest {
    let words = ["vipcast", "install"].into_iter().chain(line.split_whitespace());
    let Ok(Action::Install(request)) = args::parse(words.map(Into::into)) else { panic!("{line}") };
    request
}

/// The new pod, and its typed secrets as `FILE=SECRET`.
fn try_install(installed: Option<&Pod>, line: &str) -> Result<(Pod, Vec<String>), Error> {
    let request = request(line);
    let given = Options::new(&RawConfig::new(request.flags.clone(), []));
    let (pod, secrets) = next_pod(&request, &given, installed)?;
    let typed =
        secrets.iter().filter_map(|(name, it)| Some(format!("{name}={}", it.content.as_ref()?.expose_secret())));
    Ok((pod, typed.collect()))
}

/// Also checks that a repeat changes nothing.
fn install(installed: Option<&Pod>, line: &str) -> Pod {
    let (pod, _) = try_install(installed, line).unwrap();
    let written = parse(&manifest::yaml_document(&pod.to_document()));
    let (repeated, _) = try_install(Some(&written), line).unwrap();
    assert!(repeated == pod, "{line}: {:#?}", diff::describe_pod(Some(&pod), &repeated));
    pod
}

fn first(flags: &str) -> Pod {
    install(None, &format!("{BGP} {flags}"))
}

fn parse(text: &str) -> Pod {
    Pod::from_bytes(text.as_bytes()).unwrap()
}

fn changes(installed: &Pod, line: &str) -> Vec<String> {
    diff::describe_pod(Some(installed), &install(Some(installed), line)).iter().map(|it| it.trim().to_owned()).collect()
}

fn variable<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    items_at(&pod.container, "/env").iter().find(|variable| variable["name"] == name)?["value"].as_str()
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().unwrap().push(item);
}

#[test]
fn a_first_pod_is_the_generated_one() {
    let golden = include_str!("../../../../tests/golden/manifests/pod-secrets.yaml");
    let (header, yaml) = golden.split_once('\n').unwrap();
    let line = header.strip_prefix("# vipcast manifest pod ").unwrap();
    assert_eq!(manifest::yaml_document(&install(None, line).to_document()), yaml);
    let secrets = ["bgp-10.77.0.1=Sesame-1", "bgp-10.77.0.4=Sesame-3", "bgp-fd77--2=Sesame-2"];
    assert_eq!(try_install(None, line).unwrap().1, secrets);
}

#[test]
fn every_generated_pod_stays_as_it_is_without_options() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/manifests");
    for name in ["pod", "pod-arp", "pod-everything-needed", "pod-members", "pod-metal", "pod-of-0.3", "pod-secrets"] {
        let pod = parse(&fs::read_to_string(directory.join(format!("{name}.yaml"))).unwrap());
        assert_eq!(changes(&pod, ""), [""; 0], "{name}");
        assert_eq!(changes(&pod, "--image vipcast:2"), ["- image: vipcast:0.1.0", "+ image: vipcast:2"], "{name}");
    }
}

#[test]
fn a_change_gives_the_pod_of_all_options() {
    let peer = "--bgppeers 10.77.0.1:65001";
    for (old, given, all) in [
        (peer, "--bgpPeerOptions *;bfd", "--bgppeers 10.77.0.1:65001 --bgpPeerOptions *;bfd"),
        ("--bgppeers 10.77.0.1:65001 --bgpPeerOptions *;bfd", "--bgpPeerOptions=", peer),
        (peer, "--k8sConfigPath /k/conf", "--bgppeers 10.77.0.1:65001 --k8sConfigPath /k/conf"),
        ("--bgppeers 10.77.0.1:65001 --k8sConfigPath /k/conf", "--k8sConfigPath=", peer),
        ("--bgppeers 10.77.0.1:65001:a", peer, peer),
        ("--bgppeers 10.77.0.1:65001:a", "--bgppeers 10.77.0.2:1:x", "--bgppeers 10.77.0.2:1:x"),
        ("--peerAddress 10.77.0.1 --peerPass a", "--peerPass=", "--peerAddress 10.77.0.1"),
        (peer, "--services", "--bgppeers 10.77.0.1:65001 --services"),
    ] {
        let changed = install(Some(&first(old)), given);
        assert_eq!(diff::describe_pod(Some(&changed), &first(all)), [""; 0], "{old}, then {given}");
    }
    let legacy = install(Some(&first(peer)), "--vip 10.88.0.41");
    assert_eq!([variable(&legacy, "address"), variable(&legacy, "vip_address")], [None, Some("10.88.0.41")]);
}

#[test]
fn peer_options_and_passwords_change_independently() {
    let pod = first("--bgppeers 10.77.0.1:65001:a,[fd77::2]:65002:b --bgpPeerOptions 10.77.0.1;med=5");
    let [one, two] = ["10.77.0.1", "fd77--2"].map(|peer| format!("password-file=/etc/kubernetes/vipcast/bgp-{peer}"));
    for (line, expected) in [
        ("--bgpPeerOptions *;bfd", format!("*;bfd,10.77.0.1;{one},fd77::2;{two}")),
        ("--bgppeers 10.77.0.1:65001:x", format!("10.77.0.1;med=5;{one}")),
        ("--bgpPeerOptions 10.77.0.1;password-file=/p", format!("10.77.0.1;password-file=/p,fd77::2;{two}")),
    ] {
        assert_eq!(variable(&install(Some(&pod), line), "bgp_peer_options"), Some(expected.as_str()), "{line}");
    }
}

#[test]
fn a_new_secret_leaves_the_pod_alone() {
    for (flags, line, secret) in [
        ("--bgppeers 10.77.0.1:65001:a:true", "--bgppeers 10.77.0.1:65001:b:true", "bgp-10.77.0.1=b"),
        ("--peerAddress 10.77.0.1 --peerPass a", "--peerPass b$$c", "bgp-10.77.0.1=b$$c"),
        ("--metal --metalProject mine --metalKey a", "--metalKey b", "metal-token=b"),
    ] {
        let pod = first(flags);
        assert_eq!(changes(&pod, line), [""; 0]);
        assert_eq!(try_install(Some(&pod), line).unwrap().1, [secret]);
    }
}

#[test]
fn a_secret_leaves_the_manifest_as_the_kubelet_passes_it_on_and_is_never_shown() {
    let password = "Se$$same$(vip_nodename)";
    let in_variable = first(&format!("--bgppeers 10.77.0.1:65001:{password} --passwordInManifest"));
    let mut in_args = first("--peerAddress 10.77.0.1");
    in_args.container["args"] = json!(["manager", "--peerPass", "Se$$$$same$$(vip_nodename)"]);
    for installed in [in_variable, in_args] {
        let (pod, secrets) = try_install(Some(&installed), "").unwrap();
        assert_eq!(secrets, [format!("bgp-10.77.0.1={password}")]);
        let lines = [diff::describe_pod(Some(&installed), &pod), diff::describe_pod(None, &installed)].concat();
        let output = format!("{}{}", lines.concat(), pod.to_document());
        assert!(!output.contains("same"), "{output}");
    }
}

#[test]
fn edits_survive_a_change() {
    let edit = |mut pod: Pod| {
        pod.frame["metadata"]["labels"] = json!({"team": "net"});
        pod.frame["spec"]["futureField"] = json!({"a": 1});
        push(&mut pod.frame["spec"]["containers"], json!({"name": "sidecar", "image": "busybox"}));
        push(&mut pod.frame["spec"]["volumes"], json!({"name": "logs", "emptyDir": {}}));
        push(&mut pod.container["volumeMounts"], json!({"name": "logs", "mountPath": "/logs"}));
        push(
            &mut pod.container["env"],
            json!({"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}),
        );
        push(&mut pod.container["env"], json!({"name": "bgp_routerid", "value": "$(IP)"}));
        push(&mut pod.container["env"], json!({"name": "vip_loglevel", "value": "0"}));
        pod.container["resources"]["limits"] = json!({"memory": "1Gi"});
        pod.container["imagePullPolicy"] = json!("Always");
        pod.container.as_object_mut().unwrap().remove("livenessProbe");
        pod
    };
    let installed = edit(first("--bgppeers 10.77.0.1:65001"));
    assert_eq!(changes(&installed, ""), [""; 0]);
    let line = "--bgppeers 10.77.0.1:65001:a --bgpPeerOptions *;bfd --image vipcast:2";
    assert_eq!(diff::describe_pod(Some(&install(Some(&installed), line)), &edit(first(line))), [""; 0]);
    assert_eq!(variable(&install(Some(&installed), "--bgpRouterID 1.1.1.1"), "bgp_routerid"), Some("1.1.1.1"));
}

#[test]
fn a_wrapped_program_stops_the_change() {
    let mut pod = first("--bgppeers 10.77.0.1:65001");
    pod.container["command"] = json!(["/bin/sh", "-c", "exec /kube-vip \"$@\""]);
    assert!(matches!(try_install(Some(&pod), ""), Err(Error::ForeignCommand)));
}

#[test]
fn the_image_alone_migrates_kube_vip() {
    let kubespray = include_str!("../../../../tests/golden/inputs/kubespray-arp.yaml");
    let start = include_str!("../../../../tests/golden/inputs/0.3-start.yaml");
    for text in [KUBE_VIP, KUBE_VIP_0_3, kubespray, start] {
        let installed = parse(text);
        assert!(matches!(try_install(Some(&installed), "--port 6443"), Err(Error::RunsKubeVip)));
        let pod = install(Some(&installed), "--image vipcast:2");
        assert_eq!([&pod.container["image"], &pod.container["imagePullPolicy"]], ["vipcast:2", "IfNotPresent"]);
        assert!(pod.container["readinessProbe"].is_object() && pod.host_path(Path::new("/run/vipcast")).is_some());
        assert_eq!(pod.frame["metadata"], installed.frame["metadata"]);
        assert_eq!(pod.container["args"][0], installed.container["args"][0]);
        for name in ["vip_nodename", "bgp_routerid", "vip_leaseduration", "address", "vip_address"] {
            assert!(variable(&installed, name).is_none_or(|value| variable(&pod, name) == Some(value)), "{name}");
        }
    }
    let (_, secrets) = try_install(Some(&parse(KUBE_VIP_0_3)), "--image vipcast:2").unwrap();
    assert_eq!(secrets, ["bgp-10.77.0.2=Sesame"]);

    // An earlier guide has replaced only the image.
    let by_hand = parse(&KUBE_VIP.replace("ghcr.io/kube-vip/kube-vip:v1.2.3", "vipcast:2"));
    assert!(install(Some(&by_hand), "") == install(Some(&parse(KUBE_VIP)), "--image vipcast:2"));
}

#[test]
fn a_migration_keeps_the_default_timers_of_that_kube_vip() {
    let names = ["vip_leaseduration", "vip_renewdeadline", "vip_retryperiod", "vip_heartbeat_interval"];
    for (image, flags, expected) in [
        ("ghcr.io/kube-vip/kube-vip:v1.2.1", "", "15 10 2 100"),
        ("ghcr.io/kube-vip/kube-vip@sha256:0123abcd", "", "15 10 2 100"),
        ("registry.test:5000/mirrored-kube-vip:v1.1.0@sha256:0123abcd", "", "15 10 2 100"),
        ("kube-vip", "", "15 10 2 100"),
        ("ghcr.io/kube-vip/kube-vip-iptables:v0.8.9", "", "5 3 1 -"),
        ("ghcr.io/kube-vip/kube-vip:v1.0.3", "", "5 3 1 -"),
        ("ghcr.io/kube-vip/kube-vip:v1.2.1", "--leaseDuration 6", "6 3 1 -"),
    ] {
        let mut installed = parse(KUBE_VIP);
        installed.container["image"] = json!(image);
        installed.container["env"].as_array_mut().unwrap().retain(|it| !names.contains(&it["name"].as_str().unwrap()));
        let pod = install(Some(&installed), &format!("--image vipcast:2 {flags}"));
        assert_eq!(names.map(|name| variable(&pod, name).unwrap_or("-")).join(" "), expected, "{image} {flags}");
    }
}

#[test]
fn a_migration_with_an_election_per_service_needs_force() {
    let mut installed = parse(KUBE_VIP);
    push(&mut installed.container["args"], json!("--servicesElection"));
    assert!(matches!(try_install(Some(&installed), "--image vipcast:2"), Err(Error::ServicesElection)));
    assert_eq!(variable(&install(Some(&installed), "--image vipcast:2 --force"), "svc_election"), Some("true"));
}

#[test]
fn a_configuration_file_replaces_the_options_that_it_sets() {
    let dir = Dir::new("install-file");
    let file = dir.0.join("config.yaml");
    let write = |peer: &str| {
        let body = format!("vips: [10.88.0.41]\nbgp: {{localAS: 65010, peers: [{{address: 10.0.0.1, as: 1{peer}}}]}}");
        fs::write(&file, format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\n{body}\n")).unwrap();
    };
    write("");
    let line = format!("--config-file {}", file.display());
    let pod = install(Some(&first("--bgppeers 10.77.0.1:65001:a --leaseName own")), &line);
    for name in ["address", "bgp_as", "bgp_peers", "bgp_peer_options", "vip_leaseduration", "port"] {
        assert_eq!(variable(&pod, name), None, "{name}");
    }
    assert_eq!(variable(&pod, "vip_leasename"), Some("own"));

    write(", bfd: {}, passwordFile: /etc/vipcast/tor");
    let pod = install(Some(&pod), &line);
    assert!(items_at(&pod.container, "/securityContext/capabilities/add").contains(&json!("SYS_NICE")));
    assert_eq!(pod.host_path(Path::new("/etc/vipcast/tor")), Some("/etc/vipcast/tor".into()));
}

#[test]
fn comments_stay_near_their_lines() {
    let old = "# vipcast: note: old\r\n# head\r\nenv:\r\n  # why a\r\n  - name: a\r\n    value: '1 # 2' # was 0\r\n  \
               - name: b#c\r\n    value: |\r\n      # text\r\n# end";
    let new = "env:\n- name: a\n  value: new\n- name: b#c\n  value: \"# text\\n\"\n";
    let expected =
        "# head\nenv:\n# why a\n# was 0\n- name: a\n  value: new\n# end\n- name: b#c\n  value: \"# text\\n\"\n";
    assert_eq!(comments::carry_over(old, new), expected);
    assert_eq!(comments::carry_over(expected, new), expected);
    assert_eq!(comments::carry_over("", new), new);
    assert_eq!(parse_yaml("mode: 0644"), Ok(json!({"mode": 420})));
}

#[test]
fn the_manifest_is_found_under_any_name_that_the_kubelet_reads() {
    let dir = Dir::new("install-find");
    let default = dir.0.join("kube-vip.yaml");
    let found = || pod::find_only(&default).map(|(path, pod)| (path, pod.is_some()));
    fs::write(dir.0.join(".kube-vip.yaml.new"), KUBE_VIP).unwrap();
    fs::write(dir.0.join("etcd.yaml"), "# behind kube-vip\nkind: Pod\nspec: {containers: [{name: etcd}]}").unwrap();
    fs::write(&default, "").unwrap();
    assert_eq!(found().unwrap(), (default.clone(), false));

    for content in saved_forms(KUBE_VIP) {
        fs::write(dir.0.join("vip.yml"), content).unwrap();
        assert_eq!(found().unwrap(), (dir.0.join("vip.yml"), true));
    }
    fs::write(&default, KUBE_VIP).unwrap();
    assert!(matches!(found(), Err(Error::SeveralManifests(_))));
    assert!(matches!(pod::find(Some(&default)), Err(Error::SeveralManifests(_))));

    fs::write(&default, "name: kube-vip\npassword: Sesame: [\n").unwrap();
    let message = found().unwrap_err().to_string();
    assert!(message.contains("not valid YAML in line 2") && !message.contains("Sesame"), "{message}");
}

#[test]
fn a_variable_in_the_args_stops_the_change() {
    let mut pod = first("--bgppeers 10.77.0.1:65001");
    push(&mut pod.container["env"], json!({"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}));
    let with_argument = |argument: &str| {
        let mut pod = pod.clone();
        push(&mut pod.container["args"], json!(argument));
        try_install(Some(&pod), "--port 443").map(drop)
    };
    for argument in ["--nodeName=$(NODE)", "--leaseName=a-$(NODE)"] {
        assert!(matches!(with_argument(argument), Err(Error::VariableInArgs(name)) if name == "NODE"), "{argument}");
    }
    with_argument("--nodeName=node").unwrap();
}

#[test]
fn a_closed_metrics_port_stays_closed() {
    let mut pod = first("--bgppeers 10.77.0.1:65001");
    push(&mut pod.container["args"], json!("--prometheusHTTPServer="));
    assert_eq!(variable(&install(Some(&pod), "--port 443"), "prometheus_server"), Some("off"));
}

#[test]
fn empty_documents_around_the_pod_are_skipped() {
    let pod = first("--bgppeers 10.77.0.1:65001");
    let text = manifest::yaml_document(&pod.to_document());
    for framed in [format!("{text}---\n"), format!("---\n{text}---\n# end\n"), format!("{text}...\n")] {
        assert!(parse(&framed) == pod, "{framed}");
    }
    assert!(Pod::from_bytes(format!("{text}---\n{text}").as_bytes()).is_none());
}

#[test]
fn the_query_of_a_url_is_not_shown() {
    let pod = first("--bgppeers 10.77.0.1:65001 --controlPlaneHealthCheckAddress https://localhost/ready?key=Sesame");
    let output = diff::describe_pod(None, &pod).concat();
    assert!(output.contains("https://localhost/ready") && !output.contains("Sesame"), "{output}");
}

#[test]
fn only_a_different_secret_is_written_and_the_placeholder_needs_a_stored_one() {
    let dir = Dir::new("install-secrets");
    fs::write(dir.0.join("a"), "one\r\n").unwrap();
    let written = |name: &str, secret: Option<&str>| {
        let file = SecretFile { description: String::new(), content: secret.map(Into::into) };
        changed_secrets(&dir.0, [(name.to_owned(), file)].into()).map(|files| files.len()).ok()
    };
    let results = [written("a", Some("one")), written("a", None), written("a", Some("two")), written("b", None)];
    assert_eq!(results, [Some(0), Some(0), Some(1), None]);
}

#[test]
fn a_backup_restores_files_and_their_absence() {
    let dir = Dir::new("install-store");
    let store = Store::new(&dir.0);
    let [manifest, secret] = ["manifests/vip.yaml", "vipcast/bgp"].map(|name| dir.0.join(name));
    let files = |pairs: &[(&PathBuf, &str)]| -> Files {
        pairs.iter().map(|(path, text)| ((*path).clone(), Some(text.as_bytes().to_vec()))).collect()
    };
    store::write(&manifest, &files(&[(&manifest, "old")])).unwrap();
    assert!(store.previous().unwrap().is_none());

    let new = files(&[(&manifest, "new"), (&secret, "Sesame")]);
    store.begin(&store.save(&Snapshot::read(&manifest, new.keys()).unwrap()).unwrap()).unwrap();
    store::write(&manifest, &new).unwrap();
    assert!(store.unfinished().unwrap().is_some());
    assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
    store.finish().unwrap();
    assert!(store.unfinished().unwrap().is_none());

    store::write(&manifest, &store.previous().unwrap().unwrap().files).unwrap();
    assert_eq!((fs::read_to_string(&manifest).unwrap().as_str(), secret.exists()), ("old", false));
    assert_eq!(fs::read_dir(dir.0.join("manifests")).unwrap().count(), 1);
}

#[test]
fn a_second_command_is_refused() {
    let dir = Dir::new("install-lock");
    let _lock = Store::new(&dir.0).lock().unwrap();
    assert!(matches!(Store::new(&dir.0).lock(), Err(Error::Busy)));
}

#[test]
fn the_previous_process_is_not_taken_for_the_new_pod() {
    let dir = Dir::new("install-age");
    let expectation = Expectation::started_after(&dir.0);
    let mut status = NodeStatus::default();
    status.health.state = "fit".to_owned();
    status.started.seconds_ago = 86400.0;
    assert!(expectation.check(&status).unwrap_err().contains("has not replaced"));
    assert_eq!(Expectation::default().check(&status), Ok(()));
}

#[test]
fn an_image_may_omit_docker_hub() {
    for (name, image, expected) in [
        ("docker.io/library/vipcast:1", "vipcast:1", true),
        ("docker.io/me/vipcast:1", "me/vipcast:1", true),
        ("docker.io/me/vipcast:1", "vipcast:1", false),
        ("docker.io/library/vipcast:10", "vipcast:1", false),
        ("r.test/vipcast@sha256:ab", "r.test/vipcast:1@sha256:ab", true),
    ] {
        assert_eq!(preflight::is_same_image(name, image), expected, "{name} {image}");
    }
}
