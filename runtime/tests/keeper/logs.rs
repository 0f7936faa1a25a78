//! Container stdio: logs, stdin, terminals and attached clients.

use std::fs;
use std::io::{Read, Write};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use shoal_runtime::limits::ATTACH_QUEUE_BYTES_MAX;
use shoal_runtime::spec::LogSpec;

use crate::fixture::Fixture;

#[test]
fn both_streams_are_logged_in_dockers_format() {
    let fixture = Fixture::new();
    let spec = fixture.shell("c", "echo out; echo 'err \"q\"' >&2; printf tail");
    assert_eq!(fixture.run_to_exit(&spec).code(), 0);
    let text = fs::read_to_string(fixture.path("c/log")).unwrap();
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut seen: Vec<_> = lines
        .iter()
        .map(|l| (l["stream"].as_str().unwrap(), l["log"].as_str().unwrap()))
        .collect();
    seen.sort_unstable();
    assert_eq!(
        seen,
        [("stderr", "err \"q\"\n"), ("stdout", "out\n"), ("stdout", "tail")]
    );
    assert!(lines.iter().all(|line| line["time"].as_str().unwrap().ends_with('Z')));
}

#[test]
fn log_rotation_loses_no_lines() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "n=0; while [ $n -lt 20000 ]; do echo line $n; n=$((n+1)); done");
    let path = fixture.path("c/rotated");
    spec.log = Some(LogSpec {
        path: path.clone(),
        max_size: Some(1 << 20),
        max_files: 3,
        attributes: Default::default(),
    });
    assert_eq!(fixture.run_to_exit(&spec).code(), 0);
    let all: String = ["rotated.2", "rotated.1", "rotated"]
        .map(|name| fs::read_to_string(path.with_file_name(name)).unwrap_or_default())
        .concat();
    for (n, line) in all.lines().enumerate() {
        let value: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(value["log"], format!("line {n}\n"));
    }
    assert_eq!(all.lines().count(), 20_000);
    assert!(path.with_file_name("rotated.1").exists());
}

#[test]
fn stdin_reaches_the_container_and_can_be_closed() {
    let fixture = Fixture::new();
    let mut spec = fixture.container("c", &["/bin/cat"]);
    spec.process.open_stdin = true;
    fixture.keeper.create(&spec).unwrap();
    let attachment = fixture.keeper.attach(&spec.id, true).unwrap();
    fixture.keeper.start(&spec.id).unwrap();
    let mut stdin = fs::File::from(attachment.stdin.unwrap());
    stdin.write_all(b"hello\n").unwrap();
    let mut stdout = fs::File::from(attachment.stdout);
    let mut line = [0; 6];
    stdout.read_exact(&mut line).unwrap();
    assert_eq!(&line, b"hello\n");
    fixture.keeper.close_stdin(&spec.id).unwrap();
    drop(stdin);
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(stdout.read(&mut line).unwrap(), 0);
}

#[test]
fn terminal_merges_stdout_and_stderr() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell(
        "c",
        "[ -t 0 ] && [ -t 1 ] && stat -c %t /dev/console; read line; echo got $line",
    );
    spec.process.terminal = true;
    spec.process.open_stdin = true;
    fixture.keeper.create(&spec).unwrap();
    fixture.keeper.resize(&spec.id, 33, 77).unwrap();
    let attachment = fixture.keeper.attach(&spec.id, true).unwrap();
    assert!(attachment.terminal && attachment.stderr.is_none());
    fixture.keeper.start(&spec.id).unwrap();
    fixture.wait_logged(&spec.id, "88\r\n");
    fs::File::from(attachment.stdin.unwrap()).write_all(b"abc\n").unwrap();
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    let mut output = String::new();
    fs::File::from(attachment.stdout).read_to_string(&mut output).unwrap();
    assert!(output.ends_with("got abc\r\n"), "{output:?}");
    assert!(fixture.log_text(&spec.id).ends_with("got abc\r\n"));
}

