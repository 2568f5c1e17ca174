//! Node addresses: their syntax in flags and in join requests, and the sockets that listen on them.
//! Errors quote the text.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use http::Uri;
use tokio::net::TcpSocket;

/// Parses `HOST:PORT`. An IPv6 host is written in brackets, and returned without them.
pub fn parse_host_port(text: &str) -> Result<(String, u16), String> {
    let error = || format!("{text:?} is not of the form HOST:PORT");
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("{}; remove the scheme {:?}", error(), format!("{scheme}://")));
    }
    let is_ipv6 =
        |host: &str| host.split('%').next().is_some_and(|it| it.parse::<Ipv6Addr>().is_ok());
    let (host, port) = text.rsplit_once(':').ok_or_else(error)?;
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inner) => inner,
        None if is_ipv6(host) || is_ipv6(text) => {
            return Err(format!("{text:?}: IPv6 needs brackets, as in [::1]:9001"));
        }
        None if host.contains(':') => return Err(error()),
        None => host,
    };
    let port: u16 = port.parse().map_err(|_| error())?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
    if host.is_empty() || port == 0 || !host.bytes().all(plain) {
        return Err(error());
    }
    Ok((host.to_owned(), port))
}

/// Checks the base URL of an HTTP listener, and returns it without a trailing slash.
pub fn parse_url(text: &str) -> Result<String, String> {
    let url = text.trim_end_matches('/');
    let parsed = url.parse::<Uri>().ok().filter(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && uri.query().is_none()
    });
    match parsed {
        Some(_) if !url.contains(['"', '#']) => Ok(url.to_owned()),
        _ => Err(format!("{text:?} is not an http:// URL")),
    }
}

/// As [`parse_url`], and also requires ASCII, a valid host and port, and no user name.
pub fn parse_strict_url(text: &str) -> Result<String, String> {
    let url = parse_url(text)?;
    let authority = url.split('/').nth(2).unwrap_or_default();
    let is_valid = |port| parse_host_port(&format!("{authority}{port}")).is_ok();
    if url.is_ascii() && (is_valid("") || is_valid(":80")) {
        return Ok(url);
    }
    Err(format!("{text:?} is not of the form http://HOST:PORT"))
}

/// Binds a socket for a listener. The address `::` accepts IPv6 and IPv4 on every system, so that
/// images and manifests can use it for any network. Without IPv6, it stands for `0.0.0.0`.
pub fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let is_any = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() } {
        Err(_) if is_any => return bind((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        created => created?,
    };
    if is_any {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Returns whether a host is `0.0.0.0` or `::`.
#[must_use]
pub fn is_wildcard(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}
