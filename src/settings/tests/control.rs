//! The control socket.

use super::*;

#[test]
fn healthz_is_off_unless_a_port_is_set() {
    let port = |value: &str| config(&[], &[("health_check_port", value)]).health_port;
    assert_eq!([port("0"), port("8080")], [None, Some(8080)]);
}

#[test]
fn http_listens_on_all_addresses_one_or_none() {
    let http = |text: &str| config(&[("prometheusHTTPServer", text)], &[]).http.map(|address| address.to_string());
    let cases = [":2112", "127.0.0.1:9000", "[::1]:9000", "localhost:9000", "off", ""].map(http);
    assert_eq!(
        cases.each_ref().map(Option::as_deref),
        [Some("[::]:2112"), Some("127.0.0.1:9000"), Some("[::1]:9000"), Some("127.0.0.1:9000"), None, None]
    );
    for text in ["2112", ":0", "node-1:2112"] {
        assert_eq!((http(text), warnings(&[("prometheusHTTPServer", text)], &[]).len()), (None, 1), "{text}");
    }
}

#[test]
fn the_control_socket_has_a_path_or_is_off() {
    let socket = |text: &str| config(&[("controlSocket", text)], &[]).control_socket;
    assert_eq!(socket("/var/lib/vipcast/v.sock"), Some(PathBuf::from("/var/lib/vipcast/v.sock")));
    assert_eq!(socket("off"), None);
    let by_variables = config(&[], &[("control_socket", "/run/v.sock"), ("drain_on_cordon", "1")]);
    let expected = (Some(PathBuf::from("/run/v.sock")), true);
    assert_eq!((by_variables.control_socket, by_variables.drain_on_cordon), expected);
    let long = format!("/{}", "x".repeat(90));
    let cases = [("v.sock", "is not a valid socket path"), ("/", "is not a valid socket path"), (&long, LONG)];
    for (text, error) in cases {
        let output = format!(
            "--controlSocket (control_socket): {text:?} {error}; expected an absolute path of at most 90 bytes, or off"
        );
        assert_eq!(errors(&[("controlSocket", text)], &[]), [output]);
    }
}

const LONG: &str = "is too long for a socket path";
