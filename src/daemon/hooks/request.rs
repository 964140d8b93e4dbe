//! Sends a hook's HTTP request. Each attempt reads the files again and uses a new connection.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::schedule::Call;
use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;
use vipcast_integrations::failure::{Failure, MAX_OUTPUT, secret_parts};
use vipcast_integrations::http::{Client, RequestError, percent_decode};
use vipcast_runtime::files;
use vipcast_settings::hooks::{Hooks, HttpCall};

/// The size limit of `--hookHeadersFile`.
const MAX_HEADERS_BYTES: u64 = 64 << 10;
/// What is percent-encoded in a placeholder's value. Addresses stay as they are.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b':').remove(b'-').remove(b'_');

/// Why the files of an HTTP hook cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PrepareError {
    #[error("--hookCA {0}")]
    Ca(Box<dyn std::error::Error + Send + Sync>),
    #[error("--hookHeadersFile {}: {source}", .path.display())]
    Headers { path: PathBuf, source: HeadersError },
}

/// Why a headers file is invalid. The text never quotes a line, which may hold a token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeadersError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("line {0} is not a header; expected ASCII such as \"Authorization: Bearer TOKEN\"")]
    InvalidLine(usize),
    #[error("the file has no header; expected a line such as \"Authorization: Bearer TOKEN\"")]
    Empty,
}

/// Reads the CA and the headers. Blocks.
pub(super) fn prepare(hooks: &Hooks, http: &HttpCall) -> Result<(Client, HeaderMap), PrepareError> {
    let client =
        Client::for_origin(&http.url.origin, hooks.ca.as_deref()).map_err(|error| PrepareError::Ca(error.into()))?;
    let headers = match hooks.headers_file.as_deref() {
        Some(path) => read_headers(path).map_err(|source| PrepareError::Headers { path: path.to_owned(), source })?,
        None => HeaderMap::new(),
    };
    Ok((client, headers))
}

fn read_headers(path: &Path) -> Result<HeaderMap, HeadersError> {
    parse_headers(&files::read_to_string(path, MAX_HEADERS_BYTES)?)
}

/// Parses `NAME: VALUE` lines, skipping blank lines and comments.
fn parse_headers(text: &str) -> Result<HeaderMap, HeadersError> {
    let mut headers = HeaderMap::new();
    let lines = text.lines().map(str::trim);
    for (line, number) in lines.zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, mut value) = parse_header(line).ok_or(HeadersError::InvalidLine(number))?;
        value.set_sensitive(true);
        headers.try_append(name, value).map_err(|_| HeadersError::InvalidLine(number))?;
    }
    if headers.is_empty() {
        return Err(HeadersError::Empty);
    }
    Ok(headers)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    // A pasted token may contain an invisible character, which `HeaderValue` would accept.
    if !line.is_ascii() {
        return None;
    }
    let (name, value) = line.split_once(':')?;
    let name = name.trim().parse().ok()?;
    let value = value.trim().parse().ok()?;
    Some((name, value))
}

/// Succeeds on a 2xx response.
pub(super) async fn send(hooks: &Hooks, http: &HttpCall, call: &Call, node: &str) -> Result<(), Failure> {
    let task = tokio::task::spawn_blocking({
        let hooks = hooks.clone();
        let http = http.clone();
        move || prepare(&hooks, &http)
    });
    let prepared = task.await.map_err(Failure::new)?;
    let (client, headers) = prepared.map_err(Failure::new)?;

    let request = build_request(http, headers, call, node)
        .map_err(|error| Failure::new(format!("failed to build the request: {error}")))?;
    let secrets = secrets_to_redact(http, request.headers());
    let reply = client.send(request, MAX_OUTPUT).await.map_err(|error| request_failure(&error))?;
    match reply.status {
        status if status.is_success() => Ok(()),
        status if status.is_redirection() => {
            Err(Failure::new(format!("HTTP {status}; use the URL that it redirects to")))
        }
        status => Err(Failure::with_output(status_message(status), &reply.body, &secrets)),
    }
}

fn request_failure(error: &RequestError) -> Failure {
    let reason = Message::plain(error.to_string()).with_auth_failure(error.auth_failure());
    Failure { reason, output: String::new() }
}

