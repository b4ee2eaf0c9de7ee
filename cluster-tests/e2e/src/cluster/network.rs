//! The network of a test cluster: one namespace per node, joined by a bridge, or loopback if this
//! process cannot create namespaces.
//!
//! Every name includes this process's id, which distinguishes the leftovers of a crashed run from a
//! live one. No other route, rule or interface is touched.
//!
//! Invariant: everything created here is deleted by name, when [`Namespaces`] is dropped or else by
//! the next run.

use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail};

use crate::measure::is_root;
use crate::node::{Addresses, Location};
use crate::ports::reserve_address;

/// Prefix of every name. The process id, `x` and a run number follow it.
const PREFIX: &str = "av";

/// Ports of a node that has its own namespace.
const CLIENT_PORT: u16 = 7_400;
/// The only port used between nodes.
pub const PEER_PORT: u16 = 7_401;
const HTTP_PORT: u16 = 7_402;
const PG_PORT: u16 = 7_432;

/// Maximum nodes per cluster. Names and addresses would allow more.
const NODES_MAX: usize = 50;

/// Offset from a node's address to its proxy address, used between sites.
const PROXY_OFFSET: u8 = 100;

/// Maximum clusters per process, which keeps interface names short.
const RUNS_MAX: u32 = 100;

/// Number of candidate subnets, 10.77.1.0/24 to 10.77.254.0/24.
const NETWORKS: u32 = 254;

/// Prevents two clusters of one process from choosing the same subnet.
static CHOOSING: Mutex<()> = Mutex::new(());
static RUNS: AtomicU32 = AtomicU32::new(0);

/// A client's side of a network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The majority side.
    Near,
    /// The side of the disconnected nodes.
    Far,
}

/// The network that nodes run on.
#[derive(Debug)]
pub enum Network {
    /// One namespace per node. Links can be cut.
    Namespaces(Namespaces),
    /// Loopback, with distinct ports for each node.
    Loopback,
}

/// A bridge and the namespaces joined to it.
#[derive(Debug)]
pub struct Namespaces {
    base: String,
    net: u8,
    nodes: usize,
}

impl Network {
    /// Returns namespaces if this process can create them. Otherwise returns loopback and the
    /// reason.
    pub fn best() -> (Network, Option<String>) {
        match Namespaces::new() {
            Ok(namespaces) => (Network::Namespaces(namespaces), None),
            Err(error) => (Network::Loopback, Some(format!("{error:#}"))),
        }
    }

    /// Allocates a location for one more node.
    pub fn add(&mut self) -> Result<Location> {
        match self {
            Network::Namespaces(namespaces) => namespaces.add(),
            Network::Loopback => loopback(),
        }
    }

    /// Returns the source address for clients on `side`, or `None` on loopback.
    pub fn client(&self, side: Side) -> Option<IpAddr> {
        match self {
            Network::Namespaces(namespaces) => Some(namespaces.client(side)),
            Network::Loopback => None,
        }
    }
}

/// Reserves the loopback ports of a node.
fn loopback() -> Result<Location> {
    let addresses = Addresses {
        client: reserve_address()?,
        peer: reserve_address()?,
        http: reserve_address()?,
        pg: reserve_address()?,
    };
    Ok(Location { namespace: None, addresses })
}

