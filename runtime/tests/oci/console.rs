//! Terminals: through the console socket, and relayed in the foreground.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::unix::net::UnixListener;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr};
use serde_json::json;

use crate::bundle::{Bundle, Running};

fn receive_descriptor(listener: &UnixListener) -> File {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let stream = listener.accept().unwrap().0;
    recvmsg(
        stream,
        &mut [IoSliceMut::new(&mut [0; 64])],
        &mut ancillary,
        RecvFlags::CMSG_CLOEXEC,
    )
    .unwrap();
    let Some(RecvAncillaryMessage::ScmRights(mut rights)) = ancillary.drain().next() else {
        panic!("no descriptor")
    };
    rights.next().unwrap().into()
}

/// Types a line, and returns the first line of output after its echo.
fn answer(mut master: &File, line: &str) -> String {
    master.write_all(format!("{line}\n").as_bytes()).unwrap();
    BufReader::new(master).lines().nth(1).unwrap().unwrap()
}

#[test]
fn the_master_is_sent_to_the_console_socket() {
    let mut bundle = Bundle::new("read x; test /dev/console -ef /dev/pts/0 && echo $x $(tty) $(stty size); read x");
    bundle.config["process"]["terminal"] = json!(true);
    bundle.config["process"]["consoleSize"] = json!({"height": 11, "width": 22});
    let [console, pidfd] = ["console", "pidfd"].map(|name| UnixListener::bind(bundle.path(name)).unwrap());
    bundle
        .runtime("create --console-socket console --pidfd-socket pidfd box")
        .ok();
    let master = receive_descriptor(&console);
    let pidfd = receive_descriptor(&pidfd);
    assert!(
        fs::read_link(shoal_fs::descriptor_path(&pidfd))
            .unwrap()
            .to_str()
            .unwrap()
            .contains("pidfd")
    );
    bundle.runtime("start box").ok();
    assert_eq!(answer(&master, "hello"), "hello /dev/pts/0 11 22");

    bundle.exec("-t -d", "true").fails(255, "--console-socket");
    bundle
        .exec("-t -d --console-socket console", "read x; echo $x $(tty); read x")
        .ok();
    assert_eq!(answer(&receive_descriptor(&console), "again"), "again /dev/pts/1");
}

#[test]
fn the_console_socket_is_ignored_without_a_terminal() {
    assert_eq!(
        Bundle::new("tty || true").runtime("run --console-socket nope box").ok(),
        "not a tty"
    );
}

#[test]
fn a_foreground_terminal_has_the_callers_size_and_restores_its_mode() {
    let mut bundle = Bundle::new("touch /tmp/ready; read x; echo $x $(stty size); exit 4");
    bundle.config["process"]["terminal"] = json!(true);
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let master = openpt(flags).unwrap();
    unlockpt(&master).unwrap();
    let peer = ioctl_tiocgptpeer(&master, flags).unwrap();
    rustix::termios::tcsetwinsize(
        &master,
        Winsize {
            ws_row: 33,
            ws_col: 44,
            ws_xpixel: 0,
            ws_ypixel: 0,
        },
    )
    .unwrap();
    let is_raw = || !tcgetattr(&peer).unwrap().local_modes.contains(LocalModes::ICANON);
    let running = Running::start(
        bundle
            .command_after("")
            .args(["run", "box"])
            .stdin(peer.try_clone().unwrap()),
    );
    bundle.wait_file("ready");
    assert!(is_raw());
    rustix::io::write(&master, b"hello\r").unwrap();
    let outcome = running.finish();
    assert_eq!(
        (outcome.code, outcome.out.as_str(), is_raw()),
        (4, "hello\nhello 33 44\n", false)
    );
}

#[test]
fn a_foreground_terminal_loses_nothing_in_either_direction() {
    let mut bundle = Bundle::new("stty -echo; touch /tmp/ready; head -n 30000");
    bundle.config["process"]["terminal"] = json!(true);
    let mut running = Running::start(
        bundle
            .command_after("")
            .args(["run", "box"])
            .stdin(std::process::Stdio::piped()),
    );
    bundle.wait_file("ready");
    let lines: String = (0..30_000).map(|number| format!("{number}\n")).collect();
    running.child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(running.finish().ok().lines().eq(lines.lines()));
}
