//! Descriptors that the keeper holds for a container.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;

use shoal_runtime::client::Keeper;
use shoal_runtime::limits::{HELD_DESCRIPTORS_MAX, HELD_NAME_BYTES_MAX};
use shoal_runtime::signal::Signal;

use crate::fixture::Fixture;

#[test]
fn held_descriptors_reach_a_new_client_and_close_when_the_container_exits() {
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&spec).unwrap();
    let (reader, writer) = io::pipe().unwrap();
    assert!(fixture.keeper.hold(&spec.id, "pipe", writer.as_fd()).unwrap());
    drop(writer);

    let mut other = fixture.shell("other", "echo loaded; read line");
    other.process.open_stdin = true;
    let pid = fixture.keeper.run(&other).unwrap().pid;
    fixture.wait_logged(&other.id, "loaded");
    assert_eq!(
        fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count(),
        3,
        "a container inherited a descriptor"
    );
    assert!(fixture.keeper.held(&other.id).unwrap().is_empty());

    let (name, writer) = Keeper::connect(&fixture.options.socket)
        .unwrap()
        .held(&spec.id)
        .unwrap()
        .remove(0);
    File::from(writer).write_all(name.as_bytes()).unwrap();
    fixture.keeper.signal(&spec.id, Signal::KILL).unwrap();
    assert_eq!(io::read_to_string(&reader).unwrap(), "pipe");
    assert!(fixture.keeper.held(&spec.id).unwrap().is_empty());
    assert!(!fixture.keeper.hold(&spec.id, "late", reader.as_fd()).unwrap());
}

#[test]
fn held_descriptors_are_bounded() {
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/bin/sleep", "1000"]);
    fixture.keeper.run(&spec).unwrap();
    let null = File::open("/dev/null").unwrap();
    let hold = |name: &str| fixture.keeper.hold(&spec.id, name, null.as_fd());
    assert!(hold(&"x".repeat(HELD_NAME_BYTES_MAX + 1)).is_err());
    for number in 0..HELD_DESCRIPTORS_MAX {
        assert!(hold(&number.to_string()).unwrap());
    }
    assert!(hold("0").unwrap(), "the same name should replace");
    assert!(hold("another").is_err());
    assert_eq!(fixture.keeper.held(&spec.id).unwrap().len(), HELD_DESCRIPTORS_MAX);
}
