//! How each system is started.

use std::net::{TcpListener, TcpStream};
use std::path::Path;

use super::{Running, System, server_name};
use crate::connection::{Endpoint, Error};
use crate::requests;

/// Where a server listens for the others, and where they reach it.
pub(super) struct PeerUrls {
    listen: String,
    advertise: String,
}

impl Running {
    /// The arguments of the server with this number; `pd` is where TiKV is, if it uses one.
    pub(super) fn arguments(
        &self,
        endpoint: &Endpoint,
        number: usize,
        pd: Option<&str>,
    ) -> Result<Vec<String>, Error> {
        let data = self.dir.join(format!("data-{number}"));
        let peer = self.peers.get(number).ok_or("there is no such server")?;
        let mut args = match &self.system {
            System::Floor(threads) => vec![
                "floor".into(),
                flag("listen", &endpoint.address),
                flag("threads", threads),
                flag("value-bytes", self.value_bytes),
            ],
            System::Etcd(_) => etcd(endpoint, &data, (number, peer), &self.peers)?,
            System::Kine => kine(endpoint, &data)?,
            _ => vec!["serve".into(), flag("listen-client-urls", endpoint.url()), flag("log-level", "warn")],
        };
        if let Some(pd) = pd {
            args.extend([
                flag("engine", "tikv"),
                flag("pd-endpoints", pd),
                flag("listen-peer-urls", &peer.listen),
                flag("advertise-peer-urls", &peer.advertise),
                flag("name", server_name(number)),
                flag("initial-partition-splits", splits(self.programs.tikv.partitions)),
            ]);
        }
        if let System::Orlop(count) = self.system {
            args.push(flag("data-dir", data.display()));
            args.extend((count > 1).then(|| flag("initial-partition-splits", splits(count as u64 - 1))));
        }
        args.extend(self.tls_arguments());
        Ok(args)
    }

    fn tls_arguments(&self) -> Vec<String> {
        let Some(files) = self.tls.as_ref().map(|tls| &tls.files) else { return Vec::new() };
        let of_clients = files.flags("").into_iter().chain(["--client-cert-auth".to_owned()]);
        match self.system {
            System::Floor(_) => files.flags("").into(),
            System::Kine => vec![
                flag("server-cert-file", files.cert_file.display()),
                flag("server-key-file", files.key_file.display()),
            ],
            System::Tikv(_) | System::Etcd(_) => of_clients.chain(files.flags("peer-")).collect(),
            _ => of_clients.collect(),
        }
    }

    pub(super) fn free_peer_urls(&mut self) -> Result<PeerUrls, Error> {
        let near = self.free_endpoint()?;
        let far = Endpoint { address: self.network.attach(&near.address)?, ..near.clone() };
        Ok(PeerUrls { listen: near.url(), advertise: far.url() })
    }

    /// One that nobody listens on now.
    pub(super) fn free_endpoint(&self) -> Result<Endpoint, Error> {
        Ok(Endpoint { address: free_address()?, tls: self.tls.as_ref().map(|tls| tls.connector.clone()) })
    }
}

fn etcd(
    endpoint: &Endpoint,
    data: &Path,
    (number, peer): (usize, &PeerUrls),
    peers: &[PeerUrls],
) -> Result<Vec<String>, Error> {
    let members =
        peers.iter().zip(0..).map(|(peer, number)| format!("{}={}", server_name(number), peer.advertise));
    Ok(vec![
        flag("name", server_name(number)),
        flag("data-dir", data.display()),
        flag("listen-client-urls", endpoint.url()),
        flag("advertise-client-urls", endpoint.url()),
        // Else gRPC over TLS goes through Go's HTTP server, which etcd warns of as slow.
        flag("listen-client-http-urls", format!("http://{}", free_address()?)),
        flag("listen-peer-urls", &peer.listen),
        flag("initial-advertise-peer-urls", &peer.advertise),
        flag("initial-cluster", members.collect::<Vec<_>>().join(",")),
        flag("log-level", "error"),
        // As a large cluster sets it; the default refuses writes at 2 GiB.
        flag("quota-backend-bytes", 8_u64 << 30),
    ])
}

fn kine(endpoint: &Endpoint, data: &Path) -> Result<Vec<String>, Error> {
    std::fs::create_dir_all(data)?;
    // As its defaults, but that each transaction is synced, as everywhere else here.
    let settings = "_journal_mode=WAL&_busy_timeout=30000&_synchronous=FULL&_txlock=immediate\
                    &_stmt_cache_size=20&cache=shared";
    Ok(vec![
        flag("endpoint", format!("sqlite://{}/state.db?{settings}", data.display())),
        flag("listen-address", format!("tcp://{}", endpoint.address)),
        flag("metrics-bind-address", "0"),
    ])
}

pub(super) fn flag(name: &str, value: impl std::fmt::Display) -> String {
    format!("--{name}={value}")
}

/// Where partitions begin, when the pods are in so many.
fn splits(partitions: u64) -> String {
    let begins = (0..partitions).map(|part| requests::PODS.begin_of_part(part, partitions));
    begins.collect::<Vec<_>>().join(",")
}

/// Its port is left in TIME_WAIT: for a minute Linux gives it to nobody who asks for any port, and a server that names it can listen there.
pub(super) fn free_address() -> Result<String, Error> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let _client = TcpStream::connect(address)?;
    // The end that closes first is the one that waits.
    drop(listener.accept()?);
    Ok(address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_not_given_again_before_its_server_listens() {
        // Of so many that are drawn from some thousand ports, several would be the same.
        let addresses: Vec<_> = (0..500).map(|_| free_address().unwrap()).collect();
        let listeners: Result<Vec<_>, _> = addresses.iter().map(TcpListener::bind).collect();
        listeners.unwrap();
    }
}
