//! Stores benchmark reports in the repository's `target/bench/` directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target").join("bench")
}

/// Writes a report and prints its path.
pub(crate) fn write(name: &str, text: &str) -> Result<()> {
    let path = directory().join(name);
    fs::create_dir_all(directory())
        .and_then(|()| fs::write(&path, text))
        .with_context(|| format!("failed to write {}", path.display()))?;
    println!("wrote {}", path.display());
    Ok(())
}

/// Reads the report of an earlier run.
pub(crate) fn read(name: &str) -> Result<String> {
    let path = directory().join(name);
    fs::read_to_string(&path).with_context(|| format!("failed to read {}; run the benchmark first", path.display()))
}
