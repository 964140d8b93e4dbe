use super::*;
use crate::http::tls::testing::testdata;
use crate::kube::client::tests::{Dir, kubeconfig};
use vipcast_runtime::files::testing::{saved_forms, with_file};

fn load_error(path: &Path) -> String {
    load(path).expect_err("no credentials").to_string().replace(&path.display().to_string(), "FILE")
}

const VALID: &str = "
apiVersion: v1
kind: Config
current-context: c
contexts: [{name: c, context: {cluster: k, user: u}}]
clusters: [{name: k, cluster: {server: 'https://10.88.0.11:6443'}}]
users: [{name: u, user: {token: SECRET}}]
";

#[test]
fn errors_name_the_problem_with_the_file() {
    let dir = Dir::new("faults");
    assert_eq!(
        load_error(&dir.0),
        "read the kubeconfig FILE: it is a directory (kubelet creates one if a hostPath volume without `type: File` \
         does not exist); replace it with the file"
    );
    assert_eq!(
        load_error(&dir.file(" \n")),
        "read the kubeconfig FILE: it is empty; provide a kubeconfig such as kubeadm's /etc/kubernetes/admin.conf"
    );
    assert_eq!(with_file(b"caf\xe9", load_error), "use the kubeconfig FILE: the file is neither UTF-8 nor UTF-16");
    let context = VALID.replace("current-context: c", "current-context: other");
    assert_eq!(
        load_error(&dir.file(&context)),
        "use the kubeconfig FILE: current-context \"other\" is not defined; add it to contexts"
    );
}

#[test]
fn a_token_file_may_come_from_any_editor() {
    let dir = Dir::new("token-forms");
    let path = dir.file(&VALID.replace("token: SECRET", "tokenFile: token"));
    for content in saved_forms("SECRET\n") {
        std::fs::write(dir.0.join("token"), &content).unwrap();
        let headers = auth::read(&find(&path).unwrap().context).unwrap().0.headers;
        assert_eq!(headers.values().collect::<Vec<_>>(), ["Bearer SECRET"], "{content:?}");
    }
}

#[test]
fn never_quotes_the_file() {
    let dir = Dir::new("secret");
    let broken = VALID.replace("token: SECRET", "token: [SECRET");
    assert_eq!(
        load_error(&dir.file(&broken)),
        "use the kubeconfig FILE: invalid YAML or wrong field type at line 7; check the file with `kubectl config view`"
    );
}

#[test]
fn an_absent_file_means_the_service_account() {
    let dir = Dir::new("absent");
    let path = dir.0.join("none");
    assert!(matches!(load(&path), Err(CredentialsError::Nothing(named, _)) if named == path));
}

#[test]
fn super_admin_conf_is_found_next_to_the_kubeconfig() {
    let dir = Dir::new("super");
    let path = dir.file(VALID);
    assert!(load_super_admin(&path).is_none());
    std::fs::write(dir.0.join("super-admin.conf"), VALID.replace("SECRET", "SUPER")).unwrap();
    let all = load_super_admin(&path).unwrap().unwrap();
    assert_ne!(all.fingerprint, load(&path).unwrap().fingerprint);
    assert!(load_super_admin(&dir.0.join("super-admin.conf")).is_none());
}

#[test]
fn the_fingerprint_follows_the_file() {
    let dir = Dir::new("fingerprint");
    let first = load(&dir.file(VALID)).unwrap();
    let same = load(&dir.file(VALID)).unwrap();
    let other = load(&dir.file(&VALID.replace("SECRET", "RENEWED"))).unwrap();
    assert_eq!(first.options.url.uri(), "https://10.88.0.11:6443/");
    assert_eq!((first.fingerprint == same.fingerprint, first.fingerprint == other.fingerprint), (true, false));
}

const SERVER: &str = "https://10.88.0.11:6443";

