//! Hooks.

use super::*;
use crate::hooks::{Hook, Placeholder, Program, Template, Url};

fn arguments(hook: Option<Hook>) -> Vec<String> {
    let Some(Hook::Command(Program { path, arguments })) = hook else { panic!("{hook:?}") };
    let arguments = arguments.iter().map(|argument| argument.expose().to_owned());
    std::iter::once(path.display().to_string()).chain(arguments).collect()
}

#[test]
fn a_command_is_words_a_json_array_or_a_yaml_list() {
    let of = |text| arguments(config(&[("gainHookCommand", text)], &[]).hooks.unwrap().gain);
    assert_eq!(of(" /opt/hook  assign {{vip}}"), ["/opt/hook", "assign", "{{vip}}"]);
    assert_eq!(of(r#"["/opt/hook", "a, \"b\" $c"]"#), ["/opt/hook", "a, \"b\" $c"]);
    let file = "hooks:\n  gain: {command: [/opt/hook, 'a, \"b\" $c']}\n  loss: {command: /opt/hook down}\n  \
                addresses: [10.88.0.40, 'fd00::/64']";
    let hooks = config_of_file(file).hooks.unwrap();
    let covered = ["10.88.0.40", "10.88.0.41", "fd00::1"].map(|address| hooks.covers(address.parse().unwrap()));
    assert_eq!(covered, [true, false, true]);
    assert_eq!(arguments(hooks.gain), ["/opt/hook", "a, \"b\" $c"]);
    assert_eq!(arguments(hooks.loss), ["/opt/hook", "down"]);
    assert_eq!(config(&[], &[]).hooks, None);
}

#[test]
fn a_url_is_displayed_as_its_origin() {
    let parts = |text| {
        let url = Url::parse(text).unwrap();
        (url.has_credentials(), url.origin, url.target.expose().to_owned())
    };
    let expected = |secret, origin: &str, target: &str| (secret, origin.to_owned(), target.to_owned());
    assert_eq!(parts("HTTPS://me:p@ss@api.example/ip/{{vip}}"), expected(true, "https://api.example", "/ip/{{vip}}"));
    assert_eq!(parts("http://[fd00::1]:8080?apiKey=x"), expected(true, "http://[fd00::1]:8080", "/?apiKey=x"));
    assert_eq!(parts("http://[fd00::1]?ip={{vip}}"), expected(false, "http://[fd00::1]", "/?ip={{vip}}"));
}

#[test]
fn placeholders_are_replaced_once() {
    let template = Template::parse(r#"{"a":{"term":{{term}}},"n":"{{node}}"}"#).unwrap();
    let value = |one| if one == Placeholder::Term { "7" } else { "{{term}}" }.to_owned();
    assert_eq!(template.expand(value), r#"{"a":{"term":7},"n":"{{term}}"}"#);
}

#[test]
fn errors_give_the_remedy_and_never_the_value() {
    let cases = [
        ("gainHookCommand", "hook hunter2", "does not start with the absolute path"),
        ("gainHookCommand", "/opt/hook 'hunter2'", "contains '\\'', but no shell interprets the command"),
        ("gainHookCommand", "[/opt/hook, hunter2]", "is not a JSON array of strings (column 2)"),
        ("gainHookCommand", r#"["/opt/hook hunter2"]"#, "make each argument an item"),
        ("gainHookCommand", "[]", "does not start with the absolute path"),
        ("lossHookCommand", "/opt/hook {{hunter2}}", "unknown placeholder; expected one of {{event}}, {{vip}},"),
        ("gainHookURL", "me:hunter2@api.example", "start it with https://"),
        ("gainHookURL", "https://me:hunter2/x@api.example", "invalid host or port"),
        ("gainHookURL", "https://hunter2:123/x@api.example", "invalid host or port"),
        ("gainHookURL", "https://{{node}}/hunter2", "invalid host or port"),
        ("lossHookURL", "https://api.example/{vip}/hunter2", "percent-encode it"),
    ];
    for (flag, text, expected) in cases {
        let found = errors(&[(flag, text)], &[]);
        let [line] = &found[..] else { panic!("{text}: {found:?}") };
        assert!(line.starts_with(&format!("--{flag} (")) && line.contains(expected), "{line}");
        assert!(!line.contains("hunter2"), "{line}");
    }
    assert_eq!(
        errors(&[("gainHookCommand", "/opt/hook"), ("gainHookURL", "https://api.example")], &[]),
        ["--gainHookCommand (gain_hook_command): conflicts with --gainHookURL (gain_hook_url); set only one of them"]
    );
    let flags = [("gainHookURL", "https://me:hunter2@api.example/hunter2"), ("lossHookCommand", "/opt/hook hunter2")];
    assert!(!format!("{:?} {:?}", config(&flags, &[]), raw(&flags, &[])).contains("hunter2"));
}

#[test]
fn likely_errors_are_warnings() {
    let flags = [("address", "10.88.0.40,10.88.0.41"), ("gainHookURL", "http://a:b@c/7"), ("gainHookBody", "{}")];
    assert_eq!(
        warnings(&flags, &[]),
        [
            "--gainHookURL (gain_hook_url): the same request is sent for every VIP; use {{vip}} in it, or set \
             --hookAddresses",
            "--gainHookURL (gain_hook_url): http://c receives credentials unencrypted; use https",
        ]
    );
    assert_eq!(
        warnings(&[("gainHookCommand", "/opt/hook"), ("hookAddresses", "10.99.0.0/16")], &[]),
        ["--hookAddresses (hook_addresses): matches no VIP, so no hook runs; add the addresses of --address"]
    );
}

#[test]
fn a_changed_hook_is_reported_as_needing_a_restart() {
    let old = config(&[("gainHookCommand", "/opt/hook")], &[]);
    let new = config(&[("gainHookCommand", "/opt/hook"), ("lossHookURL", "https://c"), ("hookRetries", "1")], &[]);
    let (_, pending) = old.apply_reload(new);
    assert_eq!(pending, ["--lossHookURL (loss_hook_url)", "--hookRetries (hook_retries)"]);
}