#[test]
fn a_container_waits_for_a_stalled_client_but_can_be_deleted() {
    let fixture = Fixture::new();
    for (name, terminal) in [("pipes", false), ("terminal", true)] {
        let mut spec = fixture.container(name, &["/bin/cat", "/dev/zero"]);
        spec.process.terminal = terminal;
        spec.log = None;
        fixture.keeper.create(&spec).unwrap();
        let mut stalled = fs::File::from(fixture.keeper.attach(&spec.id, false).unwrap().stdout);
        let mut reading = fs::File::from(fixture.keeper.attach(&spec.id, false).unwrap().stdout);
        fixture.keeper.start(&spec.id).unwrap();
        reading.read_exact(&mut vec![0; ATTACH_QUEUE_BYTES_MAX]).unwrap();
        let rest = std::thread::spawn(move || std::io::copy(&mut reading, &mut std::io::sink()).unwrap());
        assert_eq!(
            fixture
                .run_to_exit(&fixture.shell(&format!("beside-{name}"), "echo hello"))
                .code(),
            0
        );
        fixture.keeper.delete(&spec.id).unwrap();

        let written = ATTACH_QUEUE_BYTES_MAX as u64 + rest.join().unwrap();
        assert!(
            written < 2 * ATTACH_QUEUE_BYTES_MAX as u64,
            "{name}: {written} bytes were queued"
        );
        assert_eq!(
            std::io::copy(&mut stalled, &mut std::io::sink()).unwrap(),
            written,
            "{name}"
        );
    }
}

#[test]
fn a_container_continues_when_its_stalled_client_leaves() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "head -c 4000000 /dev/zero");
    spec.log = None;
    fixture.keeper.create(&spec).unwrap();
    let stalled = fixture.keeper.attach(&spec.id, false).unwrap();
    let mut reading = fs::File::from(fixture.keeper.attach(&spec.id, false).unwrap().stdout);
    fixture.keeper.start(&spec.id).unwrap();
    reading.read_exact(&mut vec![0; ATTACH_QUEUE_BYTES_MAX]).unwrap();
    assert_eq!(fixture.run_to_exit(&fixture.shell("beside", "echo hello")).code(), 0);
    drop(stalled);
    let rest = std::io::copy(&mut reading, &mut std::io::sink()).unwrap();
    assert_eq!(ATTACH_QUEUE_BYTES_MAX as u64 + rest, 4_000_000);
    assert_eq!(fixture.wait(&spec.id).code(), 0);
}

#[test]
fn the_first_line_after_a_full_disk_is_kept() {
    let fixture = Fixture::new();
    let mut spec = fixture.container("c", &["/bin/cat"]);
    spec.process.open_stdin = true;
    let disk = fixture.path("disk");
    fs::create_dir(&disk).unwrap();
    mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), Some(c"size=256k")).unwrap();
    spec.log.as_mut().unwrap().path = disk.join("log");
    fixture.keeper.run(&spec).unwrap();
    let attachment = fixture.keeper.attach(&spec.id, true).unwrap();
    let (mut stdin, mut stdout) = (
        fs::File::from(attachment.stdin.unwrap()),
        fs::File::from(attachment.stdout),
    );
    // The keeper logs output before it forwards it.
    let mut print = |line: &str| {
        stdin.write_all(line.as_bytes()).unwrap();
        stdout.read_exact(&mut vec![0; line.len()]).unwrap();
    };
    print("before\n");
    fs::write(disk.join("fill"), vec![0; 1 << 20]).unwrap_err();
    print(&format!("{}\n", "x".repeat(20_000)));
    fs::remove_file(disk.join("fill")).unwrap();
    print("after\n");
    let text = fs::read_to_string(disk.join("log")).unwrap();
    unmount(&disk, UnmountFlags::DETACH).unwrap();
    let last: serde_json::Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!(last["log"], "after\n");
}

#[test]
fn throttled_output_is_complete() {
    let fixture = Fixture::new();
    // Empty lines cost the keeper far more than the container.
    let mut spec = fixture.container("c", &["/bin/cat", "/lines"]);
    fs::write(fixture.path("c/upper/lines"), "\n".repeat(150_000)).unwrap();
    spec.resources.nano_cpus = Some(100_000_000);
    assert_eq!(fixture.run_to_exit(&spec).code(), 0);
    assert_eq!(fixture.log_text(&spec.id).len(), 150_000);
}
