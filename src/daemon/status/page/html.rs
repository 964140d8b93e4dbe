//! The elements of the status page. All text passes through [`escape_html`].

use std::fmt::{self, Display, Formatter};

use crate::base::text::escape;

/// The colour of a headline or an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Bad,
    Neutral,
}

impl Tone {
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Bad => "bad",
            Self::Neutral => "",
        }
    }
}

/// A list item: a name, with lines of detail below it.
pub(super) struct Item {
    tone: Tone,
    name: String,
    link: Option<String>,
    details: Vec<String>,
}

impl Item {
    pub(super) fn new(tone: Tone, name: impl Into<String>) -> Self {
        Self { tone, name: name.into(), link: None, details: Vec::new() }
    }

    pub(super) fn add(&mut self, detail: impl Into<String>) {
        self.details.push(detail.into());
    }

    pub(super) fn add_all<'a>(&mut self, details: impl IntoIterator<Item = &'a String>) {
        self.details.extend(details.into_iter().cloned());
    }

    /// Makes the name a link. Anyone with write access to Leases controls the URL, so only plain HTTP is allowed.
    pub(super) fn link_to(&mut self, url: &str) {
        if url.starts_with("http://") {
            self.link = Some(url.to_owned());
        }
    }
}

impl Display for Item {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "<li><b class=\"{}\">", self.tone.class())?;
        let name = escape_html(&self.name);
        match &self.link {
            Some(url) => write!(f, "<a href=\"{}\">{name}</a>", escape_html(url))?,
            None => f.write_str(&name)?,
        }
        f.write_str("</b>")?;
        for detail in &self.details {
            write!(f, "<small>{}</small>", escape_html(detail))?;
        }
        writeln!(f)
    }
}

/// Writes a heading and its list, unless the list is empty.
pub(super) fn section(f: &mut Formatter<'_>, heading: &str, items: impl IntoIterator<Item = Item>) -> fmt::Result {
    let mut items = items.into_iter().peekable();
    if items.peek().is_none() {
        return Ok(());
    }
    writeln!(f, "<h2>{heading}</h2>\n<ul>")?;
    for item in items {
        item.fmt(f)?;
    }
    writeln!(f, "</ul>")
}

/// Escapes text for HTML. Much of it comes from routers, API servers and other nodes.
pub(super) fn escape_html(text: &str) -> String {
    escape(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
