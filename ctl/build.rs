//! Records the commit.

#[path = "../deploy/commit.rs"]
mod commit;

fn main() {
    commit::main();
}
