//! A network cable that can be cut: a UDP relay between one till and the office.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

pub struct Cable {
    /// Where the till connects.
    pub address: SocketAddr,
    is_cut: Arc<AtomicBool>,
}

impl Cable {
    pub fn to(office: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        let cable = Self { address: socket.local_addr()?, is_cut: Arc::default() };
        let is_cut = cable.is_cut.clone();
        thread::spawn(move || {
            let (mut packet, mut till) = (vec![0; 65_536], None);
            loop {
                // An error stands for a lost packet, such as one to a killed process.
                let Ok((length, from)) = socket.recv_from(&mut packet) else { continue };
                let to = if from == office { till } else { Some(office) };
                till = if from == office { till } else { Some(from) };
                if let Some(to) = to.filter(|_| !is_cut.load(Ordering::Relaxed)) {
                    drop(socket.send_to(&packet[..length], to));
                }
            }
        });
        Ok(cable)
    }

    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }
}
