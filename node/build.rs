//! Records the commit, and orders the program's code.

#[path = "../deploy/commit.rs"]
mod commit;
#[path = "../deploy/link-order/build.rs"]
mod link_order;

fn main() {
    commit::main();
    link_order::main();
}
