//! The elements of the status page. All text passes through [`escape_html`].

use std::fmt::{self, Display, Formatter};

use vipcast_base::findings::Severity;
use vipcast_base::text::{MAX_MESSAGE, elide, escape};

/// A table with `N` columns.
pub(super) struct Table<const N: usize> {
    columns: [&'static str; N],
    rows: Vec<[Cell; N]>,
}

impl<const N: usize> Table<N> {
    pub(super) fn new(columns: [&'static str; N], rows: impl IntoIterator<Item = [Cell; N]>) -> Self {
        Self { columns, rows: rows.into_iter().collect() }
    }

    /// Writes a heading and the table, unless it is empty.
    pub(super) fn write_section(&self, f: &mut Formatter<'_>, heading: &'static str) -> fmt::Result {
        if self.rows.is_empty() {
            return Ok(());
        }
        writeln!(f, "<h2>{heading}</h2>\n{self}")
    }
}

impl<const N: usize> Display for Table<N> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "<table><thead><tr><th>{}<tbody>", self.columns.join("<th>"))?;
        for row in &self.rows {
            f.write_str("<tr>")?;
            for Cell { html, rank } in row {
                match rank {
                    Some(rank) => write!(f, r#"<td data-rank="{rank}">{html}"#)?,
                    None => write!(f, "<td>{html}")?,
                }
            }
            writeln!(f, "</tr>")?;
        }
        f.write_str("</table>")
    }
}

/// A table cell.
pub(super) struct Cell {
    html: String,
    /// What the script sorts by, if not the text.
    rank: Option<usize>,
}

impl Cell {
    const fn new(html: String) -> Self {
        Self { html, rank: None }
    }

    pub(super) fn text(text: &str) -> Self {
        Self::new(escape_html(text))
    }

    pub(super) fn lines(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let lines: Vec<String> = lines.into_iter().map(|line| escape_html(line.as_ref())).collect();
        Self::new(lines.join(" <br>"))
    }

    pub(super) fn state(tone: Tone, text: &str) -> Self {
        Self::new(format!("<em{}>{}</em>", tone.attribute(), escape_html(text)))
    }

    /// Anyone with write access to Leases controls the URL, so only plain HTTP makes a link.
    pub(super) fn link(text: &str, url: Option<&str>) -> Self {
        match url {
            Some(url) if url.starts_with("http://") => {
                Self::new(format!(r#"<a href="{}">{}</a>"#, escape_html(url), escape_html(text)))
            }
            Some(_) | None => Self::text(text),
        }
    }

    pub(super) fn bar(tone: Tone, value: u64, max: u64) -> Self {
        let class = tone.attribute();
        Self::new(format!(r#"<progress{class} aria-label="usage" value="{value}" max="{max}"></progress>"#))
    }

    pub(super) fn ranked(self, rank: usize) -> Self {
        Self { rank: Some(rank), ..self }
    }
}

/// The colour of a headline, a finding or a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tone {
    Good,
    Warning,
    Bad,
    Neutral,
}

impl Tone {
    pub(super) const fn attribute(self) -> &'static str {
        match self {
            Self::Good => r#" class="good""#,
            Self::Warning => r#" class="warn""#,
            Self::Bad => r#" class="bad""#,
            Self::Neutral => "",
        }
    }
}

impl From<Severity> for Tone {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Error => Self::Bad,
            Severity::Warning | Severity::Advice => Self::Warning,
        }
    }
}

/// Bounds text and escapes it for HTML. Much of it comes from routers, API servers and other nodes.
pub(super) fn escape_html(text: &str) -> String {
    elide(&escape(text), MAX_MESSAGE)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
