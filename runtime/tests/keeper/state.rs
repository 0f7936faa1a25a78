//! State and protocol versions that this program does not understand are kept and reported.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_runtime::client::{Keeper, KeeperOptions};
use shoal_runtime::state::ContainerStatus;

use crate::adoption::kill_and_replace_keeper;
use crate::fixture::{Fixture, cgroups_of};

/// A frame header of protocol version 2 with an empty body.
const NEWER_FRAME: &[u8; 16] = b"SH\x02\x02\0\0\0\0\0\0\0\0\0\0\0\0";

#[test]
fn keeper_rejects_newer_or_invalid_state() {
    let directory = tempfile::tempdir().unwrap();
    let (version, stray) = (
        directory.path().join("format-version"),
        directory.path().join("c.stdout"),
    );
    fs::write(&stray, "").unwrap();
    for (content, expected) in [
        ("99\n", "the state has format version 99"),
        ("x", "invalid format version"),
    ] {
        fs::write(&version, content).unwrap();
        let options = KeeperOptions::in_directory(env!("CARGO_BIN_EXE_shoal-runtime"), directory.path());
        let error = Keeper::launch(options).unwrap_err().to_string();
        assert!(error.contains(&format!("{}: {expected}", version.display())), "{error}");
        assert_eq!(fs::read_to_string(&version).unwrap(), content);
        assert!(stray.exists());
    }
}

#[test]
fn a_container_with_an_unreadable_record_is_left_alone() {
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/bin/sleep", "1000"]);
    let pid = fixture.keeper.run(&spec).unwrap().pid;
    let process = pidfd_open(Pid::from_raw(pid.cast_signed()).unwrap(), PidfdFlags::empty()).unwrap();
    let record = fixture.path("run/c.state");
    let content = fs::read_to_string(&record).unwrap() + "{\"paused\":{}}\n";
    fs::write(&record, &content).unwrap();
    kill_and_replace_keeper(&fixture);

    let reported = fixture.keeper.unreadable_records().unwrap();
    assert!(
        matches!(&reported[..], [one] if one.path == record && one.reason.contains("paused")),
        "{reported:?}"
    );
    let listed = fixture.keeper.list().unwrap();
    assert!(
        matches!(listed[0].status, ContainerStatus::Running { .. }) && listed[0].pid == Some(pid),
        "{listed:?}"
    );
    let keeper = &fixture.keeper;
    for outcome in [
        keeper.delete(&spec.id),
        keeper.stop(&spec.id, None, None),
        keeper.run(&spec).map(drop),
    ] {
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(record.to_str().unwrap()), "{error}");
    }
    assert_eq!(fs::read_to_string(&record).unwrap(), content);
    assert!(fixture.path("run/c.stdout").exists());
    assert_eq!(
        fs::read(format!("/proc/{pid}/cmdline")).unwrap(),
        b"/bin/sleep\x001000\0"
    );

    // The remedy that the error names makes the ID usable again.
    pidfd_send_signal(&process, Signal::KILL).unwrap();
    poll(&mut [PollFd::new(&process, PollFlags::IN)], None).unwrap();
    fs::remove_file(record).unwrap();
    cgroups_of(&format!("{}/c", &fixture.options.cgroup_parent[1..]))
        .iter()
        .for_each(|path| drop(fs::remove_dir(path)));
    assert_eq!(
        fixture.output(&fixture.shell("c", "echo again")),
        (0, "again\n".to_owned())
    );
}

#[test]
fn a_client_names_the_protocol_version_of_a_newer_keeper() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("keeper.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let newer = std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        client.read_exact(&mut [0; 16]).unwrap();
        client.write_all(NEWER_FRAME).unwrap();
    });
    let error = shoal_fs::chain(&Keeper::connect(socket).unwrap_err());
    assert!(error.contains("the running keeper uses protocol version 2"), "{error}");
    newer.join().unwrap();
}

#[test]
fn keeper_reports_its_protocol_version_to_a_newer_client() {
    let fixture = Fixture::new();
    let mut client = UnixStream::connect(&fixture.options.socket).unwrap();
    client.write_all(NEWER_FRAME).unwrap();
    let mut header = [0; 3];
    client.read_exact(&mut header).unwrap();
    assert_eq!(&header, b"SH\x01");
}
