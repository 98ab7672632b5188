//! Links development builds for Linux at a fixed address.
//!
//! An unoptimized position-independent executable spends most of its start-up time on relocations,
//! and the tests start it thousands of times. Release builds remain position-independent.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("PROFILE") == "debug" && variable("TARGET").ends_with("-linux-gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}
