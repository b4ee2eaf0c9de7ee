//! Encrypts a replication connection.
//!
//! The replication library opens its own socket, so it is given a loopback port that leads into
//! our TLS session. It declares that it has no channel binding, which a server accepts even if it
//! offers `SCRAM-SHA-256-PLUS`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::guard::CONNECT_TIMEOUT;

/// The message `SSLRequest`: its length, and the numbers 1234 and 5679.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// A loopback port whose first connection is carried to a server over TLS.
#[derive(Debug)]
pub(super) struct Tunnel {
    pub(super) address: SocketAddr,
    failure: Arc<OnceLock<io::Error>>,
    /// Dropping this frees the port, and ends a connection that does not end by itself.
    _in_use: oneshot::Sender<()>,
}

impl Tunnel {
    /// Connects to `host` at the address `server`. Returns `None` if the server has no TLS.
    pub(super) async fn open(
        server: SocketAddr,
        host: &str,
        mut tls: MakeRustlsConnect,
    ) -> io::Result<Option<Tunnel>> {
        // Ask for TLS. Only one byte is read, so no plain text can pass for encrypted data.
        let mut socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        socket.write_all(&SSL_REQUEST).await?;
        match socket.read_u8().await? {
            b'S' => {}
            b'N' => return Ok(None),
            _ => return Err(io::Error::other("it failed to answer the request for TLS")),
        }

        // Shake hands, which checks the certificate.
        let Ok(connector) = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut tls, host);
        let session = connector.connect(socket).await?;

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Tunnel::start(listener, Box::new(session)).map(Some)
    }

    /// Returns the error that has ended the connection, of which the client sees only the end.
    pub(super) fn failure(&self) -> Option<&io::Error> {
        self.failure.get()
    }

    fn start(
        listener: TcpListener,
        session: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> io::Result<Tunnel> {
        let (in_use, dropped) = oneshot::channel();
        let failure = Arc::new(OnceLock::new());
        let tunnel = Tunnel {
            address: listener.local_addr()?,
            failure: Arc::clone(&failure),
            _in_use: in_use,
        };
        tokio::spawn(async move {
            let abandoned = async {
                // A dropped client still sends its last messages.
                let _ = dropped.await;
                sleep(CONNECT_TIMEOUT).await;
            };
            let served = async {
                match accept(&listener).await {
                    Ok(client) => {
                        tokio::join!(relay(client, session, &failure), refuse(&listener));
                    }
                    Err(error) => {
                        failure.get_or_init(|| error);
                    }
                }
            };
            tokio::select! {
                () = served => {}
                () = abandoned => {}
            }
        });
        Ok(tunnel)
    }
}

/// Copies in both directions until the connection ends.
async fn relay(
    mut client: TcpStream,
    mut session: impl AsyncRead + AsyncWrite + Unpin,
    failure: &OnceLock<io::Error>,
) {
    // The failure is recorded before the client's socket closes.
    if let Err(error) = copy_bidirectional(&mut client, &mut session).await {
        failure.get_or_init(|| error);
    }
}

/// Closes all further connections. The port stays bound, because a process that had connected
/// before the library could otherwise take it and ask the library for the password.
async fn refuse(listener: &TcpListener) {
    while listener.accept().await.is_ok() {}
}

async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (client, _) = listener.accept().await?;
    client.set_nodelay(true)?;
    Ok(client)
}
