//! A cause and its remedy, kept apart from where they arise to where they are shown. Performs no I/O.

use std::fmt;

use super::findings::{AuthFailure, Code, Finding, Object, Severity};

/// What is wrong, before the object and the severity are known. Nothing parses its texts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Message {
    pub cause: String,
    pub remedy: Option<String>,
    pub auth_failure: Option<AuthFailure>,
}

impl Message {
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::plain(cause).with_remedy(Some(remedy.into()))
    }

    /// A cause without a remedy of its own.
    pub fn plain(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: None, auth_failure: None }
    }

    pub fn with_remedy(self, remedy: Option<String>) -> Self {
        Self { remedy, ..self }
    }

    pub fn with_auth_failure(self, auth_failure: Option<AuthFailure>) -> Self {
        Self { auth_failure, ..self }
    }

    /// Puts `prefix` directly before the cause.
    pub fn prefixed(self, prefix: impl fmt::Display) -> Self {
        Self { cause: format!("{prefix}{}", self.cause), ..self }
    }

    pub fn into_finding(self, severity: Severity, code: Code, object: Object, default_remedy: &str) -> Finding {
        let remedy = self.remedy.unwrap_or_else(|| default_remedy.to_owned());
        Finding { auth_failure: self.auth_failure, ..Finding::new(severity, code, object, self.cause, remedy) }
    }
}

impl From<String> for Message {
    fn from(cause: String) -> Self {
        Self::plain(cause)
    }
}

impl From<&str> for Message {
    fn from(cause: &str) -> Self {
        Self::plain(cause)
    }
}

impl<C: Into<String>, R: Into<String>> From<(C, R)> for Message {
    fn from((cause, remedy): (C, R)) -> Self {
        Self::new(cause, remedy)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}; {remedy}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

/// Lets tests compare a message with the line that an operator reads.
#[cfg(any(test, feature = "testing"))]
impl<T: AsRef<str>> PartialEq<T> for Message {
    fn eq(&self, expected: &T) -> bool {
        let line = self.to_string();
        line == expected.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::Kind;

    #[test]
    fn no_punctuation_moves_text_into_the_remedy() {
        let parts = |message: Message| {
            let finding = message.into_finding(Severity::Error, Code::new("test"), Kind::Node.named("n1"), "default");
            [finding.cause, finding.remedy]
        };
        for cause in ["a; b", "an open \" quote", "an open ( parenthesis", "a trailing \\", ""] {
            assert_eq!(parts(Message::new(cause, "fix it; or not")), [cause, "fix it; or not"]);
            assert_eq!(parts(Message::plain(cause)), [cause, "default"]);
        }
    }
}
