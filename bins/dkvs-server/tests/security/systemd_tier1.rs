//! The notifications that a unit needs.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::helpers::server::{command, command_up};

#[test]
fn systemd_hears_of_the_start_a_reload_and_the_stop() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let mut messages = std::iter::repeat_with(|| {
        let mut message = [0; 100];
        let len = systemd.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..len]).into_owned()
    });
    let (server, _) = command_up(|port| {
        let mut server = command(directory.path(), &format!("--memory 127.0.0.1 {port}"));
        server.env("NOTIFY_SOCKET", &socket);
        server
    });
    assert_eq!(messages.next().unwrap(), "EXTEND_TIMEOUT_USEC=60000000");
    let mut next = || messages.find(|message| !message.starts_with("EXTEND")).unwrap();
    assert_eq!(next(), "READY=1");
    server.signal("HUP");
    assert_eq!([next(), next()], ["RELOADING=1", "READY=1"]);
    assert_eq!(server.end_with("TERM").status, Some(0));
    assert_eq!(next(), "STOPPING=1");
}
