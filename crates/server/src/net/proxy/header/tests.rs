//! Tests headers of both versions, cut at every position and followed by other bytes.

use super::*;

const IPV4: [u8; 12] = [192, 0, 2, 7, 192, 0, 2, 1, 0x9c, 0x40, 0x16, 0x28];

fn version_2(command: u8, family: u8, parts: &[&[u8]]) -> Vec<u8> {
    let rest = parts.concat();
    let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
    [v2::PROTOCOL_PREFIX, &[command, family], &length, &rest].concat()
}

fn tlv(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind][..], &u16::try_from(value.len()).unwrap().to_be_bytes(), value].concat()
}

/// Reads `header` with a protocol header behind it, in two pieces cut at each of the first
/// positions. All cuts must agree, and take exactly the header.
#[track_caller]
fn read(header: &[u8]) -> Result<Header, HeaderError> {
    let stream = [header, b"AMQP\0\0\x09\x01"].concat();
    let cut_at = |cut: usize| {
        let (mut reader, mut n_taken) = (HeaderReader::default(), 0);
        for piece in [&stream[..cut], &stream[cut..]] {
            let (n, found) = reader.feed(piece)?;
            n_taken += n;
            if let Some(found) = found {
                assert_eq!(n_taken, header.len());
                return Ok(found);
            }
        }
        panic!("the header is incomplete");
    };
    let whole = cut_at(0);
    (1..stream.len().min(200)).for_each(|cut| assert_eq!(cut_at(cut), whole, "cut at {cut}"));
    whole
}

#[track_caller]
fn ends(header: &[u8]) -> Option<String> {
    read(header).unwrap().addresses.map(|(source, target)| format!("{source} {target}"))
}

#[test]
fn both_versions_name_the_client() {
    let usual = "192.0.2.7:40000 192.0.2.1:5672";
    assert_eq!(ends(b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 5672\r\n").unwrap(), usual);
    assert_eq!(ends(&version_2(0x21, 0x11, &[&IPV4])).unwrap(), usual);
    let mapped = b"PROXY TCP6 ::ffff:192.0.2.7 ::ffff:192.0.2.1 40000 5672\r\n";
    assert_eq!(ends(mapped).unwrap(), usual);
    let ipv6 = |text: &str| text.parse::<std::net::Ipv6Addr>().unwrap().octets();
    let header = version_2(0x21, 0x21, &[&ipv6("2001:db8::7"), &ipv6("2001:db8::1"), &IPV4[8..]]);
    assert_eq!(ends(&header).unwrap(), "[2001:db8::7]:40000 [2001:db8::1]:5672");
}

#[test]
fn local_unknown_and_unix_headers_name_no_client() {
    for header in [
        b"PROXY UNKNOWN\r\n".to_vec(),
        b"PROXY UNKNOWN a b c d e f g\r\n".to_vec(),
        version_2(0x20, 0x00, &[]),
        version_2(0x20, 0x11, &[]),
        version_2(0x20, 0x11, &[&IPV4]),
        version_2(0x21, 0x00, &[b"anything"]),
        version_2(0x21, 0x31, &[&[0; 216]]),
    ] {
        assert_eq!(read(&header), Ok(Header::default()), "{}", header.escape_ascii());
    }
}

#[test]
fn aws_header_is_accepted_only_with_its_checksum() {
    let tlvs = [tlv(0x03, &[0; 4]), tlv(0xea, b"\x01vpce-08d2bf15fac5001c9"), tlv(0x04, &[0; 36])];
    let mut header = version_2(0x21, 0x11, &[&IPV4, &tlvs.concat()]);
    assert_eq!(read(&header), Err(invalid("wrong checksum")));
    let checksum = crc32c::crc32c(&header).to_be_bytes();
    header[31..35].copy_from_slice(&checksum);
    assert!(ends(&header).is_some());
}

#[test]
fn tls_session_needs_the_flag_a_version_and_a_cipher() {
    let session = |flags: u8, nested: &[&[u8]]| {
        let ssl = tlv(0x20, &[&[flags, 0, 0, 0, 0][..], &nested.concat()].concat());
        read(&version_2(0x21, 0x11, &[&IPV4, &ssl])).unwrap().tls
    };
    let (version, name) = (tlv(0x21, b"TLSv1.3"), tlv(0x22, b"admin"));
    let cipher = tlv(0x23, b"TLS_AES_256_GCM_SHA384");
    let expected = ProxyTls { protocol: "tlsv1.3", cipher: "TLS_AES_256_GCM_SHA384".to_owned() };
    assert_eq!(session(7, &[&version, &name, &cipher]), Some(expected));
    assert_eq!(session(0, &[&version, &cipher]), None);
    assert_eq!(session(1, &[&version]), None);
    assert_eq!(session(1, &[&version, &tlv(0x23, &[b'x'; CIPHER_BYTES_MAX + 1])]), None);
}

#[test]
fn other_protocols_are_refused_at_their_first_wrong_byte() {
    for start in [&b"A"[..], b"\x16", b"PO", b"\r\n\r\nG"] {
        assert_eq!(HeaderReader::default().feed(start), Err(HeaderError::Missing));
    }
}

#[test]
fn malformed_headers_are_refused() {
    for header in [
        b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 5672 \n".to_vec(),
        b"PROXY TCP4 192.0.2.7 192.0.2.1 40000\r\n".to_vec(),
        b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(),
        b"PROXY TCP4 192.0.2.7 192.0.2.1 65536 5672\r\n".to_vec(),
        b"PROXY \xff\r\n".to_vec(),
        version_2(0x31, 0x11, &[&IPV4]),
        version_2(0x22, 0x11, &[&IPV4]),
        version_2(0x21, 0x12, &[&IPV4]),
        version_2(0x21, 0x21, &[&IPV4]),
        version_2(0x21, 0x11, &[&IPV4, &[0xea, 0, 9, 1]]),
        version_2(0x21, 0x11, &[&IPV4, &tlv(0x03, &[0; 2])]),
        version_2(0x21, 0x11, &[&IPV4, &tlv(0x20, &[1])]),
    ] {
        let result = read(&header);
        assert!(matches!(result, Err(HeaderError::Invalid(_))), "{}", header.escape_ascii());
    }
}

#[test]
fn size_limits_are_exact() {
    let line = |n: usize| format!("{:<1$}\r\n", "PROXY UNKNOWN ", n - 2).into_bytes();
    assert!(read(&line(V1_BYTES_MAX)).is_ok());
    assert_eq!(read(&line(V1_BYTES_MAX + 1)), Err(HeaderError::TooLong(V1_BYTES_MAX)));
    let padded = |n: usize| version_2(0x21, 0x11, &[&IPV4, &tlv(0x04, &vec![0; n - 31])]);
    assert!(read(&padded(HEADER_BYTES_MAX)).is_ok());
    let announced = HeaderReader::default().feed(&padded(HEADER_BYTES_MAX + 1)[..V2_FIXED_BYTES]);
    assert_eq!(announced, Err(HeaderError::TooLong(HEADER_BYTES_MAX)));
}