fn status_message(status: StatusCode) -> Message {
    let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    Message::plain(format!("HTTP {status}")).with_auth_failure(is_denied.then_some(AuthFailure::HookHeaders))
}

fn build_request(http: &HttpCall, mut headers: HeaderMap, call: &Call, node: &str) -> http::Result<Request<Vec<u8>>> {
    let target = http.url.target.expand(|placeholder| percent_encode(&call.value(placeholder, node)));
    let body = build_body(http, call, node);

    // The headers file takes precedence over these defaults.
    if !body.is_empty() {
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
    }
    if let Some((user, password)) = login(http) {
        let basic = format!("Basic {}", BASE64.encode(format!("{user}:{password}")));
        headers.entry(AUTHORIZATION).or_insert(basic.parse()?);
    }

    let mut request = Request::builder().method(http.method).uri(target).body(body.into_bytes())?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// The configured body, or else a JSON description of the event if the method takes a body.
fn build_body(http: &HttpCall, call: &Call, node: &str) -> String {
    if let Some(template) = &http.body {
        return template.expand(|placeholder| escape_json_string(call.value(placeholder, node)));
    }
    if matches!(http.method, "GET" | "DELETE") {
        return String::new();
    }
    let event = call.event.name();
    let vip = call.vip.address();
    let term = call.ownership.term.unwrap_or_default();
    json!({"event": event, "vip": vip, "node": node, "term": term, "services": call.ownership.services}).to_string()
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODE_SET).to_string()
}

/// Escapes text for use between the quotes of a JSON string.
fn escape_json_string(text: String) -> String {
    let quoted = Value::from(text).to_string();
    // Serializing has added a quote at each end.
    quoted.get(1..quoted.len() - 1).unwrap_or_default().to_owned()
}

/// The user name and password in the URL.
fn login(http: &HttpCall) -> Option<(String, String)> {
    let text = http.url.login.as_ref()?.expose();
    let (user, password) = text.split_once(':').unwrap_or((text, ""));
    Some((percent_decode(user), percent_decode(password)))
}

