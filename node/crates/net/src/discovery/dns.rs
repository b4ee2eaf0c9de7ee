//! DNS discovery by address records or SRV records.
//!
//! Addresses come from the system resolver. It has no call for SRV records, so those are queried
//! directly from the servers in `/etc/resolv.conf`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use alluvium_base::clock;
use anyhow::{Context, bail, ensure};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// The system's resolver configuration.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The time limit for one server. The next lookup tries all servers again.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The buffer size for a UDP response. Longer responses are fetched over TCP.
const PACKET_BYTES_MAX: usize = 4 << 10;

/// Returns all addresses of a name. If it has IPv4 addresses, returns only those, so that a
/// dual-stack host is not listed twice.
pub async fn addresses(host: &str, port: u16) -> anyhow::Result<Vec<String>> {
    let found: Vec<SocketAddr> = tokio::net::lookup_host((host, port)).await?.collect();
    let has_ipv4 = found.iter().any(SocketAddr::is_ipv4);
    let found = found.iter().filter(|addr| addr.is_ipv4() == has_ipv4);
    Ok(found.map(ToString::to_string).collect())
}

/// The name servers and search domains for SRV queries.
#[derive(Debug, PartialEq, Eq)]
pub struct Resolver {
    servers: Vec<SocketAddr>,
    domains: Vec<String>,
}

impl Resolver {
    /// Reads the machine's resolver configuration.
    pub fn of_this_machine() -> anyhow::Result<Resolver> {
        let text = std::fs::read_to_string(RESOLV_CONF).context(RESOLV_CONF)?;
        Ok(Resolver::read(&text))
    }

    fn read(text: &str) -> Resolver {
        let mut resolver = Resolver { servers: Vec::new(), domains: Vec::new() };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let server = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    resolver.servers.extend(server.map(|ip| SocketAddr::new(ip, 53)));
                }
                // The last such line wins.
                Some("search" | "domain") => resolver.domains = words.map(str::to_owned).collect(),
                Some(_) | None => {}
            }
        }
        if resolver.servers.is_empty() {
            resolver.servers.push((Ipv4Addr::LOCALHOST, 53).into());
        }
        resolver
    }

    /// Returns `HOST:PORT` for each SRV record of `name`, trying it as given and then in each
    /// search domain.
    pub async fn services(&self, name: &str) -> anyhow::Result<Vec<String>> {
        // DNS allows any byte, so a typing error would only find no records.
        let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        ensure!(
            name.bytes().all(is_usual),
            "\"{name}\" is not a name; use letters, digits, hyphens, underscores and dots"
        );
        let mut names = vec![name.to_owned()];
        if !name.ends_with('.') {
            names.extend(self.domains.iter().map(|domain| format!("{name}.{domain}")));
        }
        let mut failed = None;
        for name in &names {
            match self.lookup(name).await {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => {}
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(Vec::new()), Err)
    }

    /// Queries the servers in order, and returns the first successful response.
    async fn lookup(&self, name: &str) -> anyhow::Result<Vec<String>> {
        let mut query = Packet::new_query(clock::random_id() as u16);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let qname = Name::new(name).with_context(|| format!("\"{name}\" is not a name"))?;
        query.questions.push(Question::new(qname, TYPE::SRV.into(), CLASS::IN.into(), false));
        let query = query.build_bytes_vec()?;
        let mut failed = None;
        for server in &self.servers {
            let response = tokio::time::timeout(QUERY_TIMEOUT, query_server(*server, &query)).await;
            match response.context("the query timed out").flatten() {
                Ok(found) => return Ok(found),
                Err(error) => failed = Some(error.context(format!("query {server} for {name}"))),
            }
        }
        Err(failed.expect("a resolver has a server"))
    }
}

/// Queries one server. Returns an empty list if the name does not exist.
async fn query_server(server: SocketAddr, query: &[u8]) -> anyhow::Result<Vec<String>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut bytes = vec![0; PACKET_BYTES_MAX];
    // Ignore packets that do not carry this query's random ID.
    let length = loop {
        let length = socket.recv(&mut bytes).await?;
        if bytes[..length].starts_with(&query[..2]) {
            break length;
        }
    };
    bytes.truncate(length);
    if Packet::parse(&bytes).is_ok_and(|packet| !packet.has_flags(PacketFlag::TRUNCATION)) {
        return services(&bytes);
    }
    services(&query_tcp(server, query).await?)
}

/// Repeats a query over TCP, where the response is not truncated.
async fn query_tcp(server: SocketAddr, query: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&u16::try_from(query.len())?.to_be_bytes()).await?;
    stream.write_all(query).await?;
    let mut bytes = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut bytes).await?;
    ensure!(bytes.starts_with(&query[..2]), "the response has the wrong ID");
    Ok(bytes)
}