impl Namespaces {
    fn new() -> Result<Namespaces> {
        if !is_root() {
            bail!("network namespaces need root");
        }
        run("nft", &["--version"]).context("nftables is not installed")?;
        remove_leftovers()?;
        let number = RUNS.fetch_add(1, Ordering::SeqCst);
        if RUNS_MAX <= number {
            bail!("this process has created {RUNS_MAX} clusters");
        }
        let base = format!("{PREFIX}{}x{number}", std::process::id());
        let bridge = format!("{base}b");
        // Fix the MAC address. By default a bridge uses the lowest address of its ports, so adding
        // a node could change it while the other nodes still send to the old one.
        ip(&["link", "add", &bridge, "address", "02:00:00:00:00:01", "type", "bridge"])?;
        // From here on, dropping it deletes the bridge.
        let mut namespaces = Namespaces { base, net: 0, nodes: 0 };
        namespaces.net = namespaces.choose_net()?;
        let far = format!("{}/24", namespaces.client(Side::Far));
        ip(&["addr", "add", &far, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        Ok(namespaces)
    }

    /// Claims the first unused subnet by giving the bridge an address in it.
    fn choose_net(&self) -> Result<u8> {
        let _one_at_a_time = CHOOSING.lock().expect("the subnet lock is not poisoned");
        let bridge = format!("{}b", self.base);
        for offset in 0..NETWORKS {
            let net = 1 + (std::process::id().wrapping_add(offset)) % NETWORKS;
            let net = u8::try_from(net).expect("at most 254");
            let whole = format!("10.77.{net}.0/24");
            let users = || Ok(ip(&["-o", "-4", "addr", "show", "to", &whole])?.lines().count());
            let taken: Result<usize> = users();
            if taken? != 0 {
                continue;
            }
            let address = format!("{}/24", address(net, 1));
            ip(&["addr", "add", &address, "dev", &bridge])?;
            // Another process may have chosen it at the same moment.
            let users: Result<usize> = users();
            if users? == 1 {
                return Ok(net);
            }
            ip(&["addr", "del", &address, "dev", &bridge])?;
        }
        bail!("every network 10.77.N.0/24 is in use")
    }

    fn add(&mut self) -> Result<Location> {
        if NODES_MAX <= self.nodes {
            bail!("a cluster here has at most {NODES_MAX} nodes");
        }
        let node = self.nodes;
        let (namespace, veth) = (self.namespace(node), format!("{}h{node}", self.base));
        let bridge = format!("{}b", self.base);
        ip(&["netns", "add", &namespace])?;
        self.nodes += 1;
        let link = ["link", "add", &veth, "type", "veth", "peer", "name", "eth0"];
        ip(&[&link[..], &["netns", &namespace]].concat())?;
        ip(&["link", "set", &veth, "master", &bridge, "up"])?;
        let host = self.address(node);
        ip(&["-n", &namespace, "addr", "add", &format!("{host}/24"), "dev", "eth0"])?;
        ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        let at = |port: u16| format!("{host}:{port}");
        let addresses = Addresses {
            client: at(CLIENT_PORT),
            peer: at(PEER_PORT),
            http: at(HTTP_PORT),
            pg: at(PG_PORT),
        };
        Ok(Location { namespace: Some(namespace), addresses })
    }

    /// Returns the address of the node with this index.
    pub fn address(&self, node: usize) -> IpAddr {
        address(self.net, 10 + u8::try_from(node).expect("below NODES_MAX"))
    }

    /// Adds a node's proxy address to the bridge. See [`super::wan`].
    pub fn add_proxy_address(&self, node: usize) -> Result<IpAddr> {
        let address = proxy_address(self.address(node));
        ip(&["addr", "add", &format!("{address}/24"), "dev", &format!("{}b", self.base)])?;
        Ok(address)
    }

    /// Returns the source address for clients on `side`.
    pub fn client(&self, side: Side) -> IpAddr {
        match side {
            Side::Near => address(self.net, 1),
            Side::Far => address(self.net, 2),
        }
    }

    /// Runs nftables in a node's namespace.
    pub fn nft(&self, node: usize, script: &str) -> Result<()> {
        run("ip", &["netns", "exec", &self.namespace(node), "nft", script]).map(drop)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}n{node}", self.base)
    }
}

impl Drop for Namespaces {
    #[allow(clippy::print_stderr, reason = "drop cannot return an error")]
    fn drop(&mut self) {
        for node in 0..self.nodes {
            // The veth pair goes with the namespace, once its last process has exited.
            if let Err(error) = ip(&["netns", "del", &self.namespace(node)]) {
                eprintln!("cleanup failed: {error:#}");
            }
        }
        if let Err(error) = ip(&["link", "del", &format!("{}b", self.base)]) {
            eprintln!("cleanup failed: {error:#}");
        }
    }
}

/// Returns the proxy address that remote nodes see instead of `address`.
pub fn proxy_address(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => {
            let [a, b, net, host] = address.octets();
            Ipv4Addr::new(a, b, net, host + PROXY_OFFSET).into()
        }
        IpAddr::V6(_) => address,
    }
}

fn address(net: u8, host: u8) -> IpAddr {
    Ipv4Addr::new(10, 77, net, host).into()
}

/// Removes the processes, namespaces and bridges left by crashed runs.
///
/// A removal may fail, because the owner or another test can remove a name after it is listed.
fn remove_leftovers() -> Result<()> {
    for line in ip(&["netns", "list"])?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        if !is_leftover(name) {
            continue;
        }
        for pid in ip(&["netns", "pids", name]).unwrap_or_default().lines() {
            if let Ok(pid) = pid.trim().parse() {
                let pid = nix::unistd::Pid::from_raw(pid);
                // The kill fails only if the process has already exited.
                let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
            }
        }
        ip(&["netns", "del", name]).ok();
    }
    for line in ip(&["-brief", "link", "show", "type", "bridge"])?.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        if is_leftover(name) {
            ip(&["link", "del", name]).ok();
        }
    }
    Ok(())
}

/// Returns true if this harness created the name in a process that has exited.
fn is_leftover(name: &str) -> bool {
    owner(name).is_some_and(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists())
}

/// Returns the id of the process that created the name, if it follows this harness's pattern.
fn owner(name: &str) -> Option<u32> {
    let (pid, rest) = name.strip_prefix(PREFIX)?.split_once('x')?;
    let number = rest.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_kind = |text: &str| matches!(text.as_bytes(), [.., b'b' | b'n']);
    if !is_kind(number) || !rest.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    pid.parse().ok()
}

fn ip(args: &[&str]) -> Result<String> {
    run("ip", args)
}

fn run(program: &str, args: &[&str]) -> Result<String> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {}: {}", args.join(" "), text.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harness_names_have_an_owner() {
        assert_eq!(owner("av4711x0b"), Some(4711));
        assert_eq!(owner("av4711x12n3"), Some(4711));
        for name in ["av4711", "avx0b", "eth0", "docker0", "av4711x0", "av4711xb", "avax0n1"] {
            assert_eq!(owner(name), None, "{name}");
        }
        let longest = format!("{PREFIX}{}x{}h{}", 4_194_304, RUNS_MAX - 1, NODES_MAX - 1);
        assert!(longest.len() <= 15, "the kernel's bound: {longest}");
    }
}
