use std::fs;

use super::*;
use crate::http::tls::testing::testdata;
use crate::kube::client::tests::{Dir, kubeconfig};

const SERVER: &str = "'https://api.test'";
const HOUR: Duration = Duration::from_secs(3600);
/// A plugin that prints the file `issued` beside the kubeconfig.
const PLUGIN: &str = "exec: {command: cat, args: ['DIR/issued']}";

fn cache(dir: &Dir, server: &str, user: &str) -> Cache {
    let path = kubeconfig(dir, server, &user.replace("DIR", dir.0.to_str().unwrap()));
    Cache { context: credentials::find(&path).unwrap().context, path, entry: None }
}

fn issue(dir: &Dir, status: &str) {
    fs::write(dir.0.join("issued"), format!("status: {{{status}}}")).unwrap();
}

/// The `Authorization` header, which is empty if there is none.
fn authorization(secrets: &Secrets) -> &str {
    secrets.headers.get(AUTHORIZATION).map_or("", |value| value.to_str().unwrap())
}

impl Cache {
    fn entry(&mut self) -> &mut CacheEntry {
        self.entry.as_mut().unwrap()
    }
}

#[test]
fn credentials_have_the_precedence_of_client_go() {
    let dir = Dir::new("precedence");
    issue(&dir, "token: issued");
    fs::write(dir.0.join("empty"), "\n").unwrap();
    let with_login = "'https://url:p@api.test'";
    let certificate =
        format!("client-certificate: {:?}, client-key: {:?}", testdata("client.crt"), testdata("leaf.key"));
    let provider = "auth-provider: {config: {id-token: stored}}";

    // The server, the user's fields, the header, and whether a certificate is presented.
    let cases: [(&str, &[&str], &str, bool); 9] = [
        (with_login, &["token: T", "username: u", "password: p", PLUGIN], "Bearer T", false),
        (with_login, &["token: T", "tokenFile: empty"], "Bearer T", false),
        (with_login, &["username: u", "password: p", PLUGIN], "Basic dTpw", false),
        (with_login, &[PLUGIN], "Basic dXJsOnA=", false),
        (SERVER, &[provider, PLUGIN], "Bearer stored", false),
        (SERVER, &[PLUGIN], "Bearer issued", false),
        (SERVER, &[&certificate, PLUGIN], "", true),
        (SERVER, &[&certificate, provider], "Bearer stored", true),
        (SERVER, &[&certificate, "token: T"], "Bearer T", true),
    ];
    for (server, user, header, has_certificate) in cases {
        let secrets = cache(&dir, server, &user.join(", ")).reload().unwrap();
        assert_eq!((authorization(&secrets), secrets.identity.is_some()), (header, has_certificate), "{user:?}");
    }
}

#[test]
fn a_token_file_is_read_again_after_a_minute_and_a_damaged_one_changes_nothing() {
    let dir = Dir::new("reload");
    let mut cache = cache(&dir, SERVER, "tokenFile: token");
    let write = |token| fs::write(dir.0.join("token"), token).unwrap();
    write("");
    assert!(matches!(*cache.reload().unwrap_err(), AuthError::EmptyTokenFile(_)));

    write("first");
    cache.reload().unwrap();
    assert_eq!(cache.entry().lifetime, Some(Duration::from_secs(60)));
    for (lifetime, is_fresh) in [(HOUR, true), (Duration::ZERO, false)] {
        cache.entry().lifetime = Some(lifetime);
        assert_eq!(cache.fresh_secrets(None).is_some(), is_fresh);
    }

    write("");
    assert_eq!(authorization(&cache.reload().unwrap()), "Bearer first");
    assert_eq!(cache.entry().lifetime, Some(Duration::from_secs(1)));
}

#[test]
fn a_plugin_runs_again_only_for_rejected_secrets_and_at_most_once_a_second() {
    let dir = Dir::new("plugin-runs");
    issue(&dir, "token: first");
    let mut cache = cache(&dir, SERVER, PLUGIN);
    let current = cache.reload().unwrap();
    let earlier = Secrets::default();

    // Time cannot pass while the secrets are from the future.
    let just_now = clock::now() + HOUR;
    let a_second_ago = clock::now().saturating_sub(Duration::from_secs(1));
    for (loaded_at, rejected, is_kept) in [
        (just_now, Some(&*current), true),
        (a_second_ago, Some(&*current), false),
        (a_second_ago, Some(&earlier), true),
        (a_second_ago, None, true),
    ] {
        cache.entry().loaded_at = loaded_at;
        assert_eq!(cache.fresh_secrets(rejected).is_some(), is_kept, "{loaded_at:?} {rejected:?}");
    }

    // The rejected secrets do not stand in for those of a plugin that fails.
    issue(&dir, "");
    assert!(cache.reload().is_err());
    assert_eq!(cache.entry().lifetime, Some(Duration::from_secs(1)));
}

#[test]
fn a_plugins_credentials_last_until_their_expiry() {
    let dir = Dir::new("plugin-expiry");
    let mut cache = cache(&dir, SERVER, PLUGIN);
    let mut lifetime = |status: &str| {
        issue(&dir, status);
        cache.reload().unwrap();
        cache.entry().lifetime
    };
    assert_eq!(lifetime("token: T"), None);
    assert_eq!(lifetime("token: T, expirationTimestamp: '2020-01-01T00:00:00Z'"), Some(Duration::ZERO));

    let in_two_hours = jiff::Timestamp::from_second((clock::wall() + HOUR * 2).as_secs().try_into().unwrap()).unwrap();
    let remaining = lifetime(&format!("token: T, expirationTimestamp: '{in_two_hours}'")).unwrap();
    assert!((HOUR..=HOUR * 2).contains(&remaining), "{remaining:?}");
}

#[test]
fn a_plugin_can_issue_a_certificate() {
    let dir = Dir::new("plugin-certificate");
    let [certificate, key] = ["client.crt", "leaf.key"].map(testdata);
    let [chain_text, key_text] = [&certificate, &key].map(|path| fs::read_to_string(path).unwrap());
    issue(&dir, &format!("clientCertificateData: {chain_text:?}, clientKeyData: {key_text:?}"));
    let expected = Secrets { identity: Some(Identity::from_files(&certificate, &key).unwrap()), ..Secrets::default() };
    assert_eq!(*cache(&dir, SERVER, PLUGIN).reload().unwrap(), expected);
}

#[test]
fn a_plugin_learns_of_the_cluster_only_if_it_asks() {
    let dir = Dir::new("plugin-cluster");
    let script = r#"case $KUBERNETES_EXEC_INFO in *api.test*) t=told;; *) t=untold;; esac; echo "status: {token: $t}""#;
    for (asks, header) in [("true", "Bearer told"), ("false", "Bearer untold"), ("null", "Bearer untold")] {
        let user = format!("exec: {{command: sh, args: [-c, '{script}'], provideClusterInfo: {asks}}}");
        assert_eq!(authorization(&cache(&dir, SERVER, &user).reload().unwrap()), header, "{asks}");
    }
}

#[test]
fn an_expired_token_of_a_legacy_provider_is_replaced() {
    let dir = Dir::new("provider-expiry");
    for (year, header) in [(2120, "Bearer stored"), (2020, "Bearer new")] {
        let config = format!("access-token: stored, expiry: '{year}-01-01T00:00:00Z', cmd-path: echo, cmd-args: new");
        let secrets = cache(&dir, SERVER, &format!("auth-provider: {{name: gcp, config: {{{config}}}}}")).reload();
        assert_eq!(authorization(&secrets.unwrap()), header);
    }
}
