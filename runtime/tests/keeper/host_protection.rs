//! Neither a container nor another user of the host can reach the keeper, its program or the host's files through it.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::process::Command;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use shoal_runtime::capability::{Capabilities, CapabilitySet};
use shoal_runtime::client::Stdio;
use shoal_runtime::spec::{BindMount, ContainerSpec, ExecSpec, Mount, MountKind};
use shoal_runtime::state::Event;

use crate::fixture::{Fixture, TIMEOUT};

/// Returns a container that runs a script with busybox's commands.
fn busybox(fixture: &Fixture, script: &str) -> ContainerSpec {
    let mut spec = fixture.shell("c", script);
    spec.mounts = vec![Mount {
        target: "/bin/busybox".into(),
        kind: MountKind::Bind(BindMount::new("/bin/busybox", true)),
    }];
    spec
}

#[test]
fn the_program_cannot_be_overwritten_through_a_containers_process() {
    let fixture = Fixture::with_program(|directory| {
        let copy = directory.join("runtime");
        assert!(
            Command::new("cp")
                .arg(env!("CARGO_BIN_EXE_shoal-runtime"))
                .arg(&copy)
                .status()
                .unwrap()
                .success()
        );
        copy
    });
    let mut spec = fixture.shell("c", "echo replaced >/proc/1/exe");
    spec.init = true;
    spec.process.capabilities = Capabilities::same(CapabilitySet::parse("SYS_PTRACE").unwrap());
    let (_, output) = fixture.output(&spec);
    assert!(output.contains("Read-only file system"), "{output}");
}

#[test]
fn a_fork_of_the_keeper_cannot_be_inspected() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "readlink /proc/1/exe /proc/1/fd/1 /proc/$$/exe; : </proc/1/mem");
    spec.init = true;
    let (_, output) = fixture.output(&spec);
    let (links, errors): (Vec<_>, Vec<_>) = output.lines().partition(|line| !line.contains("Permission denied"));
    assert_eq!((links, errors.len()), (vec!["/bin/sh"], 1), "{output}");
}

#[test]
fn the_hosts_dev_null_is_neither_a_stream_nor_a_writable_mask() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "test /dev/stdin -ef /dev/null && cat /proc/self/mounts");
    spec.masked_paths = vec!["/etc/group".into()];
    let (code, mounts) = fixture.output(&spec);
    let mask = mounts.lines().find(|line| line.contains(" /etc/group "));
    assert!(code == 0 && mask.is_some_and(|line| line.contains(" ro,")), "{mounts}");
}

#[test]
fn an_exec_has_no_capability_session_or_descriptor_of_the_keeper() {
    let fixture = Fixture::new();
    let spec = busybox(&fixture, "exec sleep 1000");
    fixture.keeper.run(&spec).unwrap();
    let script = "test /dev/stdin -ef /dev/null && read pid name state parent group session tty rest </proc/$$/stat; \
                  echo $((session - pid)) $tty $(umask) $(id -G) $(ls /proc/self/fd) \
                  $(busybox awk '/^(CapInh|CapAmb|SigIgn)/ { print $2 }' /proc/self/status)";
    let mut exec = ExecSpec::new(["/bin/sh", "-c", script].map(str::to_owned).to_vec());
    for (user, groups) in [("root", "0"), ("web", "34 4")] {
        exec.user = Some(user.to_owned());
        let Stdio::Pipes { stdout, .. } = fixture.keeper.exec(&spec.id, &exec).unwrap().stdio else {
            panic!("no pipes")
        };
        let output = std::io::read_to_string(File::from(stdout.unwrap())).unwrap();
        // Descriptor 3 is the directory that ls reads.
        assert_eq!(
            output,
            format!("0 0 0022 {groups} 0 1 2 3{}\n", " 0000000000000000".repeat(3))
        );
    }
    for number in 0..64 {
        exec.cwd = Some(format!("/proc/self/fd/{number}"));
        assert!(fixture.keeper.exec(&spec.id, &exec).is_err(), "{number}");
    }
}

