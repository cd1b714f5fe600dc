//! Searches the workspace's source for released names that a short test cannot observe at run time.

use std::{fs, path::Path};

/// Directories whose contents are not part of the product.
const EXCLUDED: [&str; 6] = ["examples", "jepsen", "node_modules", "target", "tests", "tools"];

/// Returns the contents of each Rust source file of the product.
pub fn product_files() -> Vec<String> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace directory");
    let (mut directories, mut files) = (vec![workspace.to_owned()], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).expect("a readable directory") {
            let entry = entry.expect("a directory entry");
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().expect("a file type").is_dir() {
                if !name.starts_with('.') && !EXCLUDED.contains(&name.as_str()) {
                    directories.push(entry.path());
                }
            } else if name.ends_with(".rs") {
                files.push(fs::read_to_string(entry.path()).expect("a readable source file"));
            }
        }
    }
    files
}

/// Returns whether one of the files contains all of `names` as string literals.
pub fn has_literals(files: &[String], names: &[&str]) -> bool {
    let literals: Vec<String> = names.iter().map(|name| format!("\"{name}\"")).collect();
    files.iter().any(|file| literals.iter().all(|literal| file.contains(literal.as_str())))
}