fn services(response: &[u8]) -> anyhow::Result<Vec<String>> {
    let packet = Packet::parse(response)?;
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        code => bail!("the server returned {code:?}"),
    }
    let listed = packet.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(service) => Some((service.target.to_string(), service.port)),
        _ => None,
    });
    // A target of "." means that the service is not available.
    let there = listed.filter(|(host, _)| !host.is_empty());
    Ok(there.map(|(host, port)| format!("{host}:{port}")).collect())
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn resolv_conf_is_parsed() {
        let read = Resolver::read(
            "# local\nnameserver 10.96.0.10\nnameserver fd00::a\nnameserver x\n\
             domain a\nsearch default.svc.cluster.local svc.cluster.local\noptions ndots:5\n",
        );
        let servers = ["10.96.0.10:53", "[fd00::a]:53"].map(|addr| addr.parse().unwrap());
        let domains = ["default.svc.cluster.local", "svc.cluster.local"].map(str::to_owned);
        assert_eq!(read, Resolver { servers: servers.to_vec(), domains: domains.to_vec() });
        assert_eq!(Resolver::read("").servers, ["127.0.0.1:53".parse().unwrap()]);
    }

    /// Builds a response in which `_peer._tcp.nodes.example` lists these ports of the host `node`.
    fn reply(query: &[u8], ports: &[u16], flags: PacketFlag) -> Vec<u8> {
        let query = Packet::parse(query).unwrap();
        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(flags);
        let name = query.questions[0].qname.clone();
        if name.to_string() == "_peer._tcp.nodes.example" {
            let target = Name::new_unchecked("node");
            for &port in ports {
                let rdata = SRV { priority: 0, weight: 0, port, target: target.clone() };
                let record = ResourceRecord::new(name.clone(), CLASS::IN, 5, RData::SRV(rdata));
                reply.answers.push(record);
            }
        } else {
            *reply.rcode_mut() = RCODE::NameError;
        }
        reply.questions = query.questions.clone();
        reply.build_bytes_vec_compressed().unwrap()
    }

    /// Starts a mock server. It lists one service over UDP, with these flags, and two over TCP.
    async fn serve(flags: PacketFlag) -> SocketAddr {
        let stream = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = stream.local_addr().unwrap();
        let packets = UdpSocket::bind(addr).await.unwrap();
        tokio::spawn(async move {
            let mut bytes = [0; 512];
            loop {
                let (length, from) = packets.recv_from(&mut bytes).await.unwrap();
                // Send a packet with the wrong ID first.
                packets.send_to(&[!bytes[0], bytes[1]], from).await.unwrap();
                let reply = reply(&bytes[..length], &[7401], flags);
                packets.send_to(&reply, from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            let (mut stream, _) = stream.accept().await.unwrap();
            let mut query = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut query).await.unwrap();
            let reply = reply(&query, &[7401, 7501], PacketFlag::AUTHORITATIVE_ANSWER);
            stream.write_u16(reply.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&reply).await.unwrap();
        });
        addr
    }

    #[tokio::test]
    async fn services_are_found_in_the_domains_too() {
        let server = serve(PacketFlag::AUTHORITATIVE_ANSWER).await;
        let resolver = Resolver { servers: vec![server], domains: vec!["example".into()] };
        for name in ["_peer._tcp.nodes.example", "_peer._tcp.nodes"] {
            assert_eq!(resolver.services(name).await.unwrap(), ["node:7401"], "{name}");
        }
        assert!(resolver.services("_peer._tcp.nodes.").await.unwrap().is_empty());
        assert!(resolver.services("a b").await.is_err());
    }

    #[tokio::test]
    async fn a_truncated_response_is_fetched_over_tcp() {
        let server = serve(PacketFlag::TRUNCATION).await;
        let resolver = Resolver { servers: vec![server], domains: Vec::new() };
        let found = resolver.services("_peer._tcp.nodes.example").await.unwrap();
        assert_eq!(found, ["node:7401", "node:7501"]);
    }

    #[tokio::test]
    async fn the_next_server_is_tried_when_one_fails() {
        let gone = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let server = serve(PacketFlag::AUTHORITATIVE_ANSWER).await;
        let resolver = Resolver { servers: vec![gone, server], domains: Vec::new() };
        let found = resolver.services("_peer._tcp.nodes.example").await.unwrap();
        assert_eq!(found, ["node:7401"]);
        let resolver = Resolver { servers: vec![gone], domains: Vec::new() };
        let failed = resolver.services("_peer._tcp.nodes.example").await.unwrap_err().to_string();
        assert_eq!(failed, format!("query {gone} for _peer._tcp.nodes.example"));
    }
}