/// What must not reach the log if the server echoes it.
fn secrets_to_redact(http: &HttpCall, headers: &HeaderMap) -> Vec<String> {
    let mut secrets = Vec::new();
    for (name, value) in headers {
        // Any other header may hold a token. Redacting the content type would only garble the output.
        if name != CONTENT_TYPE {
            secrets.extend(secret_parts(value.to_str().unwrap_or_default()));
        }
    }
    secrets.extend(secret_parts(http.url.target.expose()));
    if let Some(body) = &http.body {
        secrets.extend(secret_parts(body.expose()));
    }
    if let Some((user, password)) = login(http) {
        secrets.extend([user, password]);
    }
    secrets
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::daemon::hooks::Event;
    use crate::daemon::hooks::schedule::tests::{call, hooks};
    use vipcast_runtime::files::testing::{saved_forms, with_file};
    use vipcast_settings::hooks::{Template, Url};

    /// The last byte of the VIP, 192.0.2.1.
    const VIP: u8 = 1;
    const TERM: u64 = 7;

    fn http(method: &'static str, url: &str, body: Option<&str>) -> HttpCall {
        HttpCall { method, url: Url::parse(url).unwrap(), body: body.map(|text| Template::parse(text).unwrap()) }
    }

    /// The request of a loss hook as text, with the headers in `lines`. The node's name needs escaping.
    fn request_text(http: &HttpCall, lines: &str) -> String {
        let headers = parse_headers(lines).unwrap();
        let request = build_request(http, headers, &call(Event::Loss, VIP, TERM), "n/\"1").unwrap();

        let mut text = vec![format!("{} {}", request.method(), request.uri())];
        for (name, value) in request.headers() {
            text.push(format!("{name}: {}", value.to_str().unwrap()));
        }
        text.push(String::from_utf8_lossy(request.body()).into_owned());
        text.join("\n")
    }

    #[test]
    fn values_are_escaped_for_the_url_and_for_json() {
        assert_eq!(
            request_text(&http("DELETE", "https://me:p%40ss@c/{{vip}}?n={{node}}", None), "A: b"),
            "DELETE /192.0.2.1?n=n%2F%221\na: b\nauthorization: Basic bWU6cEBzcw==\n"
        );
        assert_eq!(
            request_text(&http("PUT", "https://c", Some(r#"{"n":"{{node}}"}"#)), "Content-Type: text/plain"),
            "PUT /\ncontent-type: text/plain\n{\"n\":\"n/\\\"1\"}"
        );
    }

    #[test]
    fn the_default_body_describes_the_event() {
        let request =
            build_request(&http("POST", "https://c", None), HeaderMap::new(), &call(Event::Gain, VIP, TERM), "n1")
                .unwrap();
        let expected = json!({"event": "gain", "vip": "192.0.2.1", "node": "n1", "term": TERM, "services": []});
        assert_eq!(serde_json::from_slice::<Value>(request.body()).unwrap(), expected);
    }

    #[test]
    fn a_headers_file_may_come_from_any_editor_and_is_never_quoted() {
        for content in saved_forms("# provider\n\n Authorization : Bearer a:b \n") {
            let parsed = with_file(&content, read_headers).unwrap();
            assert_eq!((parsed.len(), parsed[AUTHORIZATION].to_str().unwrap()), (1, "Bearer a:b"));
        }
        let expected = "line 2 is not a header; expected ASCII such as \"Authorization: Bearer TOKEN\"";
        assert_eq!(parse_headers("\nhunter2").unwrap_err().to_string(), expected);
        assert_eq!(parse_headers("\nA: hunter2\u{a0}x").unwrap_err().to_string(), expected);
        assert!(parse_headers("\n").unwrap_err().to_string().starts_with("the file has no header"));
    }

    #[tokio::test]
    async fn only_2xx_succeeds_and_an_echoed_secret_is_hidden() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = http("GET", &format!("http://me:hunter2@{}/?key=0123456789", listener.local_addr().unwrap()), None);
        let attempt = async |status: &str| {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: 18\r\n\r\nhunter2 0123456789");
                stream.write_all(response.as_bytes()).await.unwrap();
            };
            let hooks = hooks();
            let call = call(Event::Gain, VIP, TERM);
            let (result, ()) = tokio::join!(send(&hooks, &http, &call, "n1"), serve);
            result
        };
        assert_eq!(attempt("201 Created").await, Ok(()));
        let moved = "HTTP 302 Found; use the URL that it redirects to".to_owned();
        assert_eq!(attempt("302 Found").await, Err(Failure::new(moved)));
        let reason = Message::plain("HTTP 403 Forbidden").with_auth_failure(Some(AuthFailure::HookHeaders));
        let denied = Failure { reason, output: "*** ***".to_owned() };
        assert_eq!(attempt("403 hunter2").await, Err(denied));
    }

    #[test]
    fn a_request_is_not_sent_without_its_ca_or_its_headers() {
        let http = http("GET", "https://c", None);
        let missing = || Some("/no/such/file".into());
        assert!(matches!(prepare(&Hooks { ca: missing(), ..hooks() }, &http), Err(PrepareError::Ca(_))));
        let result = prepare(&Hooks { headers_file: missing(), ..hooks() }, &http);
        assert!(matches!(result, Err(PrepareError::Headers { .. })));
    }

    #[test]
    fn the_headers_and_the_body_count_as_secrets() {
        let http = http("PUT", "https://c", Some(r#"{"token": "hunter2hunter2"}"#));
        let secrets = secrets_to_redact(&http, &parse_headers("Authorization: Bearer 0123456789abcdef").unwrap());
        let failure = Failure::with_output("failed", b"hunter2hunter2 0123456789abcdef", &secrets);
        assert_eq!(failure.output, "*** ***");
    }

    #[test]
    fn hook_headers_are_blamed_only_for_401_and_403() {
        let denied = Some(AuthFailure::HookHeaders);
        for (code, expected) in [(401, denied), (403, denied), (404, None), (500, None)] {
            assert_eq!(status_message(StatusCode::from_u16(code).unwrap()).auth_failure, expected, "{code}");
        }
    }

    #[test]
    fn an_untrusted_certificate_blames_the_ca() {
        let error = RequestError::Send("invalid peer certificate: UnknownIssuer".into());
        assert_eq!(request_failure(&error).reason.auth_failure, Some(AuthFailure::UnknownCa));
    }
}
