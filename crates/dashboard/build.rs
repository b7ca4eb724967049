//! Lists the files in `web/src` and `web/vendor` for `assets.rs` to embed.

use std::path::{Path, PathBuf};

fn files(directory: &Path, found: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { files(&path, found)? } else { found.push(path) }
    }
    Ok(())
}

fn main() -> std::io::Result<()> {
    let mut found = Vec::new();
    for directory in ["web/src", "web/vendor"] {
        println!("cargo::rerun-if-changed={directory}");
        files(Path::new(directory), &mut found)?;
    }
    found.sort();
    let entries = found.iter().map(|path| {
        let path = format!("/{}", path.display());
        format!(
            "({:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),\n",
            &path["/web".len()..]
        )
    });
    let output = Path::new(&std::env::var_os("OUT_DIR").unwrap_or_default()).join("files.rs");
    std::fs::write(output, format!("&[\n{}]", entries.collect::<String>()))
}