#[test]
fn server_urls_are_normalized() {
    let dir = Dir::new("urls");
    for (given, expected) in [
        ("10.0.0.11:6443", "https://10.0.0.11:6443"),
        ("api.test", "https://api.test"),
        ("[fd00::1]:6443/", "https://[fd00::1]:6443"),
        ("HTTPS://api.test:/k8s/c-1/?a=b#c", "https://api.test/k8s/c-1"),
        ("http://user:SECRET@api.test:8080", "http://api.test:8080"),
    ] {
        assert_eq!(load(&dir.file(&VALID.replace(SERVER, given))).unwrap().options.url.to_string(), expected);
    }
    for given in ["", "/api", "https://", "https://:6443", "a:65536", "a:x", "ftp://a", "fd00::1", "[a]", "a b"] {
        let text = VALID.replace(SERVER, given).replace("server:", "tls-server-name: a, server:");
        let expected =
            format!("use the kubeconfig FILE: server {given:?} is not a valid URL; expected https://HOST:PORT");
        assert_eq!(load_error(&dir.file(&text)), expected);
    }
}

#[test]
fn accepts_what_client_go_accepts() {
    let dir = Dir::new("lenient");
    std::fs::write(dir.0.join("token"), "SECRET\n").unwrap();
    let edits = [
        ("server:", "certificate-authority: '', tls-server-name: '', proxy-url: '', extensions: [{}], server:"),
        ("token:", "username: '', password: '', as: '', client-certificate-data: '', exec: null, token:"),
        ("token:", "token: OLD, token:"),
        ("token:", "client-key: unused, tokenFile: absent, token:"),
        ("token:", "exec: {command: ./absent}, token:"),
        ("token: SECRET", "token: OLD, tokenFile: token"),
        ("token: SECRET", "<<: {token: SECRET}"),
        ("contexts: [", "contexts: [null, {name: unused, context: {}}, "),
        ("current-context: c\ncontexts: [{name: c, ", "contexts: [{"),
        ("\napiVersion: v1\nkind: Config", "\u{feff}preferences: {unknown: 1}"),
        ("\n", "\r\n"),
    ];
    for content in edits.map(|(from, to)| VALID.replace(from, to).into_bytes()).into_iter().chain(saved_forms(VALID)) {
        let path = dir.file("");
        let text = String::from_utf8_lossy(&content);
        std::fs::write(&path, &content).unwrap();
        assert_eq!(load(&path).expect(&text).options.url.to_string(), SERVER);
        let headers = auth::read(&find(&path).unwrap().context).unwrap().0.headers;
        assert_eq!(headers.values().collect::<Vec<_>>(), ["Bearer SECRET"], "{text}");
    }
}

