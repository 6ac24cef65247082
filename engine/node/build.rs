//! Lists the files of the fleet's page, so that `src/http/dashboard.rs` embeds each of them.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let variable = |name| env::var_os(name).map(PathBuf::from).ok_or(io::ErrorKind::NotFound);
    let page = variable("CARGO_MANIFEST_DIR")?.join("../../dashboards/fleet");
    println!("cargo::rerun-if-changed={}", page.display());
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", page.display()));
    let mut rows = Vec::new();
    for file in fs::read_dir(&page).map_err(named)? {
        let name = file?.file_name().to_string_lossy().into_owned();
        let kind = Path::new(&name).extension().unwrap_or_default();
        // Editors keep their own files under a leading dot.
        if ["html", "js", "css", "svg"].iter().any(|served| kind == *served) && !name.starts_with('.') {
            rows.push(format!("embed!({:?}),\n", format!("fleet/{name}")));
        }
    }
    rows.sort();
    fs::write(variable("OUT_DIR")?.join("page.rs"), format!("&[\n{}]", rows.concat()))
}
