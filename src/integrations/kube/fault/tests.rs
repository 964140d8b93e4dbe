use super::*;

fn classify(code: u16, reason: &str) -> CallError {
    status_error(&Status::failure("why", reason).with_code(code))
}

#[test]
fn refusals_are_answers() {
    let cases = [
        (409, "Conflict", Rejection::Conflict),
        (409, "AlreadyExists", Rejection::AlreadyExists),
        (404, "NotFound", Rejection::NotFound("why".to_owned())),
        (410, "Expired", Rejection::Expired),
        (422, "Invalid", Rejection::Other { code: 422, reason: "Invalid".to_owned(), message: "why".to_owned() }),
    ];
    for (code, reason, refusal) in cases {
        assert_eq!(classify(code, reason), CallError::Rejected(refusal));
    }
}

#[test]
fn a_terminating_namespace_is_no_missing_permission() {
    let details = serde_json::json!({"causes": [{"reason": "NamespaceTerminating", "field": "metadata.namespace"}]});
    let status = serde_json::json!({"code": 403, "reason": "Forbidden", "message": "why", "details": details});
    let rejection = Rejection::Other { code: 403, reason: "Forbidden".to_owned(), message: "why".to_owned() };
    assert_eq!(status_error(&serde_json::from_value(status).unwrap()), CallError::Rejected(rejection));
}

#[test]
fn faults_are_failures_with_a_remedy() {
    let cases = [
        (401, "authentication failed; renew the token or client certificate (kubeadm certs renew) (401 R: why)"),
        (404, "the API server is unavailable or overloaded (404 R: why)"),
        (429, "the API server is unavailable or overloaded (429 R: why)"),
        (500, "API server error (500 R: why)"),
        (503, "API server error (503 R: why)"),
    ];
    for (code, text) in cases {
        assert_eq!(classify(code, "R"), CallError::Unavailable(text.to_owned()));
    }
    let denied = "not permitted (403 R: why)";
    assert_eq!(classify(403, "R"), CallError::Forbidden(denied.to_owned()));
}

#[test]
fn certificate_faults_are_named_as_configuration() {
    assert_eq!(
        add_certificate_remedy("invalid peer certificate: UnknownIssuer"),
        "invalid peer certificate: UnknownIssuer (configuration error: the API server's certificate must be signed \
         by the kubeconfig's CA and be valid for the server's address or the name `kubernetes`)"
    );
    assert_eq!(add_certificate_remedy("connection refused"), "connection refused");
}
