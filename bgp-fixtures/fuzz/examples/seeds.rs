//! `seeds DIRECTORY` writes the initial corpus of each fuzz target to `DIRECTORY/TARGET/`.

use std::fs;
use std::path::Path;

fn main() {
    let corpus = std::env::args().nth(1).expect("usage: seeds DIRECTORY");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for seed in vipcast_fuzz::seeds::all(&fixtures) {
        let directory = Path::new(&corpus).join(seed.target);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(seed.name), seed.bytes).unwrap();
    }
}
