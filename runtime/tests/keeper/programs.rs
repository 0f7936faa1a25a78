//! What a container's program finds when it starts: its interpreter, its ABI, its terminal and its open-file limit.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, getrlimit};

use crate::fixture::Fixture;

#[test]
fn a_missing_interpreter_is_named() {
    let fixture = Fixture::new();
    for (id, command) in [("by-name", "script"), ("by-path", "/bin/script")] {
        let spec = fixture.container(id, &[command]);
        let script = fixture.path(id).join("upper/bin/script");
        fs::create_dir(script.parent().unwrap()).unwrap();
        fs::write(&script, "#!/bin/bash\n").unwrap();
        fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
        let error = fixture.keeper.run(&spec).unwrap_err().to_string();
        assert!(error.contains(r#"interpreter "/bin/bash" of /bin/script"#), "{error}");
    }
}

#[test]
fn the_path_search_continues_after_a_missing_interpreter() {
    let fixture = Fixture::new();
    let mut spec = fixture.container("c", &["sleep", "0"]);
    spec.process.env = vec!["PATH=/:/bin".to_owned()];
    let script = fixture.path("c/upper/sleep");
    fs::write(&script, "#!/bin/bash\n").unwrap();
    fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    assert_eq!(fixture.run_to_exit(&spec).code(), 0);
}

#[test]
fn the_terminal_starts_with_the_requested_size() {
    let fixture = Fixture::new();
    let mut spec = fixture.container("c", &["/bin/sleep", "1000"]);
    (spec.process.terminal, spec.process.terminal_size) = (true, Some((33, 111)));
    let pid = fixture.keeper.run(&spec).unwrap().pid;
    let terminal = rustix::fs::open(
        format!("/proc/{pid}/fd/0"),
        OFlags::RDONLY | OFlags::NOCTTY,
        Mode::empty(),
    )
    .unwrap();
    let size = rustix::termios::tcgetwinsize(terminal).unwrap();
    assert_eq!((size.ws_row, size.ws_col), (33, 111));
}

#[test]
fn open_file_limit_has_a_stated_default() {
    let fixture = Fixture::new();
    let hard = getrlimit(Resource::Nofile).maximum.unwrap().min(1_048_576);
    let expected = format!("{}\n{hard}\n", hard.min(65_536));
    assert_eq!(
        fixture.output(&fixture.shell("c", "ulimit -n; ulimit -Hn")),
        (0, expected)
    );
}

#[test]
#[cfg(target_arch = "x86_64")]
fn an_i386_program_runs_under_the_default_filter() {
    // Exits with the errno of unshare(0), which succeeds unless a filter denies it.
    const SOURCE: &str = ".globl _start\n_start: mov $310, %eax; xor %ebx, %ebx; int $0x80\n\
                          neg %eax; mov %eax, %ebx; mov $1, %eax; int $0x80\n";
    let fixture = Fixture::new();
    let spec = fixture.container("c", &["/i386"]);
    fs::write(fixture.path("i386.s"), SOURCE).unwrap();
    let mut compiler = std::process::Command::new("cc");
    compiler
        .args(["-m32", "-nostdlib", "-static", "-o"])
        .arg(fixture.path("c/upper/i386"))
        .arg(fixture.path("i386.s"));
    assert!(compiler.status().unwrap().success());
    assert_eq!(fixture.run_to_exit(&spec).code(), libc::EPERM);
}