#[test]
fn every_field_in_use_is_validated_at_load() {
    let dir = Dir::new("fields");
    let too_large =
        |field, limit| format!("{field} /dev/zero: the file exceeds the size limit of {limit} bytes; check the path");
    let cluster = |fields| load_error(&dir.file(&VALID.replace("server:", &format!("{fields}, server:"))));
    let user = |fields| load_error(&dir.file(&VALID.replace("token: SECRET", fields)));
    let aliases = format!("username: &a {}, as-groups: [{}]", "x".repeat(150_000), "*a,".repeat(900));
    for (error, expected) in [
        (load_error(Path::new("/dev/zero")), "the file exceeds the size limit of 4194304 bytes; check the path"),
        (cluster("certificate-authority: /dev/zero"), &too_large("certificate-authority", 4 << 20)),
        (user("client-certificate: /dev/zero"), &too_large("client-certificate", 4 << 20)),
        (user("client-certificate-data: YQ==, client-key: /dev/zero"), &too_large("client-key", 4 << 20)),
        (user("tokenFile: /dev/zero"), &too_large("tokenFile", 1 << 20)),
        (cluster("certificate-authority-data: '%'"), "certificate-authority-data is not valid base64"),
        (cluster("certificate-authority-data: YQ=="), "certificate-authority: no certificate found; expected PEM"),
        (cluster("tls-server-name: a b"), "tls-server-name \"a b\" is invalid; expected a DNS name or IP address"),
        (
            cluster("proxy-url: 'ftp://u:SECRET@a'"),
            "proxy-url \"***@a\" is not a valid URL; expected http://, https:// or socks5://",
        ),
        (user(r#"token: "SEC\nRET""#), "token contains a line break or control character; remove it"),
        (user("client-certificate-data: YQ=="), "the client certificate has no key; set client-key or client-key-data"),
        (user(&aliases), "its YAML aliases expand beyond the size limit of 4194304 bytes; use fewer aliases"),
    ] {
        assert_eq!(error, format!("use the kubeconfig FILE: {expected}"));
    }
}

#[test]
fn plugin_failures_do_not_quote_arguments_or_output() {
    let dir = Dir::new("plugin");
    for (script, expected) in [
        ("echo SECRET; exit 3", "failed: exit status: 3"),
        ("echo SECRET", "printed no ExecCredential with a token or certificate"),
        ("exec yes SECRET", "failed: its output exceeds the size limit of 1048576 bytes"),
    ] {
        let path = dir.file(&VALID.replace("token: SECRET", &format!("exec: {{command: sh, args: [-c, '{script}']}}")));
        assert_eq!(
            auth::read(&find(&path).unwrap().context).unwrap_err().to_string(),
            format!("credential plugin \"sh\" {expected}")
        );
    }
}

#[test]
fn legacy_auth_providers_supply_a_token() {
    let dir = Dir::new("provider");
    for provider in [
        "{name: oidc, config: {id-token: T}}",
        r#"{name: gcp, config: {cmd-path: echo, cmd-args: '{"a":{"b":"T"}}', token-key: '{.a.b}'}}"#,
    ] {
        let path = dir.file(&VALID.replace("token: SECRET", &format!("auth-provider: {provider}")));
        assert_eq!(auth::read(&find(&path).unwrap().context).unwrap().0.headers["authorization"], "Bearer T");
    }
}

#[test]
fn a_server_without_a_scheme_gets_https_if_there_is_a_secret_or_a_tls_setting() {
    let dir = Dir::new("scheme");
    let ca = format!("certificate-authority: {:?}", testdata("cluster.crt"));
    for (cluster, user, scheme) in [
        ("", "", "http"),
        ("", "token: T", "https"),
        ("", "exec: {command: plugin}", "https"),
        (&ca, "", "https"),
        ("insecure-skip-tls-verify: true", "", "https"),
    ] {
        let path = kubeconfig(&dir, &format!("'api.test:6443', {cluster}"), user);
        assert_eq!(load(&path).unwrap().options.url.scheme(), scheme, "{cluster} {user}");
    }
}

#[test]
fn the_context_selects_the_cluster_the_user_and_the_namespace() {
    let dir = Dir::new("contexts");
    let text = VALID
        .replace("user: u}", "user: u, namespace: ours}")
        .replace("contexts: [", "contexts: [{name: x, context: {cluster: x, user: x, namespace: x}}, ")
        .replace("clusters: [", "clusters: [{name: x, cluster: {server: 'https://other.test'}}, ")
        .replace("users: [", "users: [{name: x, user: {token: OTHER}}, ");
    let context = find(&dir.file(&text)).unwrap().context;
    assert_eq!([context.cluster.server.0, context.user.token.0, context.namespace.0], [SERVER, "SECRET", "ours"]);

    // No other user stands in for one that is not defined.
    let context = find(&dir.file(&text.replace("user: u,", "user: absent,"))).unwrap().context;
    assert_eq!(context.user, User::default());
}

#[test]
fn the_fingerprint_follows_the_files_that_the_kubeconfig_names() {
    let dir = Dir::new("fingerprint-files");
    let user = "client-certificate: client.crt, client-key: client.key";
    let path = kubeconfig(&dir, &format!("'{SERVER}', certificate-authority: ca.crt"), user);
    let fingerprint = |sources: [&str; 3]| {
        for (source, name) in sources.into_iter().zip(["ca.crt", "client.crt", "client.key"]) {
            std::fs::copy(testdata(source), dir.0.join(name)).unwrap();
        }
        load(&path).unwrap().fingerprint
    };
    let first = fingerprint(["cluster.crt", "client.crt", "leaf.key"]);
    assert_ne!(fingerprint(["ca.crt", "client.crt", "leaf.key"]), first);
    assert_ne!(fingerprint(["cluster.crt", "renewed.crt", "other.key"]), first);
}

#[test]
fn debug_output_has_no_secret() {
    let dir = Dir::new("debug");
    let plugin = "exec: {command: plugin, args: [SECRET], env: [{name: A, value: SECRET}]}";
    let user = format!("token: SECRET, password: SECRET, auth-provider: {{config: {{id-token: SECRET}}}}, {plugin}");
    let path = kubeconfig(&dir, "'https://u:SECRET@api.test', proxy-url: 'http://u:SECRET@proxy.test'", &user);
    let secrets = auth::from_files(&find(&path).unwrap().context).unwrap();
    let text = format!("{:?} {secrets:?}", load(&path).unwrap());
    assert!(text.contains("api.test") && !text.contains("SECRET"), "{text}");
}
