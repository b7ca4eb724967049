//! The way through a proxy of SOCKS 5 (RFC 1928), with a name and a password if it asks for them (RFC 1929).

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const VERSION: u8 = 5;
/// Ways to log in.
const OPEN: u8 = 0;
const PASSWORD: u8 = 2;
const CONNECT: u8 = 1;
/// Sorts of addresses.
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;

pub(super) struct Login {
    pub name: Vec<u8>,
    pub password: Vec<u8>,
}

/// After this, what is on the stream is the server's. A name is resolved by the proxy, as with Go.
pub(super) async fn connect(
    stream: &mut TcpStream,
    login: Option<&Login>,
    host: &str,
    port: u16,
) -> io::Result<()> {
    let offer = if login.is_some() { vec![VERSION, 2, OPEN, PASSWORD] } else { vec![VERSION, 1, OPEN] };
    match (ask(stream, &offer).await?, login) {
        ([VERSION, OPEN], _) => {}
        ([VERSION, PASSWORD], Some(login)) => {
            let message = [vec![1], counted(&login.name)?, counted(&login.password)?].concat();
            if ask(stream, &message).await? != [1, 0] {
                return Err(io::Error::other("it refuses the name or the password"));
            }
        }
        _ => return Err(io::Error::other("it takes none of our ways to log in")),
    }
    let (sort, address) = match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => (IPV4, address.octets().to_vec()),
        Ok(IpAddr::V6(address)) => (IPV6, address.octets().to_vec()),
        Err(_) => (NAME, counted(host.as_bytes())?),
    };
    let request = [vec![VERSION, CONNECT, 0, sort], address, port.to_be_bytes().to_vec()].concat();
    let [version, code] = ask(stream, &request).await?;
    if (version, code) != (VERSION, 0) {
        return Err(io::Error::other(format!("it answers with the code {code}")));
    }
    // The rest is the proxy's own address and port, which nobody needs.
    let [_, sort] = stream.read_u16().await?.to_be_bytes();
    let length = match sort {
        IPV4 => 4,
        IPV6 => 16,
        NAME => stream.read_u8().await?,
        _ => return Err(io::Error::other("it answers with an unknown sort of address")),
    };
    let mut rest = vec![0; usize::from(length) + 2];
    stream.read_exact(&mut rest).await?;
    Ok(())
}

/// Every answer begins with a version and a verdict.
async fn ask(stream: &mut TcpStream, message: &[u8]) -> io::Result<[u8; 2]> {
    stream.write_all(message).await?;
    Ok(stream.read_u16().await?.to_be_bytes())
}

/// With its length before it.
fn counted(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u8::try_from(bytes.len()).map_err(|_| io::Error::other("a name or password is too long"))?;
    Ok([length].into_iter().chain(bytes.iter().copied()).collect())
}
