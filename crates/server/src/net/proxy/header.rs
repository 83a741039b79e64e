//! Reads a PROXY protocol header, version 1 or 2, from bytes that arrive in any pieces. Does no IO.

// spec: HAProxy's proxy-protocol.txt

use ppp::{v1, v2};
use std::net::SocketAddr;

/// The maximum size of a version 2 header in bytes, which is the size of HAProxy's buffer. A longer
/// header closes the connection.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;

/// The start and the maximum size of a version 1 header.
const V1_SIGNATURE: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;

/// The size of the fixed part of a version 2 header, which ends with the length of the rest.
const V2_FIXED_BYTES: usize = 16;

/// The byte after the signature in a version 2 header with the `LOCAL` command.
const V2_LOCAL: u8 = 0x20;

/// The size of a TLV's type and length.
const TLV_HEAD_BYTES: usize = 3;

/// The flag of the SSL TLV that says that the client used TLS.
const CLIENT_SSL: u8 = 0x01;

/// The maximum size of a cipher's name in bytes. A longer one is ignored.
const CIPHER_BYTES_MAX: usize = 128;

/// The contents of a header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The client's address and the address that it connected to. `None` for a proxy's own
    /// connection, such as a health check, and for a client without an IP address.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// The TLS session that the proxy terminated.
    pub tls: Option<ProxyTls>,
}

/// The TLS session between a client and the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyTls {
    /// The version in RabbitMQ's spelling, such as `tlsv1.3`.
    pub protocol: &'static str,
    /// The cipher suite in the proxy's spelling.
    pub cipher: String,
}

/// A defect of a header.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The stream starts with something else.
    #[error("the connection does not start with a PROXY protocol header")]
    Missing,
    /// The header exceeds the size limit of its version, which is the field.
    #[error("the PROXY protocol header is longer than {0} bytes")]
    TooLong(usize),
    /// The header is malformed.
    #[error("invalid PROXY protocol header: {0}")]
    Invalid(String),
}

/// Collects one header.
#[derive(Debug, Default)]
pub struct HeaderReader {
    bytes: Vec<u8>,
}

impl HeaderReader {
    /// Takes the start of `input` that belongs to the header. Returns the number of bytes taken,
    /// and the header once it is complete. Until then, all of `input` is taken.
    ///
    /// # Errors
    /// Fails as soon as the bytes cannot be the start of a header.
    pub fn feed(&mut self, input: &[u8]) -> Result<(usize, Option<Header>), HeaderError> {
        let n_before = self.bytes.len();
        self.bytes.extend(input.iter().take(HEADER_BYTES_MAX - n_before));
        let starts_like = |signature: &[u8]| signature.iter().zip(&self.bytes).all(|(a, b)| a == b);
        let (found, parse): (_, fn(&[u8]) -> _) = if starts_like(V1_SIGNATURE) {
            (v1_header(&self.bytes)?, parse_v1)
        } else if starts_like(v2::PROTOCOL_PREFIX) {
            (v2_header(&self.bytes)?, parse_v2)
        } else {
            return Err(HeaderError::Missing);
        };
        match found {
            Some(header) => Ok((header.len().saturating_sub(n_before), Some(parse(header)?))),
            None => Ok((input.len(), None)),
        }
    }

    /// Returns whether no byte has been taken.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

/// Returns the version 1 header at the start of `bytes`, if it is complete.
fn v1_header(bytes: &[u8]) -> Result<Option<&[u8]>, HeaderError> {
    match bytes.iter().take(V1_BYTES_MAX).position(|byte| *byte == b'\n') {
        Some(end) => Ok(bytes.get(..=end)),
        None if bytes.len() >= V1_BYTES_MAX => Err(HeaderError::TooLong(V1_BYTES_MAX)),
        None => Ok(None),
    }
}

/// Returns the version 2 header at the start of `bytes`, if it is complete.
fn v2_header(bytes: &[u8]) -> Result<Option<&[u8]>, HeaderError> {
    let Some(&[.., high, low]) = bytes.first_chunk::<V2_FIXED_BYTES>() else { return Ok(None) };
    match V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low])) {
        n if n > HEADER_BYTES_MAX => Err(HeaderError::TooLong(HEADER_BYTES_MAX)),
        n => Ok(bytes.get(..n)),
    }
}

