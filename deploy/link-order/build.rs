//! The build script of `shoal-runtime`, and a part of that of `shoald`. If `SHOAL_LINK_ORDER` is set, it links an optimized
//! program with the linker script of its name in this directory. See README.md.

use std::env;
use std::path::Path;

pub(crate) fn main() {
    let variable = |name| env::var(name).unwrap_or_default();
    let directory = Path::new(&variable("CARGO_MANIFEST_DIR")).with_file_name("deploy/link-order");
    // Cargo runs this again if the sources move. The program's main.rs tracks the linker script, because a change that
    // is tracked here compiles the package's library again.
    println!("cargo::rerun-if-changed={}/build.rs", directory.display());
    println!("cargo::rerun-if-env-changed=SHOAL_LINK_ORDER");
    let is_requested = !variable("SHOAL_LINK_ORDER").is_empty();
    // mold and gold do not support INSERT.
    let is_default_linker = !variable("CARGO_ENCODED_RUSTFLAGS").contains("-fuse-ld");
    if is_requested && variable("OPT_LEVEL") != "0" && is_default_linker {
        println!(
            "cargo::rustc-link-arg-bins=-T{}/{}.ld",
            directory.display(),
            variable("CARGO_PKG_NAME")
        );
    }
}
