//! A node notifies its service manager (`sd_notify`) when it is ready and when it is stopping.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Command, Stdio};

use crate::rig::{CommandResult, DEADLINE, driftless, without_settings};

#[test]
fn hub_notifies_ready_and_stopping_on_both_kinds_of_socket() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("hub");
    let path = dir.path().join("notify").display().to_string();
    for (name, address) in [
        (path.clone(), SocketAddr::from_pathname(&path)),
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ] {
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let heard = || {
            let mut bytes = [0; 512];
            let length = socket.recv(&mut bytes).unwrap();
            String::from_utf8_lossy(&bytes[..length]).into_owned()
        };
        let mut command = Command::new(driftless());
        without_settings(&mut command);
        command.args(["hub", "--listen=127.0.0.1:0", "--api=127.0.0.1:0", "--exit-with-stdin", "--data-dir"]);
        command.arg(&data_dir).env("NOTIFY_SOCKET", name).stdin(Stdio::piped()).stderr(Stdio::null());
        let mut hub = command.spawn().unwrap();
        assert!(heard().starts_with("READY=1\nSTATUS=ready api=https://"));
        CommandResult::of(&data_dir, &["get", "sites"], "").ok();
        drop(hub.stdin.take());
        assert!(heard().starts_with("STOPPING=1\n"));
        assert!(hub.wait().unwrap().success());
    }
}