#[test]
fn a_container_sees_only_its_own_cgroup_and_cannot_change_it() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        let script = "cd /sys/fs/cgroup; busybox find . -name release_agent; busybox cut -d: -f3 /proc/self/cgroup; \
                      for file in cgroup.procs */cgroup.procs; do test -w $file && echo $file; done; \
                      busybox unshare -U true 2>/dev/null && echo unshared; echo end";
        let mut spec = busybox(&fixture, script);
        let output = |spec: &ContainerSpec| fixture.output(spec).1.replace("/\n", "");
        assert_eq!(output(&spec), "end\n");
        spec = busybox(&fixture, &script.replace("busybox unshare -U true", "false"));
        spec.process.capabilities = Capabilities::same(CapabilitySet::parse("SYS_ADMIN").unwrap());
        assert_eq!(output(&spec), "end\n");
    }
}

#[test]
fn only_root_can_reach_the_socket_and_the_state() {
    let fixture = Fixture::new();
    fixture.keeper.run(&fixture.shell("c", "exec sleep 1000")).unwrap();
    for path in [
        "run",
        "run/keeper.sock",
        "run/keeper.log",
        "run/c.state",
        "run/c.stdout",
    ] {
        assert_eq!(fs::metadata(fixture.path(path)).unwrap().mode() & 0o077, 0, "{path}");
    }

    // An abstract socket has no permissions, so any container in the host's network could connect to it.
    let descriptors = fs::read_dir(format!("/proc/{}/fd", fixture.keeper.info().unwrap().pid)).unwrap();
    let inodes: Vec<_> = descriptors
        .filter_map(|entry| Some(fs::metadata(entry.ok()?.path()).ok()?.ino()))
        .collect();
    let sockets = String::from_utf8_lossy(&fs::read("/proc/net/unix").unwrap()).into_owned();
    let named = sockets.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(6);
        fields
            .next()?
            .parse()
            .ok()
            .filter(|inode| inodes.contains(inode))
            .and(fields.next())
    });
    let names: Vec<_> = named.collect();
    assert!(
        !names.is_empty() && names.iter().all(|name| name.ends_with("/keeper.sock")),
        "{names:?}"
    );

    // The keeper also checks the caller. The descriptor leads past the private directory.
    fs::set_permissions(&fixture.options.socket, PermissionsExt::from_mode(0o666)).unwrap();
    let flags = rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC;
    let socket = rustix::fs::open(&fixture.options.socket, flags, rustix::fs::Mode::empty()).unwrap();
    let as_nobody = std::thread::spawn(move || {
        let nobody = rustix::fs::Uid::from_raw(65534);
        rustix::thread::set_thread_res_uid(nobody, nobody, nobody).unwrap();
        UnixStream::connect(shoal_fs::descriptor_path(&socket)).unwrap()
    });
    let mut stream = as_nobody.join().unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_process_that_reuses_a_containers_pid_is_not_adopted() {
    let fixture = Fixture::new();
    let spec = fixture.shell("c", "exec sleep 1000");
    let pid = fixture.keeper.run(&spec).unwrap().pid;
    // The container exits while its keeper is stopped, so the record still describes it as running.
    let [keeper, container] =
        [fixture.keeper.info().unwrap().pid, pid].map(|it| Pid::from_raw(it.cast_signed()).unwrap());
    let exit = pidfd_open(container, PidfdFlags::empty()).unwrap();
    kill_process(keeper, Signal::STOP)
        .and_then(|()| kill_process(container, Signal::KILL))
        .unwrap();
    poll(&mut [PollFd::new(&exit, PollFlags::IN)], None).unwrap();
    let mut other = Command::new("sleep").arg("1000").spawn().unwrap();
    let record = fs::read_to_string(fixture.path("run/c.state")).unwrap();
    let changed = record.replace(&format!("\"pid\":{pid},"), &format!("\"pid\":{},", other.id()));
    // The two processes may have started in the same clock tick.
    let changed = changed.replace("{\"start_ticks\":", "{\"start_ticks\":1");
    assert!(!changed.contains(&format!("\"pid\":{pid},")), "{record}");
    fs::write(fixture.path("run/c.state"), changed).unwrap();
    kill_process(keeper, Signal::KILL).unwrap();
    fixture.wait_event("connection loss", |event| matches!(event, Event::Lagged).then_some(()));
    let adopted = fixture.keeper.list().unwrap()[0].pid;
    fixture.keeper.delete(&spec.id).unwrap();
    let exited = other.try_wait().unwrap();
    other.kill().and_then(|()| other.wait()).unwrap();
    assert_eq!((adopted, exited), (None, None));
}
