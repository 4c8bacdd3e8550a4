//! Finds the process that dialed a local TCP connection.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::net::{SocketAddr, SocketAddrV4};

use socket2::{Socket, Type};

const AF_INET: u8 = 2;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// Returns the node whose process dialed this connection, given as (source, destination), if any
/// did.
pub(crate) fn dialer_of(
    connection: (SocketAddr, SocketAddr),
    pids: &BTreeMap<u64, u32>,
) -> Option<u64> {
    let (SocketAddr::V4(from), SocketAddr::V4(to)) = connection else {
        return None;
    };
    let inode = query_inode(from, to).or_else(|| search_inode(from, to))?;
    let socket = format!("socket:[{inode}]");
    let owns = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        // Skip descriptors that are closed during the scan.
        let mut targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        Some(targets.any(|target| target.as_os_str() == socket.as_str()))
    };
    let mut nodes = pids.iter();
    nodes
        .find(|(_, pid)| owns(**pid) == Some(true))
        .map(|(node, _)| *node)
}

/// Asks the kernel for one socket's inode, as `sock_diag(7)` describes. The cost must not depend on
/// the number of sockets: a slow lookup makes handshakes time out, and each leaves another socket.
fn query_inode(from: SocketAddrV4, to: SocketAddrV4) -> Option<u32> {
    let request: &[&[u8]] = &[
        // struct nlmsghdr, which begins with the length of the request
        &72_u32.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // struct inet_diag_req_v2, for any state, interface and cookie
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &from.ip().octets(),
        &[0; 12],
        &to.ip().octets(),
        &[0; 16],
        &[0xff; 8],
    ];
    let protocol = Some(NETLINK_SOCK_DIAG.into());
    let mut kernel = Socket::new(AF_NETLINK.into(), Type::DGRAM, protocol).ok()?;
    kernel.send(&request.concat()).ok()?;
    // struct nlmsghdr, then struct inet_diag_msg, which ends with the inode
    let mut reply = [0; 88];
    let is_complete = kernel.read(&mut reply).ok()? == reply.len();
    let is_found = is_complete && reply.get(4..6)? == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    is_found.then_some(u32::from_ne_bytes(*reply.last_chunk()?))
}

/// Finds the inode in the list of all sockets, for a kernel that was built without `sock_diag`.
fn search_inode(from: SocketAddrV4, to: SocketAddrV4) -> Option<u32> {
    let encode = |address: SocketAddrV4| {
        let ip = u32::from_ne_bytes(address.ip().octets());
        format!("{ip:08X}:{:04X}", address.port())
    };
    let from = encode(from);
    let to = encode(to);
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let (_, columns) = table.split_once(&format!(" {from} {to} "))?;
    columns.split_whitespace().nth(6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn finds_process_that_dialed_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let dialed = TcpStream::connect(address).unwrap();
        let (_accepted, caller) = listener.accept().unwrap();
        let this = std::process::id();
        let mut sleeper = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        let dialer = |pids: &[(u64, u32)]| {
            let pids = pids.iter().copied().collect();
            dialer_of((caller, address), &pids)
        };

        assert_eq!(dialer(&[(1, sleeper.id()), (2, this)]), Some(2));
        assert_eq!(dialer(&[(1, sleeper.id()), (2, u32::MAX)]), None);
        drop(dialed);
        assert_eq!(dialer(&[(2, this)]), None);
        sleeper.kill().unwrap();
        sleeper.wait().unwrap();
    }
}
