//! Files as editors save them, for the tests of all areas.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

/// `text` in each form in which an editor may save it.
pub fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let mut forms = Vec::new();
    for text in [text.to_owned(), text.replace('\n', "\r\n")] {
        for marked in [format!("\u{feff}{text}"), format!("\u{feff}\u{feff}{text}")] {
            forms.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
            forms.push(marked.encode_utf16().flat_map(u16::to_be_bytes).collect());
            forms.push(marked.into_bytes());
        }
        forms.push(text.into_bytes());
    }
    forms
}

/// Calls `read` with the path of a temporary file that has this content.
pub fn with_file<T>(content: &[u8], read: impl FnOnce(&Path) -> T) -> T {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("vipcast-text-{}-{number}", std::process::id()));
    std::fs::write(&path, content).unwrap();
    let result = read(&path);
    std::fs::remove_file(&path).unwrap();
    result
}