fn parse_v1(line: &[u8]) -> Result<Header, HeaderError> {
    if !line.ends_with(b"\r\n") {
        return Err(invalid("the line does not end with CRLF"));
    }
    // spec: the rest of an UNKNOWN line is ignored
    if line.starts_with(b"PROXY UNKNOWN ") {
        return Ok(Header::default());
    }
    let addresses = match v1::Header::try_from(line).map_err(invalid)?.addresses {
        v1::Addresses::Tcp4(ip) => Some(ipv4_ends(ip)),
        v1::Addresses::Tcp6(ip) => Some(ipv6_ends(ip)),
        v1::Addresses::Unknown => None,
    };
    Ok(Header { addresses, tls: None })
}

fn parse_v2(bytes: &[u8]) -> Result<Header, HeaderError> {
    // spec: the rest of a LOCAL header is discarded, including the address family
    if bytes.get(v2::PROTOCOL_PREFIX.len()) == Some(&V2_LOCAL) {
        return Ok(Header::default());
    }
    let header = v2::Header::try_from(bytes).map_err(invalid)?;
    if header.protocol == v2::Protocol::Datagram {
        return Err(invalid("the client does not use a stream protocol"));
    }
    let addresses = match header.addresses {
        v2::Addresses::IPv4(ip) => Some(ipv4_ends(ip)),
        v2::Addresses::IPv6(ip) => Some(ipv6_ends(ip)),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    };
    let mut tls = None;
    let mut offset = bytes.len() - header.tlv_bytes().len();
    // Other types, such as the endpoint id and the padding of AWS, are skipped.
    for tlv in header.tlvs() {
        let tlv = tlv.map_err(invalid)?;
        offset += TLV_HEAD_BYTES;
        if tlv.kind == u8::from(v2::Type::CRC32C) {
            verify_checksum(bytes, offset, &tlv.value)?;
        } else if tlv.kind == u8::from(v2::Type::SSL) {
            tls = parse_ssl(&tlv.value)?;
        }
        offset += tlv.value.len();
    }
    Ok(Header { addresses, tls })
}

fn ipv4_ends(ip: v2::IPv4) -> (SocketAddr, SocketAddr) {
    let destination = (ip.destination_address, ip.destination_port);
    ((ip.source_address, ip.source_port).into(), destination.into())
}

fn ipv6_ends(ip: v2::IPv6) -> (SocketAddr, SocketAddr) {
    let destination = (ip.destination_address.to_canonical(), ip.destination_port);
    ((ip.source_address.to_canonical(), ip.source_port).into(), destination.into())
}

/// Verifies the checksum at `offset`, which covers the header with zeros in its place.
fn verify_checksum(header: &[u8], offset: usize, checksum: &[u8]) -> Result<(), HeaderError> {
    let parts = [&header[..offset], &[0; 4], &header[offset + checksum.len()..]];
    let computed = parts.into_iter().fold(0, crc32c::crc32c_append);
    if checksum == computed.to_be_bytes() { Ok(()) } else { Err(invalid("wrong checksum")) }
}

/// Parses the SSL TLV: flags, four bytes of verification result, and nested TLVs.
// rabbitmq: a session counts only with both version and cipher, and a certificate's name is unused
fn parse_ssl(value: &[u8]) -> Result<Option<ProxyTls>, HeaderError> {
    let [flags, _, _, _, _, nested @ ..] = value else {
        return Err(invalid("the SSL TLV is too short"));
    };
    let mut protocol = None;
    let mut cipher = None;
    for tlv in v2::TypeLengthValues::from(nested) {
        let tlv = tlv.map_err(invalid)?;
        if tlv.kind == u8::from(v2::Type::SSLVersion) {
            protocol = tls_version(&tlv.value);
        } else if tlv.kind == u8::from(v2::Type::SSLCipher)
            && tlv.value.len() <= CIPHER_BYTES_MAX
            && tlv.value.iter().all(u8::is_ascii_graphic)
        {
            cipher = Some(String::from_utf8_lossy(&tlv.value).into_owned());
        }
    }
    let session = if flags & CLIENT_SSL != 0 { protocol.zip(cipher) } else { None };
    Ok(session.map(|(protocol, cipher)| ProxyTls { protocol, cipher }))
}

fn tls_version(name: &[u8]) -> Option<&'static str> {
    match name {
        b"TLSv1.3" => Some("tlsv1.3"),
        b"TLSv1.2" => Some("tlsv1.2"),
        b"TLSv1.1" => Some("tlsv1.1"),
        b"TLSv1" | b"TLSv1.0" => Some("tlsv1"),
        _ => None,
    }
}

fn invalid(reason: impl ToString) -> HeaderError {
    HeaderError::Invalid(reason.to_string())
}

#[cfg(test)]
mod tests;
